// Turns the rows of `/v1/stats` into consecutive time buckets, and derives rates and means from them.
import { DAY, HOUR, MINUTE, offset } from './scales.js';
import { duration } from './time.js';

/** @typedef {import('./schema.js').GetStatsResponse} GetStatsResponse */
/** @typedef {import('./schema.js').Stats} Stats */

/**
 * Sums of the attempts that started in a period and have finished. Durations are in milliseconds.
 * @typedef {object} Sums
 * @property {number} succeeded
 * @property {number} failed  includes attempts that timed out or were lost
 * @property {number} stopped  cancelled or interrupted
 * @property {number} skipped  runs without an attempt
 * @property {number} firstAttempts
 * @property {number} waited  total wait of the first attempts
 * @property {number[]} waits  the histogram of those waits, as in `Stats.wait_counts`
 * @property {number} ran
 * @property {number} longest
 *
 * A bucket is `partial` if it covers only part of its period or may lack rows, and `unknown` if an empty
 * result does not prove that nothing happened.
 * @typedef {Sums & {from: number, to: number, state: 'complete' | 'partial' | 'unknown'}} Bucket
 */

/** The server has statistics by minute for 48 hours. The margin allows for clock differences. */
const MINUTES_KEPT = 47 * HOUR;
/** A chart shows at most this much of the end of a range, which limits the rows to fetch and draw. */
const RANGE_MAX = 92 * DAY;
/** The longest range for each bucket size. */
const SIZES = [
  [2 * HOUR, MINUTE],
  [7 * HOUR, 5 * MINUTE],
  [13 * HOUR, 15 * MINUTE],
  [4 * DAY, HOUR],
  [15 * DAY, 3 * HOUR],
  [40 * DAY, 12 * HOUR],
];

/**
 * Chooses the range of a chart, the size of its buckets and the `step` to request. The server aligns
 * steps to UTC, so buckets above 1 hour are merged here, in the time zone of the chart.
 * @param {number} from @param {number} to @param {number} now
 */
export function resolution(from, to, now) {
  const end = Math.min(to, now);
  const start = Math.max(from, end - RANGE_MAX);
  const fitting = SIZES.find(([longest]) => end - start <= longest)?.[1] ?? DAY;
  const size = now - start > MINUTES_KEPT ? Math.max(HOUR, fitting) : fitting;
  return { from: start, to: end, now, size, step: Math.min(size, HOUR) };
}

/** @returns {Sums} */
const zero = () => ({
  succeeded: 0,
  failed: 0,
  stopped: 0,
  skipped: 0,
  firstAttempts: 0,
  waited: 0,
  waits: [],
  ran: 0,
  longest: 0,
});

/** Adds two histograms. @param {number[]} a @param {number[]} b */
const merge = (a, b) => Array.from(a.length > b.length ? a : b, (_, i) => (a[i] ?? 0) + (b[i] ?? 0));

/** @param {Sums} sums @param {Stats} row */
function add(sums, row) {
  if (row.status === 'succeeded' || row.status === 'skipped') sums[row.status] += row.count;
  else if (['failed', 'timed_out', 'lost'].includes(row.status ?? '')) sums.failed += row.count;
  else sums.stopped += row.count;
  sums.firstAttempts += row.first_attempts;
  sums.waited += 1000 * (row.wait_mean_s ?? 0) * row.first_attempts;
  sums.waits = merge(sums.waits, row.wait_counts ?? []);
  sums.ran += 1000 * row.run_s;
  sums.longest = Math.max(sums.longest, 1000 * row.run_s_max);
}

/**
 * The buckets of a response, as a function of the rows to count, so that many queues can share the
 * time zone calculations. The rows must be grouped by status.
 * @param {GetStatsResponse} stats @param {ReturnType<typeof resolution>} range @param {string} zone
 * @returns {(rows: Stats[]) => Bucket[]}
 */
export function bucketing(stats, range, zone) {
  const step = duration(stats.step);
  const size = Math.max(step, range.size);
  const keyOf = (/** @type {number} */ time) =>
    Math.floor((time + (size > step ? offset(time, zone) : 0)) / size);
  const first = Math.floor(range.from / step) * step;
  /** @type {{from: number, to: number}[]} */
  const periods = [];
  /** The index of the bucket that contains each step. @type {Map<number, number>} */
  const indexes = new Map();
  let previous;
  for (let time = first; time < range.to; time += step) {
    const key = keyOf(time);
    if (key === previous) periods[periods.length - 1].to += step;
    else periods.push({ from: time, to: time + step });
    indexes.set(time, periods.length - 1);
    previous = key;
  }
  // Rows are in time order, so a truncated or lagging response is reliable only before its last row.
  const last = stats.rows.at(-1);
  const known = stats.partial || stats.more ? (last ? Date.parse(last.at) : -Infinity) : Infinity;
  /** @param {{from: number, to: number}} period @returns {Bucket['state']} */
  const stateOf = ({ from, to }) => {
    if (from > known) return 'unknown';
    const clipped = keyOf(from - step) === keyOf(from) || keyOf(to) === keyOf(from);
    return clipped || to > range.now || to > known ? 'partial' : 'complete';
  };
  const states = periods.map(stateOf);
  return (rows) => {
    const buckets = periods.map((period, i) => ({ ...zero(), ...period, state: states[i] }));
    for (const row of rows) {
      const index = indexes.get(Date.parse(row.at));
      if (index !== undefined) add(buckets[index], row);
    }
    return buckets;
  };
}

/**
 * The sums of several buckets, and the time that they cover up to `now`.
 * @param {Bucket[]} buckets @param {number} now @returns {Sums & {elapsed: number}}
 */
export function total(buckets, now) {
  const sums = { ...zero(), elapsed: 0 };
  for (const bucket of buckets.filter(({ state }) => state !== 'unknown')) {
    for (const name of /** @type {(keyof Sums)[]} */ (Object.keys(zero())))
      if (name === 'waits') sums.waits = merge(sums.waits, bucket.waits);
      else sums[name] = name === 'longest' ? Math.max(sums[name], bucket[name]) : sums[name] + bucket[name];
    sums.elapsed += Math.min(bucket.to, now) - bucket.from;
  }
  return sums;
}

/** Merges neighbors until at most `most` buckets remain. @param {Bucket[]} buckets @param {number} most @returns {Bucket[]} */
export function coarsen(buckets, most) {
  const size = Math.ceil(buckets.length / most);
  return Array.from({ length: size && Math.ceil(buckets.length / size) }, (_, i) => {
    const group = buckets.slice(i * size, (i + 1) * size);
    const [{ from, state }, { to }] = [group[0], group[group.length - 1]];
    const isWhole = group.length === size && group.every((bucket) => bucket.state === state);
    return { ...total(group, to), from, to, state: isWhole || state === 'unknown' ? state : 'partial' };
  });
}

/** @param {Sums} sums */
export const attempts = (sums) => sums.succeeded + sums.failed + sums.stopped;

/** Cancelled and interrupted attempts count as neither failures nor successes. @param {Sums} sums */
export const failureRate = ({ failed, succeeded }) =>
  failed + succeeded ? failed / (failed + succeeded) : null;

/** The mean time from when a run was due until its first attempt. @param {Sums} sums */
export const meanWait = ({ waited, firstAttempts }) => (firstAttempts ? waited / firstAttempts : null);

/** A percentile of those waits, or null if none is known. @param {Sums} sums @param {number} percent */
export function waitPercentile({ waits }, percent) {
  let left = Math.ceil((waits.reduce((sum, count) => sum + count, 0) * percent) / 100);
  return left ? Math.round(2 ** ((waits.findIndex((count) => (left -= count) <= 0) - 0.5) / 4)) : null;
}

/** @param {Sums} sums */
export const meanDuration = (sums) => (attempts(sums) ? sums.ran / attempts(sums) : null);
