// What ran, and what did not: by hour, then what failed or was skipped with its reason, then all of it.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { attemptsChart, statsCall } from '../activity.js';
import { options } from '../command.js';
import { filterBar, SUGGESTIONS, workFields } from '../filters.js';
import { queueLink, taskOf } from '../identity.js';
import {
  between,
  columns,
  head,
  newer,
  nothingHere,
  pages,
  partial,
  runPath,
  tabs,
  taskLink,
  when,
} from '../parts.js';
import { attemptStatus, shape, standing } from '../shape.js';
import { steady } from '../steady.js';
import { count, line, number, plain, query } from '../text.js';
import { clock, day, filter, letters } from '../time.js';

/** @typedef {import('../app.js').At} At */

const HOUR = 3_600_000;
/** @type {[string, string][]} */
const STATUSES = [
  ['', 'All'],
  ['running', 'Running'],
  ['succeeded', 'Succeeded'],
  ['failed,timed_out,lost', 'Failed'],
  ['cancelled', 'Cancelled'],
];
/** @type {[string, string][]} */
const RANGES = [
  ['-1h', '1 h'],
  ['-12h', '12 h'],
  ['-24h', '24 h'],
  ['-7d', '7 d'],
];
const ERROR_FILTERS = ['from', 'to', 'type', 'queue', 'worker'];
const FIRST = 8;
const SKIPPED_MAX = 200;

/** The same address with other fields. @param {At} at @param {Record<string, string | null>} fields */
function address(at, fields) {
  const next = { ...Object.fromEntries(at.query), page_token: null, ...fields };
  return `/executions${query(next)}`;
}

/** The address's range, in milliseconds. @param {At} at */
function range(at) {
  const from = filter(at.query.get('from'), at.now) ?? at.now - 24 * HOUR;
  return { from, to: filter(at.query.get('to'), at.now) ?? at.now };
}

/** Back and forth by the range's own length, and ready-made ones. @param {At} at */
function choice(at) {
  const { from, to } = range(at);
  const moved = (/** @type {number} */ by) =>
    address(at, {
      from: new Date(from + by * (to - from)).toISOString(),
      to: new Date(to + by * (to - from)).toISOString(),
    });
  const said = `${day(from, at.zone, at.now)} ${clock(from, at.zone)} to ${at.query.get('to') ? `${day(to, at.zone, at.now)} ${clock(to, at.zone)}` : 'now'}`;
  return html`<div class="range">
    <a class="button" href=${moved(-1)} aria-label="Earlier">‹</a>
    <span>${said} <span class="muted">${letters(from, at.zone)}</span></span>
    ${at.query.get('to') ? html`<a class="button" href=${moved(1)} aria-label="Later">›</a>` : nothing}
    ${tabs(
      RANGES.map(([from, name]) => [address(at, { from, to: null }), name]),
      address(at, {}),
      'Time range',
    )}
  </div>`;
}

/** @param {import('../schema.js').Execution} row @param {At} at */
const rowOf = (row, at) =>
  html`<tr>
    <td>
      <a class="name" href="/executions/${row.id}">${standing(attemptStatus(row))}</a>
    </td>
    <td class="subject">
      <div>${taskLink(taskOf(row))}</div>
      ${row.error ? html`<a class="reason below" href="/executions/${row.id}">${line(row.error)}</a>` : nothing}
    </td>
    <td class="muted"><bdi>${line(row.type)}</bdi></td>
    <td data-name="in">${queueLink(row.queue)}</td>
    <td data-name="on">
      ${row.worker_id ? html`<a class="quiet" href=${address(at, { worker: row.worker_id })}><bdi>${plain(row.worker_id)}</bdi></a>` : nothing}
    </td>
    <td class="right">
      <a class="quiet" href=${runPath(row.task_id, row.run)}>${number(row.run)} / ${number(row.attempt)}</a>
    </td>
    <td class="moment">${when(row.started_at ?? row.opened_at, at)}</td>
    <td class="number right" data-name="waited">
      ${row.attempt > 1 ? nothing : between(row.scheduled_for, row.started_at ?? row.opened_at, at)}
    </td>
    <td class="number right" data-name="ran">
      ${between(row.started_at ?? row.opened_at, row.finished_at, at)}
    </td>
  </tr>`;

/** Fire times of one task that did not run, for one reason: a row each would bury the failures. @param {any[]} runs @param {At} at */
const skipped = ([run, ...others], at) =>
  html`<tr>
    <td>
      <a class="name" href=${runPath(run.task_id, run.run)}>${standing(run.status)}</a>
    </td>
    <td class="subject">
      <div>${taskLink(taskOf(run))}</div>
      <span class="reason below"
        >${line(run.reason, 120)}${others.length ? ` (and ${count(others.length, 'earlier run')})` : ''}</span
      >
    </td>
    <td class="muted"><bdi>${line(run.type)}</bdi></td>
    <td data-name="in">${queueLink(run.queue)}</td>
    <td></td>
    <td class="right">${number(run.run)}</td>
    <td class="moment">${when(run.scheduled_for, at)}</td>
    <td></td>
    <td></td>
  </tr>`;

const HEAD = columns([
  'Status',
  'Task',
  'Type',
  'Queue',
  'Worker',
  '>Run / attempt',
  'Started',
  '>Wait',
  '>Duration',
]);

/** The chart's range and queue. The statistics have no other filter, so these hide the chart. @param {At} at */
const scope = ({ query: filters }) =>
  ['type', 'worker', 'task_id'].some((name) => filters.has(name))
    ? undefined
    : {
        from: filters.get('from') ?? '-24h',
        to: filters.get('to'),
        queue: filters.get('queue') ?? undefined,
      };

/** What went wrong comes first, unless a filter says what is wanted. @param {At} at */
function wrongs(at) {
  const failed = at.got.failed?.executions ?? [];
  const missed = at.got.skipped?.runs ?? [];
  if (at.query.has('status') || at.query.has('page_token') || !(failed.length + missed.length))
    return nothing;
  const rows = [
    ...failed.map((/** @type {any} */ row) => ({
      at: row.opened_at,
      view: rowOf(row, at),
    })),
    ...[...Map.groupBy(missed, (/** @type {any} */ run) => `${run.task_id} ${run.reason}`).values()].map(
      (runs) => ({
        at: runs[0].scheduled_for,
        view: skipped(runs, at),
      }),
    ),
  ].sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  const more = at.got.failed?.next_page_token;
  return html`<section class="wrongs">
    <h2>
      ${shape('failed', false)} Failed or skipped
      <span class="muted"
        >${number(failed.length + missed.length)}${more || at.got.skipped?.next_page_token ? '+' : ''}</span
      >
    </h2>
    <table class="list attempts-of-all">
      <caption class="unseen">
        Failed or skipped
      </caption>
      ${HEAD}
      <tbody>
        ${rows.map((row) => row.view)}
      </tbody>
    </table>
    ${more ? html`<p><a href=${address(at, { status: 'failed,timed_out,lost' })}>View all failures</a> · <a href="/errors${query(Object.fromEntries([...at.query].filter(([name]) => ERROR_FILTERS.includes(name))))}">Group by error</a></p>` : nothing}
  </section>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Executions',
  calls(at) {
    const [from, to] = [at.query.get('from') ?? '-24h', at.query.get('to')];
    const plainList = at.query.has('status') || at.query.has('page_token');
    const chart = scope(at);
    const order = at.query.has('order_by') ? '' : `${at.search ? '&' : '?'}order_by=id+desc`;
    return {
      main: `/v1/executions${at.search}${order}`,
      stats: chart && statsCall(at, chart),
      failed:
        !plainList &&
        `/v1/executions${query({ ...Object.fromEntries(at.query), status: 'failed,timed_out,lost', order_by: 'id desc', page_size: FIRST })}`,
      skipped:
        !plainList &&
        !!chart &&
        !at.query.has('queue') &&
        `/v1/runs${query({ status: 'skipped', from, to, page_size: SKIPPED_MAX })}`,
      ...SUGGESTIONS,
    };
  },
  view(at) {
    const list = steady(at, 'rows', at.got.main?.executions, (/** @type {any} */ row) => String(row.id));
    const chart = scope(at);
    const status = at.query.get('status') ?? '';
    const next = at.got.main?.next_page_token;
    const failures = wrongs(at);
    return html`${head('Executions', choice(at))}
      <div class="bar">
        ${tabs(
          STATUSES.map(([value, name]) => [address(at, { status: value }), name]),
          address(at, { status }),
          'Status',
        )}
        ${filterBar(at, workFields(at, list.rows), ['from', 'to', ...(STATUSES.some(([value]) => value === status) ? ['status'] : [])])}
      </div>
      ${chart ? attemptsChart(at, chart) : nothing} ${failures}
      <div class="bar">${failures === nothing ? nothing : html`<h2>All executions</h2>`}${newer(list)}</div>
      ${partial(at.got.main, at.got.failed, at.got.skipped)}
      ${
        list.rows.length
          ? html`<table class="list attempts-of-all">
              <caption class="unseen">
                Executions
              </caption>
              ${HEAD}
              <tbody>
                ${list.rows.map((row) => rowOf(row, at))}
              </tbody>
            </table>`
          : at.got.main?.partial
            ? nothing
            : nothingHere(
                next
                  ? 'None of the attempts that were searched so far match these filters.'
                  : 'No executions match this time range and these filters.',
              )
      }
      ${pages(at, next, list.rows.length ? undefined : 'Search older executions')}`;
  },
  command: (at) => ['executions', ...options(at.query, ['status', 'type', 'worker', 'queue', 'from', 'to'])],
};
