// Reads names, key and end of a certificate: the little of DER that this needs.

import { remembered } from './dom.js';

const VERSION = 0xa0, UTC_TIME = 0x17, COMMON_NAME = 3;

/** Return the names of subject and issuer, the public key as text, and the last millisecond of a PEM certificate. */
export const certificate = remembered((pem) => {
  const der = Uint8Array.from(atob(pem.replace(/-----[^-]+-----|\s/g, '')), (each) => each.charCodeAt(0));
  const [signed] = elements(elements(der)[0].content);
  // Serial number, algorithm, issuer, validity, subject, public key
  const [, , issuer, validity, subject, key] = elements(signed.content).filter(({ tag }) => tag !== VERSION);
  return {
    issuer: commonName(issuer), subject: commonName(subject), key: key.content.join(), notAfter: time(elements(validity.content)[1]),
  };
});

function elements(der) {
  const found = [];
  for (let at = 0; at < der.length;) {
    const tag = der[at];
    let size = der[at + 1];
    at += 2;
    if (size > 127) {
      const length = der.subarray(at, (at += size & 127));
      size = length.reduce((sum, byte) => sum * 256 + byte, 0);
    }
    found.push({ tag, content: der.subarray(at, (at += size)) });
  }
  return found;
}

const text = ({ content }) => new TextDecoder().decode(content);

function commonName(name) {
  const attributes = elements(name.content).map((set) => elements(elements(set.content)[0].content));
  const found = attributes.find(([{ content }]) => content.length === 3 && content[2] === COMMON_NAME);
  return found ? text(found[1]) : 'unnamed';
}

function time(element) {
  const digits = text(element);
  const century = element.tag !== UTC_TIME ? '' : digits < '5' ? '20' : '19';
  const [, year, month, ...rest] = `${century}${digits}`.match(/(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)/);
  return Date.UTC(year, month - 1, ...rest);
}
