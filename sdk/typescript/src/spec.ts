// Checks the options of a task, and converts them to the protocol's TaskSpec.
import { hookFields } from './hooks.js';
import { checkOptions, defined, type Known } from './options.js';
import { BACKOFF, CRON, FIELDS, INTERVAL, POLICIES } from './task-fields.js';
import type { Cron, Interval, Policies } from './task-fields.js';
import { micros, millis, type Duration, type Moment } from './times.js';
import { wallClock } from './timers.js';
import type { Draft } from './wire/message.js';
import type { TaskSpec } from './wire/schema.js';

/** When a task runs: once, or on a schedule. */
export type When = { at: Moment } | { in: Duration } | Interval | Cron;

/** The options of each kind of `When`, by the option that selects it. */
const KINDS = { at: { at: true }, in: { in: true }, every: INTERVAL, cron: CRON } as const;
const WHEN: Known<When> = { ...KINDS.at, ...KINDS.in, ...KINDS.every, ...KINDS.cron };

/** The values, as JSON, that ask for the fire times that a task has without the option. */
const NEUTRAL: Record<string, string> = {
  timezone: '"UTC"',
  except: '[]',
  calendars: '[]',
  from: '"start"',
  maxRuns: '1',
};

/** Converts the values of a kind. The encoder checks those of the other kinds. */
const CONVERT: Record<string, (value: any) => unknown> = {
  duration: millis,
  retention: (value) => (value === 'forever' ? -1 : millis(value)),
  time: micros,
  // An iterator can be read only once.
  texts: (items) => items && Array.from(items),
  map: defined,
};

/** Returns the options that are given, or throws unless they describe exactly one kind of `When`. */
export function checkWhen(call: string, when: unknown): When {
  const misplaced = Object.entries(when ?? {}).find(([name, it]) => name in POLICIES && it !== undefined);
  if (misplaced) {
    throw new TypeError(
      `${call}: unknown option ${misplaced[0]} among the times; pass it in the last argument`,
    );
  }
  checkOptions(call, when, WHEN);
  // A configuration file has `null` for an option that is not set.
  const given = Object.entries(when ?? {}).filter(([, value]) => value !== undefined && value !== null);
  const names = given.map(([name]) => name);
  const [kind, second] = names.filter((name) => Object.hasOwn(KINDS, name)) as (keyof typeof KINDS)[];
  if (!kind) throw new TypeError(`${call}: no time is given; pass one of at, in, every or cron`);
  if (second) throw new TypeError(`${call}: ${kind} and ${second} contradict each other; pass only one`);
  for (const [unused, value] of given) {
    if (unused in KINDS || unused in KINDS[kind] || NEUTRAL[unused] === JSON.stringify(value)) continue;
    const kinds = Object.entries(KINDS).flatMap(([name, options]) => (unused in options ? [name] : []));
    throw new TypeError(
      `${call}: ${unused} has no effect with ${kind}; remove it, or use ${kinds.join(' or ')}`,
    );
  }
  return Object.fromEntries(given.filter(([name]) => name in KINDS[kind])) as When;
}

/**
 * Refuses an empty option, which the cluster would take for an absent one. A child is not checked,
 * because old runs must still replay.
 */
export function refuseEmpty(type: string, options: { id?: unknown; queue?: unknown; key?: unknown }): void {
  for (const option of ['id', 'queue', 'key'] as const) {
    if (options[option] === '')
      throw new TypeError(`task ${type}: ${option} is empty; pass a value, or leave it out`);
  }
}

/** The protocol's form of a task. `when` is a result of `checkWhen`. */
export function specOf(type: string, payload: Buffer, policies: Policies, when?: When): Draft<TaskSpec> {
  checkOptions(`task ${type}`, policies, POLICIES);
  checkOptions(`backoff of task ${type}`, policies.backoff, BACKOFF);
  if (policies.unique === '')
    throw new TypeError(`task ${type}: unique is empty; pass a key, or leave it out`);
  // The encoder would replace it, and different keys would become equal.
  if (policies.unique?.isWellFormed?.() === false)
    throw new TypeError(`task ${type}: unique has half of a surrogate pair; pass well-formed text`);
  if (policies.unique && /^buffer[-_]latest$/.test(policies.overlap ?? '')) {
    const effect = 'unique keeps the first input, but overlap buffer_latest asks for the last';
    throw new TypeError(`task ${type}: ${effect}; pass only one of them`);
  }
  const spec: Draft<TaskSpec> = { type, payload };
  setFields(spec, policies, POLICIES);
  if (spec.onFinish !== undefined || spec.onFailure !== undefined)
    Object.assign(spec, hookFields(`task ${type}`, policies));
  setFields(spec, policies.backoff, BACKOFF, 'backoff.');
  if (when && 'in' in when) spec.at = (wallClock() + millis(when.in)) * 1_000;
  else setFields(spec, when, WHEN);
  return spec;
}

/** Sets the field of each option that is given. The options have been checked. */
function setFields(spec: Record<string, unknown>, options: any, known: object, prefix = ''): void {
  if (!options) return;
  // Reading by name also finds the getters of a class.
  for (const option in known) {
    const value = options[option];
    if (value === undefined) continue;
    const { field, kind } = FIELDS[(prefix + option) as keyof typeof FIELDS] ?? {};
    if (field) spec[field] = CONVERT[kind]?.(value) ?? value;
  }
}
