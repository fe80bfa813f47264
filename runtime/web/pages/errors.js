// Failures grouped by what they say: thousands of them are often three errors.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { act } from '../bulk.js';
import { options } from '../command.js';
import { filters, head, nothingHere, partial, tabs, taskLink, when } from '../parts.js';
import { count, line, number, plain, query } from '../text.js';

/** @typedef {import('../app.js').At} At */

/** @type {[string, string][]} */
const RANGES = [
  ['/errors?from=-1h', '1 h'],
  ['/errors?from=-24h', '24 h'],
  ['/errors?from=-7d', '7 d'],
];

/** @param {any} row @param {At} at */
const group = (row, at) =>
  html`<tr>
    <td class="number right">${number(row.count)} ×</td>
    <td class="grow">
      <a class="name whole" href="/executions/${row.latest_execution}">${line(row.error, 400)}</a>
      <div class="muted">
        ${row.task_ids.slice(0, 5).map((/** @type {string} */ id) => html`${taskLink({ id })} `)}${row.task_ids.length > 5 ? `and ${number(row.task_ids.length - 5)} more` : nothing}
      </div>
    </td>
    <td class="moment" data-name="first seen">${when(row.first_at, at)}</td>
    <td class="moment" data-name="last seen">${when(row.last_at, at)}</td>
    <td class="acts">
      <a class="button" href="/executions/${row.latest_execution}">Log</a>
      <button @click=${() => act(at, 'retry', row.task_ids)}>Retry</button>
    </td>
  </tr>`;

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Errors',
  calls: (at) => ({
    main: `/v1/errors${at.search || query({ from: '-24h' })}`,
  }),
  view(at) {
    const { errors = [], looked_at: looked = 0, more = false } = at.got.main ?? {};
    return html`${head('Errors', html`<a href="/executions${query({ status: 'failed,timed_out,lost', from: at.query.get('from') ?? '-24h' })}">View failed executions</a>`)}
      ${tabs(RANGES, at.path + (at.search || '?from=-24h'), 'Time range')}
      <div class="bar">${filters(at, ['from'])}</div>
      ${partial(at.got.main)}
      ${
        errors.length
          ? html`<p class="muted">
                ${more ? `The latest ${count(looked, 'failure')}, grouped by error. Older failures are not included.` : `${count(looked, 'failure')}, grouped by error.`}
              </p>
              <table class="list errors">
                <caption class="unseen">
                  Errors
                </caption>
                <thead>
                  <tr>
                    <th scope="col" class="right">Count</th>
                    <th scope="col">Error</th>
                    <th scope="col">First seen</th>
                    <th scope="col">Last seen</th>
                    <th scope="col"><span class="unseen">Actions</span></th>
                  </tr>
                </thead>
                <tbody>
                  ${errors.map((/** @type {any} */ row) => group(row, at))}
                </tbody>
              </table>`
          : !at.got.main
            ? nothing
            : nothingHere(
                html`No
                failures${at.query.get('type') ? html` of type ${plain(at.query.get('type'))}` : nothing} in
                this time range.`,
              )
      }`;
  },
  command: (at) => ['errors', ...options(at.query, ['from', 'to', 'type', 'queue'])],
};
