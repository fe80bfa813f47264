// Shows one queue: its current state, its history as charts, its limits, workers and errors.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import {
  FAILED,
  figures,
  historyOf,
  queueCharts,
  statsCall,
  statsCommand,
  statsNotice,
} from '../activity.js';
import { purge } from '../bulk.js';
import { head, partial, when } from '../parts.js';
import {
  blocked,
  isAvailable,
  leaderView,
  listensTo,
  mayOperate,
  oldestWait,
  QUEUE_CALLS,
  queueActions,
  queueNamed,
  stateOf,
  workerNames,
  workersOf,
} from '../queue.js';
import { rangeName, rangeStart, rangeTabs } from '../ranges.js';
import { attempts } from '../series.js';
import { shape } from '../shape.js';
import { count, line, number, part, plain, query } from '../text.js';
import { away } from '../time.js';

/** @typedef {import('../app.js').At} At */
/** @typedef {import('../schema.js').Queue} Queue */
/** @typedef {import('../schema.js').Worker} Worker */

const ERRORS_MAX = 5;
const WORKERS_MAX = 20;
/** Counting finished tasks reads the history database, so it is repeated less often than other requests. */
const RECOUNT_MS = 30_000;

/** @param {At} at */
const scope = (at) => ({ from: rangeStart(at), queue: at.params.name });

/** @param {string} name @param {unknown} value @param {unknown} detail */
const tile = (name, value, detail) =>
  html`<div>
    <dt>${name}</dt>
    <dd><b>${value}</b><small>${detail}</small></dd>
  </div>`;

/** @param {Queue} queue @param {import('../activity.js').History | undefined} data @param {At} at */
function tiles(queue, data, at) {
  const { sums, throughput, wait, meanWait, failures } = figures(data?.all() ?? [], data?.now ?? 0);
  const { name } = queue;
  const tasks = (/** @type {string} */ status, /** @type {string} */ text) =>
    html`<a href="/tasks${query({ queue: name, status })}">${text}</a>`;
  const failed = `/executions${query({ ...scope(at), status: FAILED })}`;
  return html`<dl class="tiles">
    ${tile('Backlog', number(queue.ready), [tasks('ready,waiting', 'Waiting tasks'), ' ', blocked(queue)])}
    ${tile('Oldest wait', oldestWait(queue, at), queue.ready ? 'Ready to start' : 'No run is ready')}
    ${tile(
      'Running',
      number(queue.running) + (queue.concurrency ? ` of ${number(queue.concurrency)}` : ''),
      tasks('running', 'Running tasks'),
    )}
    ${tile(`Throughput, ${rangeName(at)}`, throughput, data && html`<a href="/executions${query(scope(at))}">${count(attempts(sums), 'attempt')}</a>`)}
    ${tile(`Wait p50 / p99, ${rangeName(at)}`, wait, `Until the first attempt. Mean: ${meanWait}`)}
    ${tile(`Failure rate, ${rangeName(at)}`, failures, [
      data ? html`<a href=${failed}>${count(sums.failed, 'attempt')}</a> · ` : nothing,
      tasks('failed', 'Failed tasks'),
    ])}
  </dl>`;
}

/** @param {Queue} queue @param {At} at */
function settings(queue, at) {
  const fact = (/** @type {string} */ name, /** @type {unknown} */ value) =>
    html`<div>
      <dt>${name}</dt>
      <dd>${value || 'No limit'}</dd>
    </div>`;
  return html`<dl class="facts">
    ${fact('Concurrency', queue.concurrency && number(queue.concurrency))} ${fact('Rate', queue.rate)}
    ${fact('Concurrency per key', queue.per_key && number(queue.per_key))}
    ${queue.key_rate ? fact('Rate per key', queue.key_rate) : nothing}
    ${queue.burst && queue.burst > 1 ? fact('Burst', number(queue.burst)) : nothing}
    ${queue.ordered ? fact('Keys', 'Ordered') : nothing} ${fact('Served by', workerNames(queue, at, 8))}
  </dl>`;
}

/** The request for the numbers of finished tasks, if they are due. @param {At} at */
function countsCall({ got, wrong, ui, params }) {
  const answer = got.counts ?? wrong.counts;
  if (answer !== ui.counted?.answer) ui.counted = { answer, at: Date.now() };
  const isDue = !answer || Date.now() - ui.counted.at > RECOUNT_MS;
  return isDue && `/v1/queues/${part(params.name)}?count_finished=true`;
}

/** The runs that are not ready yet, and the finished tasks. @param {Queue} queue @param {At} at */
function counts(queue, at) {
  /** @type {Queue | undefined} */
  const counted = at.wrong.counts ? undefined : at.got.counts;
  const link = (/** @type {string} */ status, /** @type {number} */ value) =>
    html`<a href="/tasks${query({ queue: queue.name, status })}">${number(value)} ${status}</a>`;
  const finished = Object.entries(counted?.finished ?? {}).map(([status, value]) => link(status, value));
  return html`<p class="counts">
    ${queue.waiting === null ? nothing : html`<span class="muted">Not ready yet:</span> ${link('waiting', queue.waiting)}`}
    <span class="muted">Finished tasks:</span>
    ${at.wrong.counts ? html`<span>Unknown: ${plain(at.wrong.counts.message)}</span>` : finished}
  </p>`;
}

/** @param {string} title @param {string[]} columns @param {unknown[]} rows @param {unknown} empty */
const section = (title, columns, rows, empty) =>
  html`<section>
    <h2>${title}</h2>
    ${
      rows.length
        ? html`<table aria-label=${title}>
            <thead>
              <tr>
                ${columns.map((name) => html`<th scope="col">${name}</th>`)}
              </tr>
            </thead>
            <tbody>
              ${rows}
            </tbody>
          </table>`
        : html`<p class="muted">${empty}</p>`
    }
  </section>`;

/** @param {Queue} queue @param {At} at */
function backlogByType(queue, at) {
  const rows = (leaderView(at, queue.name) ?? queue).types.map(
    ({ type, ready, workers, free_slots: free }) =>
      html`<tr>
        <td class="grow">
          <a class="name" href="/tasks${query({ queue: queue.name, type, status: 'ready' })}"
            ><bdi>${plain(type)}</bdi></a
          >
        </td>
        <td data-name="Ready">${number(ready)}</td>
        <td data-name="Matching workers">
          ${workers === 0 ? html`${shape('late', false)} <span class="bad">None</span>` : (workers ?? 'Unknown')}
        </td>
        <td data-name="Free slots">${free ?? 'Unknown'}</td>
      </tr>`,
  );
  return section(
    'Backlog by type',
    ['Type', 'Ready', 'Matching workers', 'Free slots'],
    rows,
    'No run is ready.',
  );
}

/** The workers that listen to the queue, with those that can run its tasks first. @param {Queue} queue @param {At} at */
function workers(queue, at) {
  const known = workersOf(at, queue.name);
  const matches = (/** @type {Worker} */ worker) => !!known?.matched && known.names.includes(worker.name);
  /** @param {Worker} worker */
  const state = (worker) => {
    if (!isAvailable(worker))
      return worker.unresponsive ? 'Not responding' : worker.connected ? 'Draining' : 'Disconnected';
    if (matches(worker)) return html`${shape('fine', false)} Matches`;
    // The leader names only the first matching workers.
    return known?.matched && known.names.length === known.total ? 'No matching task' : 'Listening';
  };
  /** @type {Worker[]} */
  const all = known ? (at.got.workers?.workers ?? []) : [];
  const listening = all
    .filter((worker) => listensTo(worker, queue.name))
    .sort((a, b) => Number(matches(b)) - Number(matches(a)));
  const rows = listening.slice(0, WORKERS_MAX).map(
    (worker) =>
      html`<tr class=${known?.matched && !matches(worker) ? 'resting' : ''}>
        <td>
          <a class="name" href="/executions${query({ ...scope(at), worker: worker.name })}"
            ><bdi>${line(worker.name, 40)}</bdi></a
          >
        </td>
        <td>${state(worker)}</td>
        <td data-name="Slots in use">${number(worker.used_slots)} of ${number(worker.slots)}</td>
        <td class="grow muted"><bdi>${plain(worker.types.join(', '))}</bdi></td>
      </tr>`,
  );
  return section(
    listening.length > WORKERS_MAX ? `Workers (${WORKERS_MAX} of ${number(listening.length)})` : 'Workers',
    ['Worker', 'Status', 'Slots in use', 'Types'],
    rows,
    known ? 'No worker listens to this queue.' : 'The workers are unknown until the leader responds.',
  );
}

/** @param {At} at */
function errors(at) {
  /** @type {import('../schema.js').ListErrorsResponse | undefined} */
  const list = at.got.errors;
  if (!list || (!list.errors.length && !list.partial)) return nothing;
  return html`<section class="wide">
    <h2>
      <a href="/errors${query(scope(at))}">Errors</a>
      <span class="muted"
        >${rangeName(at)}${list.more ? `, latest ${number(list.looked_at)} failures only` : ''}</span
      >
    </h2>
    ${partial(list)}
    <table aria-label="Errors">
      <tbody>
        ${list.errors.slice(0, ERRORS_MAX).map(
          (group) =>
            html`<tr>
              <td class="number right">${number(group.count)} ×</td>
              <td class="grow">
                <a class="name reason" href="/executions/${group.latest_execution}"
                  >${line(group.error, 160)}</a
                >
              </td>
              <td class="muted"><bdi>${line(group.types.join(', '), 60)}</bdi></td>
              <td class="away right">${away(group.last_at, at.now)}</td>
            </tr>`,
        )}
      </tbody>
    </table>
  </section>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: (at) => `Queue ${plain(at.params.name)}`,
  every: () => 2000,
  calls: (at) => ({
    ...QUEUE_CALLS,
    stats: statsCall(at, scope(at)),
    errors: `/v1/errors${query(scope(at))}`,
    counts: countsCall(at),
  }),
  view(at) {
    const queue = queueNamed(at, at.params.name);
    const data = historyOf(at, scope(at));
    const [icon, state] = stateOf(queue, at);
    const title = html`<span class="muted">Queue</span> <bdi>${plain(queue.name)}</bdi>
      <span class="state">${shape(icon, false)} ${state}</span>`;
    const actions = mayOperate(at)
      ? html`<div class="acts">
          ${queueActions(queue, at)}<button @click=${() => purge(at, queue.name)}>Purge…</button>
        </div>`
      : html`<p class="muted">Changing a queue requires the operate role.</p>`;
    return html`${head(title, actions)}
      ${
        queue.paused
          ? html`<p class="notice">
              Paused since ${when(queue.paused.since, at)}. <bdi>${line(queue.paused.note)}</bdi>
            </p>`
          : nothing
      }
      <div class="head">${settings(queue, at)}${rangeTabs(at)}</div>
      ${tiles(queue, data, at)}${counts(queue, at)}${statsNotice(at)}${data ? queueCharts(data, scope(at), at) : nothing}
      <div class="columns">${backlogByType(queue, at)}${workers(queue, at)}${errors(at)}</div>`;
  },
  command: (at) => statsCommand(at, scope(at)),
  request: (at) => statsCall(at, scope(at)) || QUEUE_CALLS.main,
};
