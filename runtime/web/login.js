// A closed cluster asks who comes. The token is shown once; then it lies in a cookie that no script reads.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { logIn, logOut } from './api.js';

/** A token as it stands in an access file, of which people may paste all. */
const TOKEN = /dtask_[\w-]+/;

/** Whether the page lacks a token. @param {import('./app.js').At} at */
export const isLocked = (at) => Object.values(at.wrong).some((problem) => problem.status === 401);

/** @param {import('./app.js').At} at */
export function login(at) {
  /** @param {Event} event */
  const enter = async (event) => {
    event.preventDefault();
    const field = /** @type {HTMLFormElement} */ (event.target).querySelector('input');
    const said = field?.value ?? '';
    at.ui.refused = !(await logIn(said.match(TOKEN)?.[0] ?? said.trim()));
    if (at.ui.refused) at.draw();
    else location.reload();
  };
  return html`<form class="login" @submit=${enter}>
    <h1>Log in</h1>
    <label for="token">Access token</label>
    <input id="token" type="password" autocomplete="current-password" required spellcheck="false" />
    <button>Log in</button>
    ${at.ui.refused ? html`<p class="notice" role="alert">Login failed. Check that the token is valid and can read the whole cluster.</p>` : nothing}
    <p class="muted">
      Paste the token from your access file. An administrator can create one with
      <code>dtask token create NAME --role read</code>
    </p>
  </form>`;
}

/** Where another node's page is. @param {any} cluster @param {any} node */
export const home = (cluster, node) => `${cluster.closed ? 'https' : 'http'}://${node.http}`;

/** @param {any} cluster */
export const leave = (cluster) =>
  cluster.closed
    ? html`<button @click=${async () => (await logOut(), location.reload())}>Log out</button>`
    : nothing;
