// Checks the options of a call, for programs whose types nobody has checked. No option is dropped silently.
import { inspect } from 'node:util';
import type { Policies } from './task-fields.js';

/** The name of each option of a type. The compiler checks that none is missing. */
export type Known<Options> = Record<Options extends unknown ? keyof Options : never, Shape>;

/** `true` for any value, or an example of the array or object that the option takes. */
type Shape = true | `[${string}]` | `{${string}}`;

/** The calls for a task that start no work, so that they ignore nothing if they get the options of its submit. */
const LATER_CALLS =
  /^(result|resultText|lastResult|wait|get|progress|runs|executions|steps|output|logs|cancel|pause|resume|delete)$/;
/** The options that a submit has applied. */
const submitted = new WeakSet<object>();
/** The options whose entries a call adds to the declared ones. */
const MERGED = ['require', 'prefer', 'tags'] as const;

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
      if (submitted.has(options) && LATER_CALLS.test(call)) continue;
      throw new TypeError(
        `${call}: unknown option ${name}; expected one of ${Object.keys(known).join(', ')}`,
      );
    }
    const shape = known[name]!;
    if (shape === true || value === null) continue;
    const isList = shape.startsWith('[');
    if (isList ? typeof value !== 'object' || !(Symbol.iterator in value) : !isRecord(value)) {
      throw new TypeError(`${call}: ${name} must be an ${isList ? 'array' : 'object'} such as ${shape}`);
    }
  }
}

/** The options of `base`, overridden by those that `given` sets. `require`, `prefer` and `tags` are merged. */
export function overlay<Options extends object>(
  base: Policies | undefined,
  given: Options | undefined,
): Options {
  const options: Policies = { ...defined(base), ...defined(given) };
  for (const name of MERGED) {
    const [under, over] = [base?.[name], options[name]];
    if (under === over || !isRecord(under) || !isRecord(over)) continue;
    // `undefined` removes a tag, but must not let a task run on other workers.
    options[name] = { ...under, ...(name === 'tags' ? over : defined(over)) };
  }
  return options as Options;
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
