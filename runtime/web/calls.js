// Folds the changes of a durable run's journal into one row for each call.

/** @typedef {import('./schema.js').JournalChange} Change */
/**
 * @typedef {object} Call
 * @property {string} name
 * @property {string} kind  that of its entry, or `release` or `retry delay`
 * @property {string} status  the action of its latest change, or `released` for an undo
 * @property {string} from  empty if it is unknown
 * @property {string | undefined} to
 * @property {Change} last
 * @property {string} task  the id of a child or a compensation
 * @property {boolean} reused  a retry has taken it from an earlier run
 * @property {Call[]} items  the children of a map
 */

/** Changes that say nothing new about a call. */
const OTHER = ['buffered', 'forgotten', 'suspended', 'diverged', 'ending', 'restored'];
/** More base64 than a row can show. */
const VALUE_CHARS = 1200;

const INEXACT = 'dtask-inexact:';

/** A value that is not JSON, such as a step's output, arrives as base64. @param {string} base64 */
const startOf = (base64) =>
  new TextDecoder().decode(Uint8Array.from(atob(base64.slice(0, VALUE_CHARS)), (c) => c.charCodeAt(0)));

/** The message to show instead of a value that was not stored exactly, or ''. @param {any} value */
export function incomplete(value) {
  const start = typeof value?.base64 === 'string' ? startOf(value.base64) : '';
  return start.startsWith(INEXACT) ? `Not stored exactly: ${start.slice(INEXACT.length).split('\n')[0]}` : '';
}

/** @param {any} value */
export function valueText(value) {
  if (typeof value?.base64 !== 'string') return value === null ? '' : JSON.stringify(value);
  return incomplete(value) || startOf(value.base64).trimEnd().replaceAll('\n', ' ↵ ');
}

/** @param {Change} change */
function kindOf({ kind, name }) {
  if (kind === 'change' && /#released(#\d+)?$/.test(name)) return 'release';
  // The full name of a sleep has an odd number of parts, unlike `STEP/retry-1`.
  return kind === 'timer' && name.split('/').length % 2 === 0 ? 'retry delay' : kind;
}

/**
 * The calls in the order in which they were made. A step is recorded when it ends, so it is timed from the
 * previous change of its attempt, or from the start of that attempt, or else from the change before it.
 * @param {Change[]} changes @param {import('./schema.js').Execution[]} attempts @returns {Call[]}
 */
export function fold(changes, attempts = []) {
  /** @type {Map<string, Call>} */
  const calls = new Map();
  /** @type {Call[]} */
  const rows = [];
  /** The time up to which each attempt is accounted for. @type {Map<number | null, string>} */
  const reached = new Map(attempts.map((it) => [it.id, it.opened_at]));
  let previous = '';
  for (const last of changes) {
    const { name, action, at, execution_id: attempt } = last;
    const kind = kindOf(last);
    if (action === 'copied') calls.forEach((call) => (call.reused = call.status !== 'reset'));
    else if (!OTHER.includes(action)) {
      const key = `${kind} ${name}`;
      const known = calls.get(key);
      const from =
        known?.status === 'waiting' ? known.from : kind === 'step' ? (reached.get(attempt) ?? previous) : at;
      const state = { status: action, from, to: action === 'waiting' ? undefined : at, last };
      const call = Object.assign(known ?? { name, kind, task: '', reused: false, items: [] }, state);
      call.task ||= last.child_id;
      if (!known) (calls.get(`map ${name.replace(/\/\d+$/, '')}`)?.items ?? rows).push(call);
      calls.set(key, call);
      // A retry copies a released undo without its task.
      if (kind === 'undo' && last.type === '') call.status = 'released';
      const released = kind === 'release' && calls.get(`undo ${valueText(last.value)}`);
      if (released) released.status = 'released';
    }
    if (attempt) reached.set(attempt, at);
    previous = at;
  }
  return rows.map((call) => (call.items.length ? withItems(call) : call));
}

/** A map lasts as long as its children, and has the worst of their statuses. @param {Call} map @returns {Call} */
function withItems(map) {
  const has = (/** @type {string} */ status) => map.items.some((item) => item.status === status);
  const status = ['waiting', 'failed', 'oversized', 'cancelled'].find(has) ?? 'succeeded';
  const to = map.items.reduce(
    (to, item) => (Date.parse(item.to ?? to) > Date.parse(to) ? (item.to ?? to) : to),
    map.from,
  );
  return {
    ...map,
    status,
    to: status === 'waiting' ? undefined : to,
    reused: map.items.every((item) => item.reused),
  };
}

/** The events that the run waits for. @param {Call[]} calls */
export const awaitedEvents = (calls) =>
  calls
    .filter((call) => call.kind === 'event' && call.status === 'waiting')
    .map((call) => call.name.replace(/^.*\/|#.*$/g, ''));
