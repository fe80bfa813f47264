// An address that shows nothing.
import { html } from '../vendor/lit-html/lit-html.js';

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Page not found',
  calls: () => ({}),
  view: (at) =>
    html`<h1>Page not found</h1>
      <p>There is no page at <code>${at.path}</code>. <a href="/">Go to the overview</a></p>`,
};
