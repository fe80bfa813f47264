// Writes and reads inputs, results and saved data. A value arrives as it was sent, or it is refused, unless
// `exactValues` is off. The bytes are always those of `JSON.stringify`.
import { constants } from 'node:buffer';
import { types } from 'node:util';
import { checkLoaded } from './blobs/references.js';
import { changesOf, isPlain, obstacleOf, type Change } from './changes.js';
import { brand } from './classes.js';
import { largeIntegers, type LargeInteger } from './integers.js';
import { checkOptions, type Known } from './options.js';
import { pathText, withPart } from './paths.js';

/** Settings for every client, worker and test of this process. */
export interface Configuration {
  /**
   * Whether a value that JSON would change is refused, and an integer that a number would round is read as a
   * `bigint`. With `false`, values are plain JSON and nothing is checked. Default: true.
   */
  exactValues?: boolean | undefined;
}

/** Names a value in an error. */
export interface Place {
  /** The task type, or empty if the caller knows only an id. */
  type: string;
  /** The start of each path, such as `input` or `result`. */
  name: string;
  /** The position of an input in its batch. */
  index?: number;
  /** The step that an input belongs to. */
  step?: string;
}

/** A value that JSON cannot write, or would change. */
export class ValueRefused extends TypeError {
  override readonly name = 'ValueRefused';
  /** The first part that is wrong, such as `input.lines[1].due`. */
  readonly path: string;
  readonly #value: unknown;

  constructor(message: string, path: string, value: unknown, options?: ErrorOptions) {
    super(message, options);
    this.path = path;
    this.#value = value;
  }

  /** The whole value. It is a getter so that logging the error omits it. */
  get value(): unknown {
    return this.#value;
  }
}

brand({ ValueRefused });

const CONFIGURATION: Known<Configuration> = { exactValues: true };

let isExact = true;

/** Changes settings of this process. Call it in the module that defines your tasks. */
export function configure(configuration: Configuration): void {
  checkOptions('configure', configuration, CONFIGURATION);
  const { exactValues = isExact } = configuration;
  if (typeof exactValues !== 'boolean') {
    throw new TypeError(`configure: exactValues must be true or false, got ${typeof exactValues}`);
  }
  isExact = exactValues;
}

export function hasExactValues(): boolean {
  return isExact;
}

/** Writes a value, or throws `ValueRefused`. */
export function encode(value: unknown, place: Place): Buffer {
  const bytes = serialize(value, place);
  if (mayChange(value)) refuseChanges(changesOf(value), value, place);
  return bytes;
}

/** Writes a value as JSON, or `undefined` as no bytes. It leaves changes for the caller to refuse. */
export function serialize(value: unknown, place: Place): Buffer {
  try {
    const text: string | undefined = JSON.stringify(value);
    const bytes = text === undefined ? Buffer.alloc(0) : Buffer.from(text);
    // A store would take more, but Node.js could not read it again.
    if (bytes.length <= constants.MAX_STRING_LENGTH) return bytes;
    throw new RangeError(`it has more than ${constants.MAX_STRING_LENGTH} bytes`);
  } catch (cause) {
    throw invalid([obstacleOf(value, cause)], value, place, { cause });
  }
}

/** Whether a value that has been serialized needs a search for changes. */
export function mayChange(value: unknown): boolean {
  return isExact && value !== undefined && !isPlain(value);
}

export function refuseChanges(changes: Change[], value: unknown, place: Place): void {
  if (changes.length > 0) throw invalid(changes, value, place);
}

/** Reads a value. Throws if the bytes are not JSON. */
export function decode(bytes: Uint8Array): unknown {
  return parse(bytes).value;
}

/** A value that was read, and the large integers that it holds as numbers. */
export interface Parsed {
  value: unknown;
  integers: LargeInteger[];
}

/** Reads JSON, or no bytes as `undefined`. */
export function parse(bytes: Uint8Array): Parsed {
  if (bytes.length === 0) return { value: undefined, integers: [] };
  checkLoaded(bytes);
  const text = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString();
  let value: unknown = JSON.parse(text);
  const integers = largeIntegers(text, value);
  if (!isExact || integers.length === 0) return { value, integers };
  for (const { path, digits, isRounded } of integers) {
    if (isRounded) value = withPart(value, path, BigInt(digits));
  }
  return { value, integers: integers.filter((it) => !it.isRounded) };
}

function ownerOf({ type, step }: Place): string {
  return type && `task ${type}${step === undefined ? '' : ` in step ${step}`}: `;
}

function invalid(changes: Change[], value: unknown, place: Place, options?: ErrorOptions): ValueRefused {
  const root = place.index === undefined ? place.name : `inputs[${place.index}]`;
  const problems = changes.map(({ path, problem }) => `${pathText(root, path)} ${problem}`);
  const fixes = new Set(changes.map(({ sent }) => fixFor(sent, place)));
  const message = `${ownerOf(place)}${problems.join('; ')} (${[...fixes].join('; ')})`;
  return new ValueRefused(message, pathText(root, changes[0]!.path), value, options);
}

function fixFor(sent: unknown, { name }: Place): string {
  if (types.isDate(sent)) {
    const schema = name === 'input' ? ', or submit a task whose schema has z.date() for it' : '';
    return `convert a Date with toISOString()${schema}`;
  }
  if (types.isSet(sent)) return 'convert a Set with [...set]';
  if (types.isMap(sent)) return 'convert a Map with Object.fromEntries(map)';
  if (ArrayBuffer.isView(sent) || types.isAnyArrayBuffer(sent)) return 'convert binary data to base64';
  if (types.isPromise(sent)) return 'await the promise';
  if (types.isNativeError(sent)) return "use an error's message";
  if (typeof sent === 'bigint') return 'convert a BigInt with String()';
  return 'use only plain objects, arrays, strings, finite numbers, booleans and null';
}
