// The parts that the list of queues and a queue's page share: state, limits, workers and actions.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { restOfQueue } from './acts.js';
import { editLimits } from './limits.js';
import { count, number, plain } from './text.js';
import { span } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./schema.js').Queue} Queue */
/** @typedef {import('./schema.js').Worker} Worker */

/** Any node can answer `main`. Only the leader knows the workers, so they are separate requests. */
export const QUEUE_CALLS = {
  main: '/v1/queues',
  leader: '/v1/queues?consistency=linearizable',
  workers: '/v1/workers',
};

/** @param {At} at @returns {Queue[]} */
export const listedQueues = (at) => at.got.main?.queues ?? [];

/** The API does not list a queue that is idle and has the default settings. @param {At} at @param {string} name @returns {Queue} */
export const queueNamed = (at, name) =>
  listedQueues(at).find((queue) => queue.name === name) ?? {
    name,
    paused: null,
    ready: 0,
    behind: 0,
    running: 0,
    oldest_ready_at: null,
    concurrency: null,
    rate: null,
    per_key: 1,
    key_rate: null,
    burst: null,
    ordered: false,
    waiting: 0,
    finished: null,
    types: [],
    workers: [],
    other_workers: [],
    worker_count: null,
  };

/** The leader's view of a queue, which includes its workers. @param {At} at @param {string} name @returns {Queue | undefined} */
export const leaderView = (at, name) =>
  at.wrong.leader
    ? undefined
    : at.got.leader?.queues.find((/** @type {Queue} */ queue) => queue.name === name);

/** Whether a worker's `--queue` options include a queue. @param {Pick<Worker, 'queues'>} worker @param {string} name */
export const listensTo = ({ queues }, name) =>
  !queues.length ||
  queues.some((each) => each === name || (each.endsWith('/*') && name.startsWith(each.slice(0, -1))));

/** @param {Worker} worker */
export const isAvailable = (worker) => worker.connected && !worker.draining && !worker.unresponsive;

/**
 * The workers of a queue. With `matched`, the leader has checked them against the types, labels and slots
 * of the queue's tasks. The workers of an idle queue may only be known to listen to it.
 * @param {At} at @param {string} name
 * @returns {{matched: boolean, names: string[], total: number} | undefined}  undefined without a leader
 */
export function workersOf(at, name) {
  const queue = leaderView(at, name);
  // An idle queue is matched only against its schedules, which omits the workers of its usual tasks.
  const hasWork = Boolean(queue && (queue.ready || queue.running || queue.behind));
  if (queue && queue.worker_count !== null && (hasWork || queue.worker_count === 0))
    return { matched: true, names: queue.workers, total: queue.worker_count };
  if (!at.got.leader || at.wrong.leader || !at.got.workers || at.wrong.workers) return undefined;
  /** @type {Worker[]} */
  const workers = at.got.workers.workers;
  const names = workers.filter((each) => isAvailable(each) && listensTo(each, name)).map((each) => each.name);
  return { matched: false, names, total: names.length };
}

/** The icon's name and the text of a queue's state. @param {Queue} queue @param {At} at @returns {[string, string]} */
export function stateOf(queue, at) {
  if (queue.paused) return ['paused', 'Paused'];
  if (queue.ready && workersOf(at, queue.name)?.total === 0) return ['late', 'No matching worker'];
  if (queue.ready) {
    const types = leaderView(at, queue.name)?.types ?? [];
    if (queue.concurrency && queue.running >= queue.concurrency) return ['waiting', 'At concurrency limit'];
    if ((queue.rate || queue.key_rate) && types.some((type) => type.free_slots))
      return ['waiting', 'Rate limited'];
    if (types.length && types.every((type) => type.free_slots === 0)) return ['waiting', 'No free slots'];
  }
  if (queue.running) return ['running', 'Running'];
  return queue.ready || queue.behind ? ['waiting', 'Waiting'] : ['ready', 'Idle'];
}

/** How long the oldest ready run has waited. @param {Queue} queue @param {At} at */
export function oldestWait(queue, at) {
  if (!queue.oldest_ready_at) return '–';
  const waited = (at.asOf || at.now) - Date.parse(queue.oldest_ready_at);
  return waited < 1000 ? '<1 s' : span(waited - (waited % 1000));
}

/** The number of runs that wait for other runs with the same key, as text. @param {Queue} queue */
export const blocked = (queue) => (queue.behind ? `+${number(queue.behind)} blocked by key` : '');

/** A queue's limits as short phrases. @param {Queue} queue */
export const limitTexts = ({ concurrency, rate, per_key: perKey, key_rate: keyRate, burst, ordered }) =>
  [
    concurrency && `${number(concurrency)} at once`,
    rate && `rate ${rate}`,
    perKey ? `${number(perKey)} per key` : 'unlimited per key',
    keyRate && `rate ${keyRate} per key`,
    burst && burst > 1 && `bursts of ${number(burst)}`,
    ordered && 'ordered keys',
  ].filter(Boolean);

/** The workers of a queue in one line. @param {Queue} queue @param {At} at @param {number} most */
export function workerNames(queue, at, most) {
  const workers = workersOf(at, queue.name);
  if (!workers) return html`<span class="muted">Unknown</span>`;
  if (!workers.matched) return html`<span class="muted">${count(workers.total, 'worker')} listening</span>`;
  if (!workers.total) return html`<span class="bad">No matching worker</span>`;
  const names = workers.names.slice(0, most);
  const others = workers.total - names.length;
  return html`<bdi>${plain(names.join(', '))}</bdi>${others ? ` and ${number(others)} more` : ''}`;
}

/** The buttons that change a queue. @param {Queue} queue @param {At} at */
export function queueActions(queue, at) {
  if (!mayOperate(at)) return nothing;
  const { pause, resume, note } = restOfQueue(queue.name);
  const of = html`<span class="unseen"> of ${plain(queue.name)}</span>`;
  return html`<button @click=${() => editLimits(queue, at)}>Edit limits${of}</button
    ><button @click=${() => at.act(queue.paused ? resume : pause)}>
      ${queue.paused ? 'Resume' : 'Pause'}</button
    >${queue.paused && at.params.name ? html`<button @click=${() => at.act(note)}>Edit note</button>` : nothing}`;
}

/** Whether the access token can pause queues and change their limits. @param {At} at */
export const mayOperate = (at) => ['operate', 'admin'].includes(at.got.cluster?.caller_role ?? 'admin');
