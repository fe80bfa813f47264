// The charts and trends that pages make from `/v1/stats`.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { sparkline, timeChart } from './chart.js';
import { COUNT, DAY, DURATION, HOUR, MINUTE, PERCENT, rate } from './scales.js';
import {
  attempts,
  bucketing,
  coarsen,
  failureRate,
  meanDuration,
  meanWait,
  waitPercentile,
  resolution,
  total,
} from './series.js';
import { count, number, part, plain, query } from './text.js';
import { filter, span } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./chart.js').Series} Series */
/** @typedef {import('./schema.js').GetStatsResponse} GetStatsResponse */
/** @typedef {import('./series.js').Bucket} Bucket */

/**
 * What a chart covers. `from` and `to` are written as in a URL, such as `-12h`.
 * @typedef {{from?: string | null, to?: string | null, queue?: string | null, byQueue?: boolean}} Scope
 */

export const FAILED = 'failed,timed_out,lost';
/** The overview lists this many queues. */
const QUEUES_MAX = 8;
/** More bars than this would be too thin to see in a sparkline. */
const TREND_BUCKETS_MAX = 25;
/** @type {Record<number, string>} */
const SIZE_NAMES = { [MINUTE]: 'minute', [HOUR]: 'hour', [DAY]: 'day' };

/** @param {Scope} scope @param {number} now */
const rangeOf = ({ from, to }, now) =>
  resolution(filter(from || '-24h', now) ?? now, filter(to ?? null, now) ?? now, now);

/** @param {number | null} ms */
const durationText = (ms) => (ms === null ? '–' : DURATION.format(ms));

/** @param {number} step */
const stepText = (step) => (step === HOUR ? '1h' : `${step / MINUTE}m`);

/** The command that prints the data of a queue's charts. @param {At} at @param {{from: string, queue: string}} scope */
export function statsCommand(at, scope) {
  const step = stepText(rangeOf(scope, at.now).step);
  return ['stats', '--queue', scope.queue, `--from=${scope.from}`, '--step', step];
}

/** The request for a scope, or false if its range is empty or invalid. @param {At} at @param {Scope} scope */
export function statsCall(at, scope) {
  const { from, to, step } = rangeOf(scope, at.now);
  if (!(from < to)) return false;
  // Whole steps keep the URL the same between polls, and the first and last step complete.
  const time = (/** @type {number} */ steps) => new Date(steps * step).toISOString();
  return `/v1/stats${query({
    from: time(Math.floor(from / step)),
    to: scope.to && time(Math.ceil(to / step)),
    step: stepText(step),
    by: scope.byQueue ? 'status,queue' : 'status',
    queue: scope.queue,
  })}`;
}

/**
 * The buckets of the response named `stats`, or undefined if there is none or the last request failed.
 * They end at the last update, so a page that is not refreshed does not show a drop to 0.
 * @param {At} at @param {Scope} scope
 */
export function historyOf(at, scope) {
  /** @type {GetStatsResponse | undefined} */
  const stats = at.got.stats;
  if (!stats || at.wrong.stats?.status) return undefined;
  const now = at.asOf || at.now;
  const range = rangeOf(scope, now);
  const bucketsOf = bucketing(stats, range, at.zone);
  const queues = Map.groupBy(stats.rows, (row) => row.queue ?? '');
  return {
    now,
    size: range.size,
    queues: [...queues.keys()],
    all: () => bucketsOf(stats.rows),
    of: (/** @type {string} */ queue) => bucketsOf(queues.get(queue) ?? []),
  };
}

/** Explains why statistics are missing or incomplete. @param {At} at */
export function statsNotice(at) {
  const text = at.wrong.stats?.status
    ? `Statistics are unavailable: ${plain(at.wrong.stats.message)}`
    : at.got.stats?.more
      ? 'The statistics are truncated, so the latest data is missing. Choose a shorter time range.'
      : at.got.stats?.partial &&
        'The history database is unavailable or behind, so the latest data may be missing.';
  return text ? html`<p class="notice">${text}</p>` : nothing;
}

/** @param {Scope} scope @param {string} [status] @returns {(bucket: Bucket) => string} */
const executions = (scope, status) => (bucket) =>
  `/executions${query({
    queue: scope.queue,
    status,
    from: new Date(bucket.from).toISOString(),
    to: new Date(bucket.to).toISOString(),
  })}`;

/** Failures are at the bottom of a stack, where their heights can be compared. @type {Series[]} */
const OUTCOMES = [
  { name: 'Failed', tone: 'failed', value: (bucket) => bucket.failed },
  { name: 'Succeeded', tone: 'succeeded', value: (bucket) => bucket.succeeded },
  { name: 'Cancelled or interrupted', tone: 'stopped', value: (bucket) => bucket.stopped },
];
/** @type {Series} */
const SKIPPED = { name: 'Skipped runs', tone: 'skipped', value: (bucket) => bucket.skipped };
/** @type {Series} */
const P50 = { name: 'p50', tone: 'mean', value: (bucket) => waitPercentile(bucket, 50) };
/** @type {Series} */
const P99 = { name: 'p99', tone: 'longest', value: (bucket) => waitPercentile(bucket, 99) };
/** @type {Series} */
const FAILURES = { name: 'Failed, timed out or lost', tone: 'failed', value: failureRate };

/** @typedef {NonNullable<ReturnType<typeof historyOf>>} History */

/** @param {History} data @param {Scope} scope @param {At} at @param {string} [where] */
function throughputChart(data, scope, at, where = '') {
  const buckets = data.all();
  const occurs = (/** @type {Series} */ series) => buckets.some((bucket) => series.value(bucket));
  return timeChart(
    {
      title: 'Throughput',
      axis: `finished attempts per ${SIZE_NAMES[data.size] ?? span(data.size)}${where}`,
      kind: 'bars',
      unit: COUNT,
      buckets,
      series: [...OUTCOMES, SKIPPED].filter((series, i) => i < 2 || occurs(series)),
      href: executions(scope),
      detail: (bucket) =>
        `${count(attempts(bucket), 'attempt')}, ${rate(attempts(bucket), total([bucket], data.now).elapsed)}`,
    },
    at,
  );
}

/** The chart of attempts by outcome, for all queues or one. @param {At} at @param {Scope} scope */
export function attemptsChart(at, scope) {
  const data = historyOf(at, scope);
  const where = scope.queue ? `, all of queue ${plain(scope.queue)}` : ', all queues';
  return data ? throughputChart(data, scope, at, where) : statsNotice(at);
}

/** The charts of a queue's page. @param {History} data @param {Scope} scope @param {At} at */
export function queueCharts(data, scope, at) {
  const common = { kind: /** @type {const} */ ('lines'), buckets: data.all(), href: executions(scope) };
  /** @type {import('./chart.js').Chart[]} */
  const charts = [
    {
      ...common,
      title: 'Wait time',
      axis: 'from due time to first attempt',
      unit: DURATION,
      series: [P50, P99],
      detail: (bucket) =>
        `${count(bucket.firstAttempts, 'first attempt')}, mean ${durationText(meanWait(bucket))}`,
    },
    {
      ...common,
      title: 'Failure rate',
      axis: 'percent of attempts',
      unit: PERCENT,
      series: [FAILURES],
      href: executions(scope, FAILED),
      detail: ({ failed, succeeded }) => `${number(failed)} failed, ${number(succeeded)} succeeded`,
    },
    {
      ...common,
      title: 'Duration',
      axis: 'per attempt',
      unit: DURATION,
      series: [
        { name: 'Mean', tone: 'mean', value: meanDuration },
        { name: 'Longest', tone: 'longest', value: (bucket) => (attempts(bucket) ? bucket.longest : null) },
      ],
      detail: (bucket) => count(attempts(bucket), 'attempt'),
    },
  ];
  return html`<div class="charts">
    ${throughputChart(data, scope, at)}${charts.map((chart) => timeChart(chart, at))}
  </div>`;
}

/** The throughput, waits and failure rate of a whole range, as text. @param {Bucket[]} buckets @param {number} now */
export function figures(buckets, now) {
  const sums = total(buckets, now);
  const failures = failureRate(sums);
  return {
    sums,
    throughput: sums.elapsed ? rate(attempts(sums), sums.elapsed) : '–',
    wait: sums.waits.length ? [50, 99].map((it) => durationText(waitPercentile(sums, it))).join(' / ') : '–',
    meanWait: durationText(meanWait(sums)),
    failures: failures === null ? '–' : PERCENT.format(failures),
  };
}

/** The headings of the cells that `trendCells` returns. */
export const TREND_HEADINGS = ['Throughput', 'Wait p50 / p99', 'Failure rate'].map(
  (name) => html`<th scope="col" class="trend">${name}</th>`,
);

/** Table cells with a queue's figures and their sparklines. @param {History | undefined} data @param {string} queue */
export function trendCells(data, queue) {
  const buckets = data?.of(queue) ?? [];
  const { throughput, wait, failures } = figures(buckets, data?.now ?? 0);
  const trend = coarsen(buckets, TREND_BUCKETS_MAX);
  /** @param {string} value @param {Omit<Parameters<typeof sparkline>[0], 'buckets'>} chart */
  const cell = (value, chart) =>
    html`<td class="trend" data-name=${chart.axis}>
      <div>${sparkline({ ...chart, buckets: trend })}<span>${value}</span></div>
    </td>`;
  return [
    cell(throughput, { axis: 'Throughput', kind: 'bars', unit: COUNT, series: OUTCOMES }),
    cell(wait, { axis: 'Wait p50 / p99', kind: 'lines', unit: DURATION, series: [P50] }),
    cell(failures, { axis: 'Failure rate', kind: 'lines', unit: PERCENT, series: [FAILURES] }),
  ];
}

/**
 * The overview's table of queues, those with the most failures first. The scope must be `byQueue`.
 * @param {At} at @param {Scope} scope @param {string} range  its name, such as "last 1 h"
 */
export function busiestQueues(at, scope, range) {
  const data = historyOf(at, scope);
  if (!data) return nothing;
  const rows = data.queues
    .map((name) => ({ name, sums: total(data.of(name), data.now) }))
    .sort((a, b) => b.sums.failed - a.sums.failed || attempts(b.sums) - attempts(a.sums));
  const more = rows.length > QUEUES_MAX ? `, ${QUEUES_MAX} of ${number(rows.length)}` : '';
  return html`<section class="busiest">
    <h2>
      <a href="/queues${query({ from: scope.from })}">Queues</a>
      <span class="muted">${range}, most failures first${more}</span>
    </h2>
    ${
      rows.length
        ? html`<table class="trends">
            <thead>
              <tr>
                <th scope="col">Queue</th>
                ${TREND_HEADINGS}
              </tr>
            </thead>
            <tbody>
              ${rows.slice(0, QUEUES_MAX).map(
                ({ name }) =>
                  html`<tr>
                    <td class="grow">
                      <a class="name" href="/queues/${part(name)}${query({ from: scope.from })}"
                        ><bdi>${plain(name)}</bdi></a
                      >
                    </td>
                    ${trendCells(data, name)}
                  </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="muted">No finished attempts.</p>`
    }
  </section>`;
}
