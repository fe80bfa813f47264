// Checks the options of a call, for programs whose types nobody has checked. No option is dropped silently.
import { inspect } from 'node:util';
import { POLICIES, TRACE_CONTEXT } from './task-fields.js';
import { warnOnce } from './warn.js';

/** The name of each option of a type. The compiler checks that none is missing. */
export type Known<Options> = Record<Options extends unknown ? keyof Options : never, Shape>;

/** `true` for any value, or an example of the array or object that the option takes. */
type Shape = true | `[${string}]` | `{${string}}`;

/** The options of a submit or a wait, which programs pass on to the later calls for that task. */
const SHARED = { id: true, at: true, in: true, follow: true, signal: true, ...POLICIES, ...TRACE_CONTEXT };
/** Calls that neither change nor select tasks, so that an ignored option does no harm. */
const READS = /^(result|resultText|lastResult|wait|get|progress|runs|executions|steps|output|logs|tracing)$/;
/** Calls that change one task. */
const CHANGES = /^(cancel|trigger|retry|pause|resume|delete)$/;
/** The options that a submit has applied. A later read with the same object ignores nothing. */
const submitted = new WeakSet<object>();

/**
 * Throws if `options` has an option that `call` does not take, or one of the wrong shape. An option that is
 * `undefined` counts as not given. The names in `alsoAccepted` are not advertised in the error.
 */
export function checkOptions(
  call: string,
  options: unknown,
  known: Record<string, Shape>,
  alsoAccepted: readonly string[] = [],
): void {
  if (options === undefined || options === null) return;
  // A handler's context and a Request can serve as options, because they have a signal.
  if (known['signal'] && options.constructor !== Object && Object(options).signal) return;
  if (!isRecord(options))
    throw new TypeError(`${call}: the options must be an object, got ${brief(options)}`);
  for (const name of Object.keys(options)) {
    const value = options[name];
    if (call === 'submit') submitted.add(options);
    if (value === undefined || alsoAccepted.includes(name)) continue;
    if (!Object.hasOwn(known, name)) {
      const message = `${call}: unknown option ${name}; expected one of ${Object.keys(known).join(', ')}`;
      if (!isShared(call, name, options, known)) throw new TypeError(message);
      if (!(READS.test(call) && submitted.has(options))) warnIgnored(message);
      continue;
    }
    const shape = known[name]!;
    if (shape === true || value === null) continue;
    const isList = shape.startsWith('[');
    if (isList ? typeof value !== 'object' || !(Symbol.iterator in value) : !isRecord(value)) {
      throw new TypeError(`${call}: ${name} must be an ${isList ? 'array' : 'object'} such as ${shape}`);
    }
  }
}

/** Whether the unknown option `name` belongs to an object that also serves other calls. */
function isShared(call: string, name: string, options: object, known: object): boolean {
  if (call === 'Client' || call === 'Worker' || (name === 'timeout' && 'signal' in known)) return true;
  const names = Object.keys(options);
  if (call === 'run' || call === 'attempt') return name in SHARED;
  if (READS.test(call)) return names.some((it) => it === 'run' || it in known || it in SHARED);
  return name in SHARED && (CHANGES.test(call) || (call === 'list' && names.some((it) => it in known)));
}

/** Warns once about a harmless option that has no effect. */
export function warnIgnored(message: string): void {
  warnOnce('DTASK_OPTION_IGNORED', message, message);
}

/** A copy without the properties that are `undefined`, so that they do not override a default. */
export function defined<Options extends object>(options: Options | undefined): Options {
  return Object.fromEntries(Object.entries(options ?? {}).filter((it) => it[1] !== undefined)) as Options;
}

/** Whether a value keeps its content in properties, unlike an array, a Map, a Date or an AbortSignal. */
function isRecord(value: unknown): value is Record<string, unknown> {
  return /^\[object (Object|Module)]$/.test(Object.prototype.toString.call(value));
}

/** Describes a value without its text, which may be an access token or a URL with a password. */
function brief(value: unknown): string {
  return typeof value === 'string' ? 'a string' : inspect(value, { depth: -1 });
}

/** The protocol's name of a field, such as `key_rate` for `keyRate`. */
export function snakeCase(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}
