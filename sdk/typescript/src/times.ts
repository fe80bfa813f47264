// Durations and moments, as people write them and as the wire has them.

/** Milliseconds, or numbers with units, larger units first: "1h30m", "250ms", "7d". */
export type Duration = number | string;
/** A Date, or RFC 3339 with an offset: "2026-03-01T09:00:00+01:00". */
export type Moment = Date | string;

const UNITS = { w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
const DURATION = /^(?:(\d+)w)?(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m(?!s))?(?:(\d+)s)?(?:(\d+)ms)?$/;
const MOMENT = /^\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)$/i;

/** In milliseconds. */
export function millis(duration: Duration): number {
  if (typeof duration === 'number') return Math.round(duration);
  const [whole, ...numbers] = DURATION.exec(duration) ?? [];
  if (!whole)
    throw new TypeError(
      `invalid duration ${JSON.stringify(duration)}; use a value such as 1h30m, 250ms or 7d`,
    );
  return Object.values(UNITS).reduce((sum, unit, at) => sum + unit * Number(numbers[at] ?? 0), 0);
}

/** In microseconds since 1970. */
export function micros(moment: Moment): number {
  const isText = typeof moment === 'string';
  const at =
    isText && !(MOMENT.test(moment) && isDay(moment.slice(0, 10))) ? NaN : new Date(moment).getTime();
  if (Number.isNaN(at))
    throw new TypeError(`invalid time ${String(moment)}; use a value such as 2026-03-01T09:00:00+01:00`);
  return at * 1_000;
}

/** Whether a date exists. `Date` would turn February 30 into a day in March. */
function isDay(day: string): boolean {
  return new Date(day).toJSON()?.startsWith(day) ?? false;
}

/** The Date of so many microseconds since 1970. */
export function date(at: number): Date {
  return new Date(at / 1_000);
}

/** Converts what is given. */
export function optional<From, To>(convert: (value: From) => To, value: From | undefined): To | undefined {
  return value === undefined ? undefined : convert(value);
}
