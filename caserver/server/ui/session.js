// The session with `caserver ui`, if that command serves the page. cli/page/ui_gateway.py has the reasons for each rule.

import { IS_LOCAL } from './program.js';

const HEADER = 'X-Caserver-Session', STORED = 'session', LINK = '#link=';
const NO_LINK = ['This link no longer works', 'A link works once, and only for a few minutes. Press Enter in `caserver ui` for a new link.'];
const GONE = ['This page has stopped', 'The connection to `caserver ui` has ended. Close this tab, and open a new link of that command.'];

const ending = new AbortController();

/** Aborted when the page may send nothing more. Its reason is a title and an explanation. */
export const ended = ending.signal;

const call = (method, value) => fetch('/session', { method, headers: { [HEADER]: value }, cache: 'no-store' });

const secret = IS_LOCAL ? begin() : null;

/** Return the headers of a request. The request must also use the signal `ended`. */
export const sessionHeaders = async () => ({ [HEADER]: await secret });

async function begin() {
  addEventListener('hashchange', () => location.hash.startsWith(LINK) && location.reload()); // a new link in the same tab
  const code = location.hash.startsWith(LINK) && location.hash.slice(LINK.length);
  history.replaceState(null, '', location.pathname);
  try {
    const exchanged = code && await call('POST', code);
    if (exchanged?.ok) sessionStorage.setItem(STORED, await exchanged.text());
    const found = sessionStorage.getItem(STORED) ?? '', open = await call('GET', found);
    if (open.ok) open.body.pipeTo(new WritableStream()).then(() => end(GONE), () => end(GONE));
    else end(NO_LINK);
    return found;
  } catch {
    end(GONE);
    return '';
  }
}

function end(reason) {
  ending.abort(reason);
  setTimeout(() => sessionStorage.removeItem(STORED), 1e3); // not at once: a reload ends the open request, too
}
