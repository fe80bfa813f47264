// The login page of a secured cluster, and the header's account menu. The session is in a cookie that
// scripts cannot read.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { logIn, logOut, Problem } from './api.js';
import { when } from './parts.js';
import { plain } from './text.js';

/** @typedef {import('./app.js').At} At */

/**
 * The response of `GET /v1/sso`.
 * @typedef {object} SignOn
 * @property {{name: string, label: string}[]} providers
 * @property {{subject: string, expires_at: string} | null} session
 */

/** Finds the token in an access file, which people may paste whole. */
const TOKEN = /dtask_[\w-]+/;

const TOKEN_REFUSED = 'Login failed. Check that the token is valid and can read the whole cluster.';

/** Whether the user has been logged in since the page was loaded. */
let wasLoggedIn = false;

/**
 * Whether the user must log in. Other calls may keep an old 401, because not every poll repeats them.
 * @param {At} at
 */
export const isLocked = ({ wrong }) => [wrong.cluster, wrong.main].some((it) => it?.status === 401);

/** Starts a login that returns to this page. @param {SignOn['providers'][number]} provider */
function providerLink({ name, label }) {
  const next = location.pathname + location.search + location.hash;
  return html`<a class="button" href="/v1/sso/login?${new URLSearchParams({ provider: name, next })}"
    >Log in with ${plain(label)}</a
  >`;
}

/** A login through a provider reloads its tab, so another tab must do it to keep a form. @param {At} at */
const sessionEnded = (at) =>
  html`<p class="notice" role="status">
    Your session has ended. Log in again to continue.
    ${at.ui.form ? html`To keep your unsaved changes, <a href="/" target="_blank">log in in a new tab</a> and return here.` : nothing}
  </p>`;

/** A node clears the cookie even if it cannot revoke the session, so both views show this. @param {At} at */
const logoutProblem = (at) =>
  at.ui.logoutProblem
    ? html`<p class="notice" role="alert">The session was not revoked: ${plain(at.ui.logoutProblem)}</p>`
    : null;

/** @param {At} at */
export function login(at) {
  /** @type {SignOn['providers']} */
  const providers = at.got.sso?.providers ?? [];
  /** @param {Event} event */
  const enter = async (event) => {
    event.preventDefault();
    const pasted = /** @type {HTMLFormElement} */ (event.target).querySelector('input')?.value ?? '';
    try {
      await logIn(pasted.match(TOKEN)?.[0] ?? pasted.trim());
      at.ui.refused = at.ui.logoutProblem = undefined;
      at.ask(true);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      at.ui.refused = [401, 403].includes(error.status) ? TOKEN_REFUSED : `Login failed: ${error.message}`;
      at.draw();
    }
  };
  return html`<form class="login" @submit=${enter}>
    <h1>Log in</h1>
    ${logoutProblem(at) ?? (wasLoggedIn ? sessionEnded(at) : nothing)} ${providers.map(providerLink)}
    <label for="token">${providers.length ? 'Or use an access token' : 'Access token'}</label>
    <input id="token" type="password" autocomplete="current-password" required spellcheck="false" />
    <button>Log in</button>
    ${at.ui.refused ? html`<p class="notice" role="alert">${plain(at.ui.refused)}</p>` : nothing}
    <p class="muted">
      Paste the token from your access file. An administrator can create one with
      <code>dtask token create NAME --role read</code>
    </p>
  </form>`;
}

/** Shows who is logged in, and offers to log out. @param {At} at */
export function account(at) {
  const { cluster } = at.got;
  if (!cluster?.closed || isLocked(at)) return nothing;
  wasLoggedIn = true;
  /** @type {SignOn['session']} */
  const session = at.got.sso?.session;
  const name = session ? plain(session.subject) : 'an access token';
  const leave = async () => {
    try {
      await logOut();
      location.reload();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      at.ui.logoutProblem = error.message;
      at.ask();
    }
  };
  return html`<button class="plain account" popovertarget="account" title="Account: ${name}">
      <svg viewBox="0 0 14 14" class="shape" aria-hidden="true">
        <circle cx="7" cy="4.5" r="2.5" />
        <path d="M2 12.5a5 4.5 0 0 1 10 0" />
      </svg>
      <bdi>${session ? name : nothing}</bdi>
    </button>
    <div id="account" popover>
      <p>Logged in ${session ? html`as <b><bdi>${name}</bdi></b>` : `with ${name}`}</p>
      <p class="muted">Role: ${cluster.caller_role}</p>
      ${session ? html`<p class="muted">Session ends: ${when(session.expires_at, at)}</p>` : nothing}
      ${logoutProblem(at)}
      <button @click=${leave}>Log out</button>
    </div>`;
}

/** The address of another node's web UI. @param {any} cluster @param {any} node */
export const home = (cluster, node) => `${cluster.closed ? 'https' : 'http'}://${node.http}`;
