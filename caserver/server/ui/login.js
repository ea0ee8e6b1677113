// Login with an ACL token. The token stays in the memory of this page.

import { ask, hasToken, setToken } from './api.js';
import { $, patch } from './dom.js';
import { needsLogin, restart, seen } from './live.js';
import { IS_LOCAL } from './program.js';

const ACL_DISABLED = 401;

export function startLogin() {
  $('login').onclick = () => (hasToken() ? location.reload() : open()); // a new page knows nothing of the old one
  $('door-close').onclick = () => $('door').close();
  $('door-form').onsubmit = (event) => {
    event.preventDefault();
    logIn($('secret').value.trim());
  };
  $('door-warning').hidden = isSecureContext;
}

export function drawLogin() {
  const { data, status } = seen.token ?? {};
  const isUseless = !seen.token || (status === ACL_DISABLED && !needsLogin());
  $('login').hidden = IS_LOCAL || (!hasToken() && isUseless); // nobody may learn to type a token into a local port
  patch($('login'), hasToken() ? `Log out ${data?.Description || data?.AccessorID?.slice(0, 8) || ''}` : 'Log in');
}

function open() {
  $('door-form').reset();
  patch($('door-fault'));
  $('door').showModal();
}

async function whyUnknown() {
  const { data } = await ask('/v1/connect/ca/roots?stale');
  return data?.TrustDomain === '' ? 'This server has no first root yet, so it accepts no token.' : 'This token is unknown or has expired.';
}

async function logIn(secret) {
  try {
    const answer = await ask('/v1/acl/token/self?stale', { secret });
    if (answer.ok) {
      setToken(secret);
      $('door-form').reset();
      $('door').close();
      restart();
      return;
    }
    patch($('door-fault'), answer.error === 'UnknownToken' ? await whyUnknown() : answer.text);
  } catch {
    patch($('door-fault'), 'The server does not answer.');
  }
}
