// Axis ticks and number formats for charts.
import { number } from './text.js';
import { span, wall } from './time.js';

export const MINUTE = 60_000;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

/** A value axis has at most this many intervals, and a time axis at most `TIME_TICKS_MAX` ticks. */
const INTERVALS_MAX = 4;
const TIME_TICKS_MAX = 8;

/**
 * How the values of a chart are written.
 * @typedef {object} Unit
 * @property {(max: number) => {value: number, label: string}[]} ticks  from 0 to at least `max`
 * @property {(value: number) => string} format
 */

/** Rounds to 3 significant digits, which also removes binary fractions. @param {number} value */
const rounded = (value) => Number(value.toPrecision(3));

/** The smallest of 1, 2, 5, 10, 20 and so on that is at least `least`. @param {number} least */
function roundStep(least) {
  const power = 10 ** Math.floor(Math.log10(least));
  return rounded(power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10));
}

/** @param {number} max @param {number} step @param {(value: number) => string} label */
const ticksUpTo = (max, step, label) =>
  Array.from({ length: Math.max(1, Math.ceil(max / step - 1e-9)) + 1 }, (_, i) => ({
    value: i * step,
    label: label(i * step),
  }));

/** 950, 1.5k or 20M. @param {number} value */
export function compact(value) {
  const near = rounded(value);
  if (near >= 1e6) return `${near / 1e6}M`;
  return near >= 1000 ? `${near / 1000}k` : String(near);
}

/** @type {Unit} */
export const COUNT = {
  ticks: (max) => ticksUpTo(max, roundStep(Math.max(1, max / INTERVALS_MAX)), compact),
  format: number,
};

/** Fractions from 0 to 1. Only exact values are written as 0% and 100%. @type {Unit} */
export const PERCENT = {
  ticks(max) {
    const step = max > 0.8 ? 0.25 : roundStep(Math.max(0.01, max / INTERVALS_MAX));
    return ticksUpTo(max, step, (value) => `${rounded(100 * value)}%`);
  },
  format(value) {
    if (value > 0 && value < 0.001) return '<0.1%';
    if (value < 1 && value > 0.999) return '>99.9%';
    return `${Math.round(1000 * value) / 10}%`;
  },
};

const DURATION_UNITS = /** @type {const} */ ([
  ['d', DAY],
  ['h', HOUR],
  ['min', MINUTE],
  ['s', 1000],
  ['ms', 1],
]);

/** Milliseconds. All ticks of an axis have the same unit. @type {Unit} */
export const DURATION = {
  ticks(max) {
    const [name, size] =
      DURATION_UNITS.find(([, each]) => max > (each > 1000 ? 2 * each : each)) ?? DURATION_UNITS[4];
    const step = Math.max(1, size * roundStep(Math.max(1, max) / size / INTERVALS_MAX));
    return ticksUpTo(max, step, (value) => (value ? `${rounded(value / size)} ${name}` : '0'));
  },
  format: span,
};

const RATE_UNITS = /** @type {const} */ ([
  ['s', 1000],
  ['min', MINUTE],
  ['h', HOUR],
  ['d', DAY],
]);

/** A count per time in the smallest unit in which it is at least 1, such as 2.5/min. @param {number} count @param {number} ms */
export function rate(count, ms) {
  if (!count || ms <= 0) return '0/min';
  // For about one day, a rate per day would look like a wrong count.
  const units = RATE_UNITS.slice(0, ms < 2 * DAY ? 3 : 4);
  const [name, size] = units.find(([, each]) => count * each >= ms) ?? units[units.length - 1];
  const value = (count * size) / ms;
  return `${value < 10 ? Number(value.toPrecision(2)) : number(Math.round(value))}/${name}`;
}

/** The offset of a time zone from UTC at a given time, in milliseconds. @param {number} time @param {string} zone */
export function offset(time, zone) {
  const { day, month, year, hour, minute } = wall(time, zone);
  return Date.parse(`${day} ${month} ${year} ${hour}:${minute} UTC`) - Math.floor(time / MINUTE) * MINUTE;
}

const TIME_STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE),
  ...[1, 2, 3, 6, 12].map((hours) => hours * HOUR),
  ...[1, 2, 4, 7, 14, 28].map((days) => days * DAY),
];

/**
 * Ticks at round times of a time zone. Midnight is labeled with the date. A time that daylight
 * saving time skips has no tick, and one that it repeats has two.
 * @param {number} from @param {number} to @param {string} zone
 * @returns {{time: number, label: string, minor: boolean}[]}  narrow charts leave out minor labels
 */
export function timeTicks(from, to, zone) {
  const least = (to - from) / (TIME_TICKS_MAX + 0.5);
  const step = TIME_STEPS.find((each) => each >= least) ?? Math.ceil(least / DAY) * DAY;
  const samples = Array.from({ length: 13 }, (_, i) => offset(from + ((to - from) * i) / 12, zone));
  const ticks = [];
  for (const ahead of new Set(samples)) {
    for (let local = Math.ceil((from + ahead) / step) * step; local - ahead <= to; local += step) {
      const time = local - ahead;
      if (offset(time, zone) !== ahead) continue;
      const { day, month, hour, minute } = wall(time, zone);
      const label = local % DAY ? `${hour}:${minute}` : `${day} ${month.slice(0, 3)}`;
      ticks.push({ time, label, minor: local % (2 * step) !== 0 });
    }
  }
  return ticks.sort((a, b) => a.time - b.time);
}

/**
 * Divides the whole numbers from `least` to `most` into at most `levels` ranges for a color scale.
 * The range that contains `most` has the highest level, unless all values are equal.
 * @param {number} least @param {number} most @param {number} levels
 */
export function colorScale(least, most, levels) {
  const ranges = [];
  let from = Math.max(1, least);
  for (let level = 1; level <= levels; level++) {
    const to = least + Math.floor((level * (most - least)) / levels);
    if (to >= from) ranges.push({ level, from, to });
    from = Math.max(from, to + 1);
  }
  return ranges;
}
