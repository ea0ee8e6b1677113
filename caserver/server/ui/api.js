// Requests to the server that this page comes from, or to `caserver ui`, which passes them on.

import { IS_LOCAL } from './program.js';
import { ended, sessionHeaders } from './session.js';

export const TIMEOUT = IS_LOCAL ? 30e3 : 15e3; // `caserver ui` may have to try several servers
const BAD_GATEWAY = 502;

/** Address of the API. A proxy may serve it below a path. */
export const API = location.origin + location.pathname.replace(/\/ui\/[^/]*$/, '');

let token = ''; // only here: it is gone when the page is closed
let skew = 0; // milliseconds that the server's clock is ahead of this one

export const serverTime = () => Date.now() + skew;
export const hasToken = () => IS_LOCAL || token !== '';
export const setToken = (secret) => { token = secret; };

/** Send a request. `data` is null if the answer is not JSON, as errors are. Throws if the server does not answer in time. */
export async function ask(path, { method = 'GET', body, signal, timeout = TIMEOUT, secret = token } = {}) {
  const headers = IS_LOCAL ? await sessionHeaders() : { ...(secret && { 'X-Consul-Token': secret }) };
  if (method !== 'GET') headers['Idempotency-Key'] = crypto.getRandomValues(new Uint32Array(4)).join('-'); // proxies repeat
  const response = await fetch(API + path, {
    method, headers, body: body && JSON.stringify(body), cache: 'no-store',
    signal: AbortSignal.any([AbortSignal.timeout(timeout), ended, ...(signal ? [signal] : [])]),
  });
  const text = await response.text(), type = response.headers.get('Content-Type') ?? '';
  if (type.startsWith('text/html')) throw new Error(`a proxy answered ${response.status} instead of the server`);
  if (IS_LOCAL && response.status === BAD_GATEWAY) throw new Error(text);
  const ahead = Date.parse(response.headers.get('Date')) - Date.now();
  const isOfServer = response.ok || !IS_LOCAL; // `caserver ui` dates errors by its own clock
  if (isOfServer && Math.abs(ahead - skew) > 2e3) skew = ahead; // the header has no fractions of a second
  const data = type.startsWith('application/json') ? JSON.parse(text) : null;
  return {
    ok: response.ok, status: response.status, text: text.trim(), data, index: Number(response.headers.get('X-Consul-Index')),
    error: response.headers.get('X-Caserver-Error'),
    asksForLogin: response.headers.get('X-Caserver-Login') === 'required',
  };
}
