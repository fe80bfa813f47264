// Folds the changes of a durable run's journal into one row for each call.

/** @typedef {import('./schema.js').JournalChange} Change */
/**
 * @typedef {object} Call
 * @property {string} name
 * @property {string} kind
 * @property {string} status  the action of its latest change
 * @property {string} from
 * @property {string | undefined} to
 * @property {Change} last
 * @property {string} task  the id of a child or a compensation
 * @property {boolean} reused  a retry has taken it from an earlier run
 * @property {Call[]} items  the children of a map
 */

/** Changes that say nothing new about a call. */
const OTHER = ['buffered', 'forgotten', 'suspended', 'diverged', 'ending', 'restored'];

/**
 * The calls in the order in which they were made. A step is recorded when it ends, so it is timed from the
 * change before it.
 * @param {Change[]} changes @returns {Call[]}
 */
export function fold(changes) {
  /** @type {Map<string, Call>} */
  const calls = new Map();
  /** @type {Call[]} */
  const rows = [];
  let previous = changes[0]?.at;
  for (const last of changes) {
    const { name, kind, action, at } = last;
    if (action === 'copied') calls.forEach((call) => (call.reused = call.status !== 'reset'));
    else if (!OTHER.includes(action)) {
      const key = `${kind} ${name}`;
      const known = calls.get(key);
      const from = known?.status === 'waiting' ? known.from : kind === 'step' ? previous : at;
      const state = { status: action, from, to: action === 'waiting' ? undefined : at, last };
      const call = Object.assign(known ?? { name, kind, task: '', reused: false, items: [] }, state);
      call.task ||= last.child_id;
      if (!known) (calls.get(`map ${name.replace(/\/\d+$/, '')}`)?.items ?? rows).push(call);
      calls.set(key, call);
    }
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
