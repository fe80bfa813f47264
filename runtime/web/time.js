// Moments and durations in words. A moment always stands with its zone, and with how far away it is.

/** The browser's own zone. */
export const HERE = Intl.DateTimeFormat().resolvedOptions().timeZone || 'UTC';

/** @param {string | number} moment */
const millis = (moment) => (typeof moment === 'number' ? moment : Date.parse(moment));

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();
/** @type {Map<string, string>} */
const names = new Map();
const NAMES_MAX = 10_000;

/**
 * What a zone is called in some minute. Formatters are dear to make and to use, so both are kept.
 * @param {number} ms @param {string} zone @param {string} locale @param {'short' | 'longOffset'} style
 */
function name(ms, zone, locale = 'en-US', style = 'longOffset') {
  const kind = zone + locale + style;
  const key = kind + Math.floor(ms / 60_000);
  let known = names.get(key);
  if (known) return known;
  const format =
    formats.get(kind) ?? new Intl.DateTimeFormat(locale, { timeZone: zone, timeZoneName: style });
  formats.set(kind, format);
  if (names.size > NAMES_MAX) names.clear();
  names.set(key, (known = format.format(ms).replace(/.*\s/, '')));
  return known;
}

/** How many minutes a zone is ahead of UTC. @param {number} ms @param {string} zone */
function ahead(ms, zone) {
  if (zone === 'UTC') return 0;
  if (zone === HERE) return -new Date(ms).getTimezoneOffset();
  const [, sign, hours = 0, minutes = 0] = name(ms, zone).match(/(.)(\d\d):(\d\d)/) ?? [];
  return (sign === '+' ? 1 : -1) * (60 * +hours + +minutes);
}

const MONTHS = 'January February March April May June July August September October November December'.split(
  ' ',
);
const WEEKDAYS = 'Sun Mon Tue Wed Thu Fri Sat'.split(' ');

/** @param {number} value */
const two = (value) => String(value).padStart(2, '0');

/** The fields of a clock on the wall. @param {string | number} moment @param {string} zone */
export function wall(moment, zone) {
  const ms = millis(moment);
  const date = new Date(ms + 60_000 * ahead(ms, zone));
  return {
    weekday: WEEKDAYS[date.getUTCDay()],
    day: String(date.getUTCDate()),
    month: MONTHS[date.getUTCMonth()],
    year: String(date.getUTCFullYear()),
    hour: two(date.getUTCHours()),
    minute: two(date.getUTCMinutes()),
    second: two(date.getUTCSeconds()),
  };
}

/** Each locale knows the letters of its own zones; the others say an offset. */
const LETTERS = ['en-GB', 'en-US', 'en-AU', 'en-IN', 'en-ZA', 'en-CA', 'en-NZ'];

/** CET, or +05:30 where no letters are known. @param {string | number} moment @param {string} zone */
export function letters(moment, zone) {
  if (zone === 'UTC') return zone;
  for (const locale of LETTERS) {
    const word = name(millis(moment), zone, locale, 'short');
    if (!/^(GMT|UTC)[-+−]/.test(word)) return word;
  }
  return name(millis(moment), zone).replace(/^GMT/, '');
}

/** 14:05 or, where seconds matter, 14:05:03. @param {string | number} moment @param {string} zone */
export function clock(moment, zone, seconds = false) {
  const at = wall(moment, zone);
  return `${at.hour}:${at.minute}${seconds ? `:${at.second}` : ''}`;
}

/** Tue 17 March, or Mar where many stand below each other. @param {string | number} moment @param {string} zone */
export function day(moment, zone, now = Date.now(), short = false) {
  const at = wall(moment, zone);
  const year = at.year === wall(now, zone).year ? '' : ` ${at.year}`;
  return `${at.weekday} ${at.day} ${short ? at.month.slice(0, 3) : at.month}${year}`;
}

/**
 * Tue 17 March 02:30 CET; unless it is to be whole, shorter, and of today only the clock.
 * @param {string | number} moment @param {string} zone
 */
export function moment(moment, zone, now = Date.now(), whole = false) {
  const date = day(moment, zone, now, !whole);
  const today = !whole && date === day(now, zone, now, true);
  const seconds = Math.abs(now - millis(moment)) < 120_000;
  return `${today ? '' : `${date} `}${clock(moment, zone, seconds)} ${letters(moment, zone)}`;
}

const UNITS = /** @type {const} */ ([
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1000],
  ['ms', 1],
]);

/** 3 min 12 s: at most two units, the second one only where it says something. @param {number} ms */
export function span(ms) {
  const value = Math.max(0, Math.round(ms));
  const at = UNITS.findIndex(([, size]) => value >= size);
  if (at < 0) return '0 ms';
  const [unit, size] = UNITS[at];
  const most = Math.floor(value / size);
  if (unit === 's' && most < 10) return `${Math.round(value / 100) / 10} s`;
  const next = UNITS[at + 1];
  const rest = next && most < 10 && unit !== 's' ? Math.floor((value % size) / next[1]) : 0;
  return `${most} ${unit}${rest ? ` ${rest} ${next[0]}` : ''}`;
}

/** 3 h ago, in 7 min. @param {string | number} moment */
export function away(moment, now = Date.now()) {
  const distance = now - millis(moment);
  const size = Math.abs(distance);
  if (size < 1000) return 'now';
  const [unit, length] = UNITS.find(([, each]) => size >= each) ?? UNITS[3];
  const text = `${Math.floor(size / length)} ${unit}`;
  return distance > 0 ? `${text} ago` : `in ${text}`;
}

const SIZES = {
  w: 604_800_000,
  d: 86_400_000,
  h: 3_600_000,
  m: 60_000,
  s: 1000,
  ms: 1,
};

/** The milliseconds of `1h30m`, as the API writes durations. @param {string | null | undefined} text */
export function duration(text) {
  let sum = 0;
  for (const [, value, unit] of (text ?? '').matchAll(/(\d+)(ms|[wdhms])/g)) {
    sum += Number(value) * SIZES[/** @type {keyof typeof SIZES} */ (unit)];
  }
  return sum;
}

/** The moment of a filter: RFC 3339, or `-12h` from now. @param {string | null} text @param {number} now */
export function filter(text, now) {
  if (!text) return null;
  return text.startsWith('-') ? now - duration(text) : Date.parse(text);
}
