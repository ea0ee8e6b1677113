// Builds elements and updates the page with them. Text from the API is never parsed as HTML.

const SVG = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'path', 'line', 'circle', 'rect', 'text']);

export const $ = (id) => document.getElementById(id);

/** Create an element. Attributes that are null, undefined or false are left out, and so are such children. */
export function h(tag, attributes, ...children) {
  const element = SVG_TAGS.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value != null && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...present(children));
  return element;
}

const present = (children) => children.flat(Infinity).filter((each) => each != null && each !== false && each !== '');

/** Make `children` the content of `parent`. Only what differs is changed, so focus and selection stay. */
export function patch(parent, ...children) {
  const wanted = present(children);
  wanted.forEach((each, i) => {
    const next = each.nodeType ? each : document.createTextNode(each);
    const old = parent.childNodes[i];
    if (!old) parent.append(next);
    else if (!old.isEqualNode(next)) patchNode(old, next);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function patchNode(old, next) {
  if (old.nodeName !== next.nodeName) {
    old.replaceWith(next);
  } else if (old.nodeType === Node.TEXT_NODE) {
    old.data = next.data;
  } else {
    if (old.open && old.id === next.id) next.open = true; // the reader has unfolded it
    for (const { name } of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    patch(old, ...next.childNodes);
  }
}

/** Fill a section: its margin has the answer, its body the evidence. */
export function fill(id, answer, evidence) {
  patch($(id).querySelector('.answer'), answer);
  patch($(id).querySelector('.evidence'), evidence);
}

/** The answer of a section in large type, with explanations below. */
export function answer(text, ...explanations) {
  return [h('p', { class: 'key' }, text), present(explanations).map((each) => h('small', null, each))];
}

/** A column heading. Columns of the kind `far` are left out on phones, `n` is aligned to the right. */
export const column = (text, kind) => h('th', { scope: 'col', class: kind }, text);

export function table(label, columns, rows) {
  const heads = present(columns).map((each) => (each.nodeType ? each : column(each)));
  return h('table', { 'aria-label': label }, h('thead', null, h('tr', null, heads)), h('tbody', null, rows));
}

/** Content that the reader can unfold. */
export const fold = (id, summary, ...content) => h('details', { id }, h('summary', null, summary), content);

/** Call `task` once, when this function has not been called again for `ms` milliseconds. */
export function settled(task, ms) {
  let timer;
  return () => {
    clearTimeout(timer);
    timer = setTimeout(task, ms);
  };
}

/** Remember the results of a function of one text. */
export function remembered(make) {
  const known = new Map();
  return (text) => {
    if (!known.has(text)) known.set(text, make(text));
    return known.get(text);
  };
}
