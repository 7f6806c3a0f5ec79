// Signing in and out. The session is a cookie that no script can read, and the
// page keeps neither the password nor the token.

import { fetchJSON, onSignedOut } from './api.js';
import { h } from './dom.js';

// loadSession identifies the current user. It resolves to that user's grants, or to null if it has
// shown the sign-in form. onSessionEnd is called if the session ends while the page is open.
export async function loadSession(onSessionEnd) {
  let session = null;
  try {
    session = await fetchJSON('v1/session', { waitMS: 3000 });
  } catch (error) {
    if (error.status === 401 || error.status === 429) {
      showForm('');
      return null;
    }
    // Leave it to the views to report a node that does not respond.
  }
  onSignedOut((problem) => {
    onSessionEnd();
    showForm(problem.message);
  });
  if (session?.user) showAccount(session);
  return session?.grants ?? [{ right: 'admin' }]; // If the grants are unknown, offer every view.
}

function showAccount(session) {
  const button = h('button', { type: 'button', id: 'sign-out', onclick: signOut }, 'Sign out');
  async function signOut() {
    try {
      await fetchJSON('v1/session', { method: 'DELETE' });
      location.reload();
    } catch (error) {
      button.textContent = 'Still signed in: try again';
      button.title = error.message;
    }
  }
  const account = document.getElementById('account');
  account.replaceChildren(h('span', { title: `Authenticated by ${session.method}` }, session.user));
  if (session.method === 'session') account.append(button);
  account.hidden = false;
}

// encodeBasicAuth returns the Authorization header for a user and password, in UTF-8 (RFC 7617).
function encodeBasicAuth(user, password) {
  return `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
}

// showForm replaces the whole page, so that none of the previous user's data remains.
function showForm(reason) {
  if (document.getElementById('sign-in')) return;
  const user = h('input', { id: 'user', autocomplete: 'username', autocapitalize: 'none', spellcheck: 'false' });
  const secret = h('input', { id: 'secret', type: 'password', autocomplete: 'current-password', required: '' });
  const errorMessage = h('p', { class: 'refusal', role: 'alert' }, reason);
  const button = h('button', { type: 'submit', class: 'primary' }, 'Sign in');
  async function submit(event) {
    event.preventDefault();
    const token = /^starling_[0-9a-f_]{81}$/.exec(secret.value.trim());
    button.disabled = true;
    try {
      await fetchJSON('v1/session', { method: 'POST', headers: { Authorization: token ? `Bearer ${token[0]}` : encodeBasicAuth(user.value.trim(), secret.value) } });
      location.reload();
    } catch (error) {
      errorMessage.textContent = error.status ? error.message : `The node is not responding (${error.message}).`;
      button.disabled = false;
      secret.select();
    }
  }
  document.body.classList.add('signed-out');
  document.getElementById('main').replaceChildren(h('form', { id: 'sign-in', class: 'card sign-in', onsubmit: submit },
    h('h1', null, 'Sign in'),
    h('div', { class: 'field' }, h('label', { for: 'user' }, 'User'), user),
    h('div', { class: 'field' }, h('label', { for: 'secret' }, 'Password or token'), secret),
    button, errorMessage,
    h('p', { class: 'quiet' }, 'A token needs no user name. An admin can create one with ', h('code', null, 'starling token create'),
      ', or set a password with ', h('code', null, 'starling user password'), '.')));
  user.focus();
}
