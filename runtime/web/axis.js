// A time axis for the bars of a run. It shortens long waits, so that the other bars stay visible.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { span } from './time.js';

/** @typedef {{start: number, end: number, isWork: boolean}} Bar  Unix milliseconds; work is never shortened */
/** @typedef {ReturnType<typeof timeAxis>} Axis */

/** The percentage of the axis that a label needs. */
const LABEL_WIDTH = 22;
const TICKS_MAX = 6;
const TICK_SECONDS = [
  0.01, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600,
];
const DAY = 86_400_000;

/** Round times from 0 to below `length`. @param {number} length  milliseconds */
export function ticks(length) {
  const round = TICK_SECONDS.map((seconds) => seconds * 1000).find((step) => length / step <= TICKS_MAX);
  const step = round ?? Math.ceil(length / DAY / TICKS_MAX) * DAY;
  return Array.from({ length: Math.ceil(length / step) }, (_, i) => i * step);
}

/**
 * Splits the time at each end of a bar. A period that is much longer than both the longest work and the
 * shorter bars gets a width that grows only with the logarithm of its length.
 * @param {Bar[]} bars
 */
function periodsOf(bars) {
  const length = (/** @type {Bar} */ bar) => bar.end - bar.start;
  const lengths = bars.map(length).sort((one, other) => one - other);
  const quartile = lengths[Math.floor((lengths.length - 1) / 4)];
  const limit = Math.max(100, 5 * quartile, ...bars.filter((bar) => bar.isWork).map(length));
  const times = [...new Set(bars.flatMap((bar) => [bar.start, bar.end]))].sort((one, other) => one - other);
  let left = 0;
  return times.slice(1).map((end, i) => {
    const ms = end - times[i];
    const isShortened = ms > 2 * limit;
    const width = isShortened ? limit * (1 + Math.log10(ms / limit) / 4) : ms;
    const period = { start: times[i], end, left, width, isShortened };
    left += width;
    return period;
  });
}

/** Positions are percentages. They end at 99, which leaves space for a very short last bar. @param {Bar[]} bars */
export function timeAxis(bars) {
  const periods = periodsOf(bars);
  const whole = periods.reduce((sum, it) => sum + it.width, 0);
  const origin = periods[0]?.start ?? 0;
  const x = (/** @type {number} */ time) => {
    const it = periods.findLast((it) => it.start <= time);
    return it
      ? (99 * (it.left + it.width * Math.min(1, (time - it.start) / (it.end - it.start)))) / whole
      : 0;
  };
  const shortened = periods.filter((it) => it.isShortened);
  const times = shortened.length
    ? [origin, ...shortened.map((it) => it.end), ...periods.map((it) => it.start)]
    : ticks(whole).map((ms) => origin + ms);
  /** @type {{x: number, text: string}[]} */
  const marks = [];
  for (const time of times) {
    const mark = { x: x(time), text: time > origin ? span(time - origin) : '0' };
    if (marks.every((it) => Math.abs(it.x - mark.x) >= LABEL_WIDTH && it.text !== mark.text))
      marks.push(mark);
  }
  return { x, marks, breaks: shortened.map((it) => (it.start + it.end) / 2) };
}

/** @param {Axis} axis */
export const axisLabels = ({ marks }) =>
  html`<svg class="time-axis" aria-hidden="true">
    ${marks.map(({ x, text }) => svg`<text x="${x}%" y="17" text-anchor=${x > 95 ? 'end' : x ? 'middle' : 'start'}>${text}</text><line x1="${x}%" x2="${x}%" y1="21" y2="100%"/>`)}
  </svg>`;

/** Cuts a bar from `start` to `end` wherever the axis is shortened. @param {Axis} axis */
export const axisBreaks = ({ x, breaks }, start = -Infinity, end = Infinity) =>
  breaks
    .filter((time) => start < time && time < end)
    .map(
      (time) => svg`<svg class="axis-break" x="${x(time)}%" y="50%"><path d="M-5 8l4-16M1 8l4-16"/></svg>`,
    );

/** @param {Axis} axis */
export const axisHint = ({ breaks }) =>
  breaks.length ? html`<p class="hint">Long waits (//) are not drawn to scale.</p>` : nothing;
