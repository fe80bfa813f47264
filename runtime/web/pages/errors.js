// Failures grouped by what they say: thousands of them are often three errors.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { retryMatching } from '../bulk.js';
import { options } from '../command.js';
import { filterBar, SUGGESTIONS, withQuery, workFields } from '../filters.js';
import { queueLink } from '../identity.js';
import { columns, head, nothingHere, partial, tabs, taskLink, when } from '../parts.js';
import { count, line, number, query } from '../text.js';

/** @typedef {import('../app.js').At} At */

/** @type {[string, string][]} */
const RANGES = [
  ['-15m', '15 min'],
  ['-1h', '1 h'],
  ['-24h', '24 h'],
  ['-7d', '7 d'],
];
const EXAMPLES = 2;

/** The URL's filters, with the default time range. @param {At} at */
const filtersOf = (at) => ({
  ...(at.query.has('to') ? {} : { from: '-24h' }),
  ...Object.fromEntries(at.query),
});

/** The filters for the failed tasks of a group. @param {import('../schema.js').ErrorGroup} row @param {At} at */
function tasksOf(row, at) {
  const { type, queue, worker, from, to } = /** @type {Record<string, string>} */ (filtersOf(at));
  return query({
    status: 'failed',
    error_group: row.id,
    type,
    queue,
    worker,
    finished_after: from,
    finished_before: to,
  });
}

/** @template T @param {T[]} values @param {(value: T) => unknown} show */
const some = (values, show) =>
  html`${values.slice(0, EXAMPLES).map((value) => html`<div>${show(value)}</div>`)}
  ${values.length > EXAMPLES ? html`<div class="muted">and others</div>` : nothing}`;

/** @param {import('../schema.js').ErrorGroup} row @param {number} total @param {At} at */
const group = (row, total, at) =>
  html`<tr>
    <td class="number right">
      <b>${number(row.count)} ×</b>
      <div class="muted">${count(row.task_count, 'task')}</div>
      <meter max=${total} .value=${row.count} aria-label="Share of the failures"></meter>
    </td>
    <td class="grow">
      <a class="name whole" href="/executions/${row.latest_execution}"
        >${line(row.error, 400) || 'no error message'}</a
      >
      <div class="muted">
        ${(row.tasks ?? []).slice(0, EXAMPLES).map((task) => html`<span class="example">${taskLink(task)}</span> `)}${row.task_ids.length > EXAMPLES ? 'and others' : nothing}
      </div>
    </td>
    <td>
      ${some(row.types ?? [], (type) => html`<a class="quiet" href=${withQuery(at, { type })}><bdi>${line(type)}</bdi></a>`)}
    </td>
    <td>${some(row.queues ?? [], queueLink)}</td>
    <td class="moment">
      <div><span class="muted">last</span> ${when(row.last_at, at)}</div>
      <div><span class="muted">first</span> ${when(row.first_at, at)}</div>
    </td>
    <td class="acts">
      <a class="button" href="/executions/${row.latest_execution}">Log</a>
      ${
        row.id
          ? html`<a class="button" href="/tasks${tasksOf(row, at)}">Tasks</a>
              <button @click=${() => retryMatching(at, new URLSearchParams(tasksOf(row, at)))}>
                Retry…
              </button>`
          : nothing
      }
    </td>
  </tr>`;

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Errors',
  calls: (at) => ({
    main: `/v1/errors${query(filtersOf(at))}`,
    ...SUGGESTIONS,
  }),
  view(at) {
    const { errors = [], looked_at: looked = 0, more = false } = at.got.main ?? {};
    const filters = filtersOf(at);
    const known = RANGES.some(([from]) => from === filters.from);
    const ranges = tabs(
      RANGES.map(([from, name]) => [withQuery(at, { from, to: null }), name]),
      withQuery(at, { from: filters.from ?? null }),
      'Time range',
    );
    /** @type {import('../schema.js').ErrorGroup[]} */
    const groups = errors;
    const values = groups.map((row) => ({
      type: row.types?.[0],
      queue: row.queues?.[0],
      worker_id: row.workers?.[0],
    }));
    return html`${head('Errors', ranges)}
      <div class="bar">
        ${filterBar(at, workFields(at, values), known ? ['from'] : [])}
        <a href="/executions${query({ ...filters, status: 'failed,timed_out,lost' })}"
          >View failed executions</a
        >
      </div>
      ${partial(at.got.main)}
      ${
        errors.length
          ? html`<p class="hint">
                ${more ? `The latest ${count(looked, 'failed attempt')}, grouped by error. Older failures are not included.` : `${count(looked, 'failed attempt')}, grouped by error.`}
              </p>
              <table class="list errors">
                <caption class="unseen">
                  Errors
                </caption>
                ${columns(['>Count', 'Error and affected tasks', 'Type', 'Queue', 'Seen', '?Actions'])}
                <tbody>
                  ${groups.map((row) => group(row, looked, at))}
                </tbody>
              </table>`
          : !at.got.main || at.got.main.partial
            ? nothing
            : nothingHere(
                more
                  ? 'None of the latest failures match, and older ones were not searched. Choose a queue or a shorter time range.'
                  : 'No failures match this time range and these filters.',
              )
      }`;
  },
  command: (at) => ['errors', ...options(at.query, ['from', 'to', 'type', 'queue', 'worker'])],
};
