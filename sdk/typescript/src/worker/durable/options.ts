// Reads the options of `step` and `loop`. A refusal would fail and compensate the run, so an option that cannot
// be used gets a warning.
import { inspect } from 'node:util';
import { millis, type Duration } from '../../times.js';
import { tryTo } from '../thrown.js';
import type { Named } from './reader.js';
import type { Warn } from './warnings.js';

/** Durations are in milliseconds. */
export interface Options {
  retries?: number;
  retryDelay?: number;
  timeout?: number;
  input?: unknown;
  anyInput?: boolean;
}

/** `parse` returns `undefined` for a value that is not as `expected`. */
type Parsers = Record<string, { expected: string; parse(value: unknown): unknown }>;

const duration = (min: number) => ({
  expected: `a duration of at least ${min} ms, such as "30s"`,
  parse(value: unknown) {
    const ms = tryTo(() => millis(value as Duration)) ?? NaN;
    return ms >= min ? ms : undefined;
  },
});
const LOOP: Parsers = {
  anyInput: { expected: 'true or false', parse: (it) => (typeof it === 'boolean' ? it : undefined) },
};
const STEP: Parsers = {
  retries: {
    expected: 'an integer of at least 0',
    parse: (it) => (typeof it === 'number' && it >= 0 && it === Math.floor(it) ? it : undefined),
  },
  retryDelay: duration(0),
  timeout: duration(1),
  input: { expected: 'any value', parse: (it) => it },
  ...LOOP,
};

export function optionsOf({ kind, own }: Named, given: unknown, warn: Warn): Options {
  if (given === undefined || given === null) return {};
  const ignore = (what: string, advice: string) =>
    warn(`${what} ${kind} ${own}`, `the ${kind} \`${own}\` ignores ${what}; ${advice}`);
  const parsers = kind === 'step' ? STEP : LOOP;
  const known = () => Object.keys(parsers).join(', ');
  if (typeof given !== 'object' || Array.isArray(given)) {
    ignore('its last argument', `expected an object with the options ${known()}`);
    return {};
  }
  const options: Options & Record<string, unknown> = {};
  for (const [name, value] of Object.entries(given)) {
    if (value === undefined) continue;
    const parser = Object.hasOwn(parsers, name) ? parsers[name] : undefined;
    const parsed = parser?.parse(value);
    if (parsed !== undefined) options[name] = parsed;
    else if (parser) ignore(`the option ${name}`, `expected ${parser.expected}, got ${inspect(value)}`);
    else ignore(`the unknown option ${name}`, `expected one of ${known()}`);
  }
  if (options.retryDelay !== undefined && options.retries === undefined)
    ignore('the option retryDelay', 'pass retries with it');
  return options;
}
