// Finds the parts of a value that JSON changes or cannot write.
//
// A property that is `undefined` counts as missing, and -0 as 0. Symbol keys next to string keys and named
// properties of arrays are not looked for, because that would make encoding 40% slower.
import type { Path } from './paths.js';

/** A part of a value that does not arrive as it was sent. */
export interface Change {
  path: Path;
  sent: unknown;
  /** Completes a sentence about the part, such as "is a Date, but arrives as a string". */
  problem: string;
}

/** The search ends after this many changes, which is enough for a message. */
const CHANGES_MAX = 5;

/**
 * A fast check that JSON leaves a value as it is. If it returns false, `changesOf` decides. Call it only after
 * `JSON.stringify` has shown that the value has no cycle.
 */
export function isPlain(value: unknown): boolean {
  if (typeof value === 'string') return true;
  if (typeof value === 'number') return Number.isFinite(value);
  if (typeof value !== 'object') return typeof value === 'boolean';
  return value === null || (Array.isArray(value) ? isPlainArray(value) : isPlainObject(value as Container));
}

type Container = Record<string, unknown>;

function isPlainArray(value: unknown[]): boolean {
  if (value.constructor !== Array || 'toJSON' in value) return false;
  for (let at = 0; at < value.length; at++) {
    const part = value[at];
    if (typeof part !== 'string' && !isPlain(part)) return false;
  }
  return true;
}

function isPlainObject(value: Container): boolean {
  // Reading the constructor is much faster than `Object.getPrototypeOf`.
  if (value.constructor !== Object || typeof value['toJSON'] === 'function') return false;
  let isEmpty = true;
  for (const key in value) {
    const part = value[key];
    if (!Object.prototype.hasOwnProperty.call(value, key)) return false;
    if (typeof part !== 'string' && part !== undefined && !isPlain(part)) return false;
    isEmpty = false;
  }
  return !isEmpty || kindOf(value) === 'a plain object';
}

/** The outermost parts that JSON changes, in a value that it can write. */
export function changesOf(value: unknown): Change[] {
  const changes: Change[] = [];
  traverse(value, (sent, written, path, isProperty) => {
    if (changes.length === CHANGES_MAX) return false;
    if (sent === undefined && (isProperty || path.length === 0)) return false;
    if (sent === written && JSON_KINDS.has(kindOf(sent))) return true;
    const isElement = !isProperty && path.length > 0;
    changes.push(change([...path], sent, arrivalOf(written) ?? (isElement ? 'null' : 'undefined')));
    return false;
  });
  return changes;
}

/** The part for which `JSON.stringify` has thrown `error`. */
export function obstacleOf(value: unknown, error: unknown): Change {
  let obstacle: Change | undefined;
  try {
    traverse(value, (_, sent, path, __, parents) => {
      const isCircular = parents.includes(sent);
      if (!obstacle && (isCircular || typeof sent === 'bigint' || sent instanceof BigInt)) {
        const kind = isCircular ? 'a circular reference' : 'a BigInt';
        obstacle = { path: [...path], sent, problem: `is ${kind}, which JSON cannot hold` };
      }
      return !obstacle;
    });
  } catch {
    // A getter or `toJSON` has thrown again, or the value is nested too deeply.
  }
  return obstacle ?? { path: [], sent: undefined, problem: `cannot be written as JSON: ${String(error)}` };
}

/**
 * The differences between two outputs of a schema: `expected` for the `input` itself, and `actual` for its JSON
 * form. It compares types, because a default such as the current time differs from call to call. Values are
 * compared only where the schema has converted an object of the input to a primitive.
 */
export function differencesOf(input: unknown, expected: unknown, actual: unknown): Change[] {
  const changes: Change[] = [];
  const seen = new Set<unknown>();
  const compare = (sent: unknown, wanted: unknown, got: unknown, path: Path): void => {
    if (wanted === got || changes.length === CHANGES_MAX) return;
    if (kindOf(wanted) !== kindOf(got)) {
      changes.push(change(path, wanted, kindOf(got)));
    } else if (isObject(wanted) && isObject(got)) {
      // A fallback such as Zod's `catch` hides that the schema rejects a Date's string.
      const isOtherDate =
        [sent, wanted].every((it) => kindOf(it) === 'an instance of Date') &&
        JSON.stringify(wanted) !== JSON.stringify(got);
      if (isOtherDate || (wanted['size'] !== got['size'] && !Object.hasOwn(wanted, 'size'))) {
        changes.push(change(path, sent, 'a different value'));
      }
      if (seen.has(wanted) || ArrayBuffer.isView(wanted)) return;
      seen.add(wanted);
      for (const key of Array.isArray(wanted) ? wanted.keys() : Object.keys(wanted)) {
        compare(isObject(sent) ? sent[key] : undefined, wanted[key], got[key], [...path, key]);
      }
    } else if (isObject(sent)) {
      changes.push(change(path, sent, 'a different value'));
    }
  };
  compare(input, expected, actual, []);
  return changes;
}

const JSON_KINDS = new Set(['null', 'a boolean', 'a number', 'a string', 'an array', 'a plain object']);

/** Names the type of a value. It goes by names, because a test runner such as Jest has its own `Object`. */
function kindOf(value: unknown): string {
  if (value === null || value === undefined) return String(value);
  if (typeof value === 'number' && !Number.isFinite(value)) return String(value);
  if (!isObject(value)) return `a ${typeof value}`;
  const prototype: object | null = Object.getPrototypeOf(value);
  const name =
    (prototype && Object.hasOwn(prototype, 'constructor') && prototype.constructor?.name) ||
    'a custom prototype';
  if (name === 'Array' && Array.isArray(value)) return 'an array';
  if (name !== 'Object' && !isDataOnly(value)) return `an instance of ${name}`;
  const hasOnlySymbols = Object.keys(value).length === 0 && Reflect.ownKeys({ ...value }).length > 0;
  return hasOnlySymbols ? 'an object with symbol keys' : 'a plain object';
}

/** Whether JSON keeps all that an object offers, as for a DTO without methods or an object without a prototype. */
function isDataOnly(value: object): boolean {
  for (let at = Object.getPrototypeOf(value); at; at = Object.getPrototypeOf(at)) {
    if (Object.hasOwn(at, 'isPrototypeOf')) break;
    if (Reflect.ownKeys(at).some((key) => key !== 'constructor')) return false;
  }
  return Reflect.ownKeys(value).length === Object.keys(value).length;
}

/** The type that a reader gets for what `toJSON` has returned, or `undefined` if JSON leaves it out. */
function arrivalOf(written: unknown): string | undefined {
  const text: string | undefined = JSON.stringify(written);
  return text && kindOf(JSON.parse(text));
}

function change(path: Path, sent: unknown, arrives: string): Change {
  const kind = kindOf(sent);
  return {
    path,
    sent,
    problem: `is ${kind}, but arrives as ${kind === arrives ? 'a different one' : arrives}`,
  };
}

function isObject(value: unknown): value is Container {
  return typeof value === 'object' && value !== null;
}

/** Gets a part before and after `toJSON`, and returns whether to visit the parts inside it. */
type Visitor = (
  sent: unknown,
  written: unknown,
  path: Path,
  isProperty: boolean,
  parents: unknown[],
) => boolean;

/** Visits the parts of a value exactly as `JSON.stringify` does. */
function traverse(value: unknown, visit: Visitor): void {
  const parents: unknown[] = [];
  const path: PropertyKey[] = [];
  JSON.stringify(value, function (this: Container, key: string, written: unknown) {
    parents.length = parents.lastIndexOf(this) + 1;
    const isProperty = parents.length > 0 && !Array.isArray(this);
    if (parents.length > 0) path.splice(parents.length - 1, Infinity, isProperty ? key : Number(key));
    // A getter may return a new object each time, so its second result is used only if it has `toJSON`.
    const own = this[key] as Container | undefined;
    const sent = typeof own?.['toJSON'] === 'function' ? own : written;
    if (!visit(sent, written, path, isProperty, parents)) return undefined;
    if (isObject(written)) parents.push(written);
    return written;
  });
}
