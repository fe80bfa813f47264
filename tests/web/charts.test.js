// The calculations behind the charts and the queue pages.
import assert from 'node:assert/strict';
import { test } from 'node:test';

// lit-html needs a document when it loads. These tests render nothing.
Object.assign(globalThis, { document: { createComment: () => ({}), createTreeWalker: () => ({}) } });
const { statsCall } = await import('../../runtime/web/activity.js');
const { linePaths, period } = await import('../../runtime/web/chart.js');
const { formOf, limitChange } = await import('../../runtime/web/limits.js');
const { listensTo, workersOf } = await import('../../runtime/web/queue.js');
const { colorScale, COUNT, DAY, DURATION, HOUR, MINUTE, PERCENT, rate, timeTicks } =
  await import('../../runtime/web/scales.js');
const {
  attempts,
  bucketing,
  coarsen,
  failureRate,
  meanDuration,
  meanWait,
  resolution,
  total,
  waitPercentile,
} = await import('../../runtime/web/series.js');

const time = (/** @type {string} */ text) => Date.parse(`2026-${text}Z`);
const labels = (/** @type {{label: string}[]} */ ticks) => ticks.map(({ label }) => label).join(' | ');

/** @param {string} at @param {string} status @param {number} count @param {object} [more] */
const row = (at, status, count, more = {}) => ({
  at: new Date(time(at)).toISOString(),
  status,
  count,
  first_attempts: 0,
  wait_mean_s: null,
  run_s: 0,
  run_s_max: 0,
  ...more,
});

/** The buckets from `from` until `now`. @param {string} from @param {string} now @param {object} [response] */
function bucketsOf(from, now, response = {}, zone = 'UTC') {
  const range = resolution(time(from), time(now), time(now));
  const stats = { step: `${range.step / MINUTE}m`, rows: [], ...response };
  return bucketing(stats, range, zone)(stats.rows);
}

test('value axes have round ticks in one unit', () => {
  assert.equal(labels(COUNT.ticks(0)), '0 | 1');
  assert.equal(labels(COUNT.ticks(3)), '0 | 1 | 2 | 3');
  assert.equal(labels(COUNT.ticks(1234)), '0 | 500 | 1k | 1.5k');
  assert.equal(labels(COUNT.ticks(2_000_000)), '0 | 500k | 1M | 1.5M | 2M');
  assert.equal(labels(PERCENT.ticks(0)), '0% | 1%');
  assert.equal(labels(PERCENT.ticks(0.3)), '0% | 10% | 20% | 30%');
  assert.equal(labels(PERCENT.ticks(0.9)), '0% | 25% | 50% | 75% | 100%');
  assert.equal(labels(DURATION.ticks(0)), '0 | 1 ms');
  assert.equal(labels(DURATION.ticks(1400)), '0 | 0.5 s | 1 s | 1.5 s');
  assert.equal(labels(DURATION.ticks(100_000)), '0 | 50 s | 100 s');
  assert.equal(labels(DURATION.ticks(5 * HOUR)), '0 | 2 h | 4 h | 6 h');
});

test('a value axis always reaches the largest value, with 2 to 5 distinct ticks', () => {
  for (const [unit, least, most] of [
    [COUNT, 1, 1e10],
    [DURATION, 0.01, 400 * DAY],
    [PERCENT, 1e-6, 1],
  ]) {
    for (let max = least; max <= most; max *= 1.07) {
      const ticks = unit.ticks(max);
      assert.ok(ticks.at(-1).value >= max, `${max}: ${labels(ticks)}`);
      assert.ok(ticks.length >= 2 && ticks.length <= 5, `${max}: ${labels(ticks)}`);
      assert.equal(new Set(ticks.map(({ label }) => label)).size, ticks.length, labels(ticks));
    }
  }
});

test('rounding never hides a failure or a success', () => {
  const texts = [0, 1e-6, 0.125, 0.99999, 1].map(PERCENT.format);
  assert.deepEqual(texts, ['0%', '<0.1%', '12.5%', '>99.9%', '100%']);
});

test('a rate uses the smallest unit in which it is at least 1', () => {
  assert.equal(rate(90_000, MINUTE), '1,500/s');
  assert.equal(rate(20, MINUTE), '20/min');
  assert.equal(rate(36, DAY), '1.5/h');
  assert.equal(rate(9, 25 * HOUR), '0.36/h');
  assert.equal(rate(1, 10 * DAY), '0.1/d');
  assert.equal(rate(1, 2 * HOUR), '0.5/h');
  assert.equal(rate(0, HOUR), '0/min');
});

test('time ticks are round in the displayed time zone', () => {
  const ticks = timeTicks(time('03-17T12:00'), time('03-18T12:00'), 'Asia/Kathmandu');
  assert.equal(labels(ticks), '18:00 | 21:00 | 18 Mar | 03:00 | 06:00 | 09:00 | 12:00 | 15:00');
  assert.equal(ticks[2].time, time('03-17T18:15'));
});

test('time ticks follow daylight saving time', () => {
  const spring = timeTicks(time('03-28T23:00'), time('03-29T04:00'), 'Europe/Paris');
  assert.equal(labels(spring), '29 Mar | 01:00 | 03:00 | 04:00 | 05:00 | 06:00');
  const fall = timeTicks(time('10-24T22:00'), time('10-25T03:00'), 'Europe/Paris');
  assert.equal(labels(fall), '25 Oct | 01:00 | 02:00 | 02:00 | 03:00 | 04:00');
  const week = timeTicks(time('10-22T12:00'), time('10-29T12:00'), 'Europe/Paris');
  assert.equal(week[3].time - week[2].time, 25 * HOUR);
});

test('buckets start at local midnight and absorb a clock change', () => {
  const rows = [row('10-24T22:00', 'succeeded', 1), row('10-25T01:00', 'succeeded', 2)];
  const buckets = bucketsOf('10-20T12:30', '10-27T12:30', { rows }, 'Europe/Paris');
  const changed = buckets.find(({ from }) => from === time('10-24T22:00'));
  assert.deepEqual([changed.to - changed.from, changed.succeeded, changed.state], [4 * HOUR, 3, 'complete']);
  assert.equal(period(changed, { zone: 'Europe/Paris', now: changed.to }), 'Sun 25 Oct 00:00 CEST–03:00 CET');
  assert.ok(buckets.slice(1).every(({ from }, i) => from === buckets[i].to));
});

test('only the buckets that the range cuts are partial', () => {
  const partial = (/** @type {{state: string}[]} */ buckets) =>
    buckets.flatMap(({ state }, i) => (state === 'partial' ? [i] : []));
  assert.deepEqual(partial(bucketsOf('03-17T11:00:30', '03-17T12:00:30')), [60]);
  assert.deepEqual(partial(bucketsOf('03-10T13:30', '03-17T13:30')), [0, 56]);
  assert.deepEqual(partial(bucketsOf('03-10T12:30', '03-17T12:30')), [56]);
});

test('an empty bucket has a throughput of 0 but no wait, duration or failure rate', () => {
  const [empty] = bucketsOf('03-17T11:00', '03-17T12:00');
  const values = [attempts, meanWait, meanDuration, failureRate].map((value) => value(empty));
  assert.deepEqual(values, [0, null, null, null]);
});

test('buckets after the last row of a lagging or truncated response are unknown', () => {
  for (const flag of ['partial', 'more']) {
    const rows = [row('03-17T11:01', 'succeeded', 6)];
    const buckets = bucketsOf('03-17T11:00', '03-17T11:04', { rows, [flag]: true });
    assert.deepEqual(
      buckets.map(({ state }) => state),
      ['complete', 'partial', 'unknown', 'unknown'],
    );
    assert.equal(total(buckets, time('03-17T11:04')).elapsed, 2 * MINUTE);
  }
  assert.ok(bucketsOf('03-17T11:00', '03-17T11:04', { partial: true }).every((it) => it.state === 'unknown'));
});

test('means are weighted, and retries and skipped runs do not dilute them', () => {
  const rows = [
    row('03-17T11:00', 'succeeded', 5, { first_attempts: 3, wait_mean_s: 1, run_s: 5, run_s_max: 2 }),
    row('03-17T11:00', 'skipped', 100),
    row('03-17T11:01', 'failed', 1, { first_attempts: 1, wait_mean_s: 9, run_s: 7, run_s_max: 7 }),
    ...['timed_out', 'lost', 'cancelled', 'interrupted'].map((status) => row('03-17T11:01', status, 1)),
    row('03-17T11:01', 'cancelled', 2),
  ];
  const sums = total(bucketsOf('03-17T11:00', '03-17T11:01:30', { rows }), time('03-17T11:01:30'));
  assert.equal(rate(attempts(sums), sums.elapsed), '8/min');
  assert.deepEqual([meanWait(sums), meanDuration(sums), sums.longest], [3000, 1000, 7000]);
  assert.equal(failureRate(sums), 3 / 8);
});

test('merged buckets keep their sums, and are partial if they lack a part', () => {
  const rows = ['00', '01', '04'].map((minute) => row(`03-17T11:${minute}`, 'failed', 2));
  const merged = (/** @type {boolean} */ partial) =>
    coarsen(bucketsOf('03-17T11:00', '03-17T11:07', { rows, partial }), 3).map(
      (it) => `${it.failed} ${it.state}`,
    );
  assert.deepEqual(merged(false), ['4 complete', '2 complete', '0 partial']);
  assert.deepEqual(merged(true), ['4 complete', '2 partial', '0 unknown']);
});

test('requests use minutes only for the last 48 hours, and a limited range', () => {
  const at = { now: time('03-17T12:34:56') };
  const fields = (/** @type {object} */ scope) => {
    const { searchParams } = new URL(statsCall(at, scope), 'http://node');
    return `${searchParams.get('from')} ${searchParams.get('step')}`;
  };
  assert.equal(fields({ from: '-6h' }), '2026-03-17T06:30:00.000Z 5m');
  assert.equal(fields({ from: '-7d' }), '2026-03-10T12:00:00.000Z 1h');
  assert.equal(fields({ from: '-73h', to: '-72h' }), '2026-03-14T11:00:00.000Z 1h');
  assert.equal(fields({ from: '1970-01-02T00:00:00Z' }), '2025-12-15T12:00:00.000Z 1h');
  for (const from of ['yesterday', '2027-01-01T00:00:00Z']) assert.equal(statsCall(at, { from }), false);
});

test('a line stops at a gap, and an isolated value is a dot', () => {
  const point = (/** @type {number} */ x, complete = true) => ({ x, y: 9, complete });
  assert.deepEqual(linePaths([point(0), null, point(2), point(3), point(4, false)]), {
    solid: 'M2 9L3 9',
    dashed: 'M3 9L4 9',
    dots: 'M0 9h0',
  });
});

test('the color scale covers every count once', () => {
  const ranges = (/** @type {number} */ least, /** @type {number} */ most) =>
    colorScale(least, most, 5).map(({ level, from, to }) => `${level}: ${from}-${to}`);
  assert.deepEqual(ranges(0, 0), []);
  assert.deepEqual(ranges(0, 1), ['5: 1-1']);
  assert.deepEqual(ranges(6, 6), ['1: 6-6']);
  assert.deepEqual(ranges(0, 12), ['1: 1-2', '2: 3-4', '3: 5-7', '4: 8-9', '5: 10-12']);
});

const QUEUE = {
  name: 'shop/mail',
  concurrency: 5,
  rate: '20/1m',
  per_key: 1,
  key_rate: null,
  burst: null,
  ordered: false,
};

test('the limit form sends only what changed', () => {
  assert.equal(limitChange(QUEUE, formOf(QUEUE)).changed, false);
  const { wish, command } = limitChange(QUEUE, {
    ...formOf(QUEUE),
    concurrency: ' 5 ',
    rate: '',
    per_key: '3',
  });
  assert.deepEqual(wish.body, { rate: null, per_key: 3 });
  assert.equal(wish.path, '/v1/queues/shop%2Fmail/limit');
  assert.equal(command.join(' '), 'queue limit shop/mail --rate none --per-key 3');
});

test('the limit form edits the rate per key, the burst and the order', () => {
  const limits = { key_rate: '10/1m', burst: 4, ordered: true };
  const limited = { ...QUEUE, ...limits };
  assert.deepEqual(limitChange(QUEUE, formOf(limited)).wish.body, limits);
  const { wish, command } = limitChange(limited, formOf(QUEUE));
  assert.deepEqual(wish.body, { key_rate: null, burst: null, ordered: false });
  assert.equal(command.slice(3).join(' '), '--key-rate none --burst none --ordered=false');
});

test('an invalid count is an error and never removes a limit', () => {
  for (const concurrency of ['0', '-1', '1.5', '1e3', '0x10', 'five', '4294967296']) {
    const { errors, wish } = limitChange(QUEUE, { ...formOf(QUEUE), concurrency });
    assert.deepEqual([Object.keys(errors), wish.body], [['concurrency'], {}], concurrency);
  }
});

test('a worker listens to all queues, to named ones or to a namespace', () => {
  const cases = [[], ['shop/mail'], ['shop/*'], ['mail'], ['sho/*']];
  assert.deepEqual(
    cases.map((queues) => listensTo({ queues }, 'shop/mail')),
    [true, true, true, false, false],
  );
});

test('only the leader decides which workers match a queue', () => {
  const worker = { queues: [], connected: true };
  const got = {
    leader: { queues: [{ name: 'fax', workers: [], worker_count: 0 }] },
    workers: {
      workers: [
        { ...worker, name: 'a' },
        { ...worker, name: 'b', draining: true },
      ],
    },
  };
  assert.deepEqual(workersOf({ got, wrong: {} }, 'fax'), { matched: true, names: [], total: 0 });
  assert.deepEqual(workersOf({ got, wrong: {} }, 'idle'), { matched: false, names: ['a'], total: 1 });
  assert.equal(workersOf({ got, wrong: { leader: { status: 503 } } }, 'fax'), undefined);
});

test('percentiles of waits come from the sum of the histograms', () => {
  const bins = (/** @type {number} */ bin, /** @type {number} */ count) => [...Array(bin).fill(0), count];
  const rows = [
    row('03-17T11:00', 'succeeded', 98, { wait_counts: bins(16, 98) }),
    row('03-17T11:01', 'failed', 2, { wait_counts: bins(40, 2) }),
  ];
  const buckets = bucketsOf('03-17T11:00', '03-17T11:03', { rows });
  const sums = total(buckets, time('03-17T11:03'));
  assert.deepEqual([waitPercentile(sums, 50), waitPercentile(sums, 99)], [15, 939]);
  assert.equal(waitPercentile(buckets[2], 50), null);
});
