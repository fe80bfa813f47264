// Adapts protobufjs to the SDK's conventions: messages are plain objects, 64-bit integers are numbers, and
// enum values are lower-case words without their prefix, as in the HTTP API.
import { isUtf8 } from 'node:buffer';
import protobuf from 'protobufjs/light.js';
import { FIELDS } from '../task-fields.js';

/** A message to send. Omitted fields have their default values. */
export type Draft<T> = T extends string | number | boolean | Uint8Array
  ? T
  : T extends (infer Item)[]
    ? Draft<Item>[]
    : { [Key in keyof T]?: Draft<T[Key]> | undefined };

/** A method of a gRPC service. */
export interface Method<Ask, Answer> {
  path: string;
  ask: Message<Ask>;
  answer: Message<Answer>;
}

const PLAIN = { longs: Number, enums: String, defaults: true };

/** Encodes and decodes the messages of one type. */
export class Message<T> {
  readonly #type: protobuf.Type;

  constructor(type: protobuf.Type) {
    this.#type = type;
  }

  encode(message: Draft<T>): Buffer {
    const bytes = this.#type.encode(checked(this.#type, message as Fields)).finish();
    return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes);
  }

  decode(bytes: Uint8Array): T {
    return this.#type.toObject(this.#type.decode(bytes), PLAIN) as T;
  }

  /** Throws if a string is cut off or is not UTF-8, for which a node would fail the whole request. */
  decodeStrictly(bytes: Uint8Array): T {
    const reader = protobuf.Reader.create(bytes);
    reader.string = () => {
      const text = Buffer.from(reader.bytes());
      if (isUtf8(text)) return text.toString();
      throw new RangeError('a string is not UTF-8');
    };
    return this.#type.toObject(this.#type.decode(reader), PLAIN) as T;
  }
}

type Fields = Record<string, unknown>;

/**
 * Copies a message for the encoder, which checks nothing: it would write `Infinity` as 0, 1.5 as 1, and half
 * of a surrogate pair as invalid UTF-8, for which the scheduler closes a worker's session.
 */
function checked(type: protobuf.Type, message: Fields): Fields {
  const copy: Fields = {};
  for (const name in message) {
    const value = message[name];
    if (value === undefined || value === null) continue;
    const field = type.fields[name];
    if (!field) continue;
    if (field.map) {
      const entries = Object.entries(value).map(([key, it]) => [key.toWellFormed(), single(field, it)]);
      copy[name] = Object.fromEntries(entries);
    } else if (field.repeated) {
      copy[name] = Array.from(value as unknown[], (it) => single(field, it));
    } else {
      copy[name] = single(field, value);
    }
  }
  return copy;
}

function single({ name, type, resolvedType }: protobuf.Field, value: unknown): unknown {
  if (resolvedType instanceof protobuf.Type) return checked(resolvedType, value as Fields);
  if (resolvedType) {
    const { values } = resolvedType;
    const number = values[String(value)] ?? values[String(value).replaceAll('-', '_')];
    if (typeof number === 'number') return number;
    const words = Object.keys(values).slice(1).join(', ');
    throw new RangeError(`invalid value ${value}; expected one of ${words}`);
  }
  if (type === 'string') {
    if (typeof value === 'string') return value.toWellFormed();
    throw new TypeError(`${optionOf(name)}: expected a string, got ${typeof value}`);
  }
  if (type === 'bytes') return value;
  if (typeof value === 'string') {
    const expected = type === 'bool' ? 'a boolean' : 'a number';
    throw new TypeError(`${optionOf(name)}: expected ${expected}, got the string ${JSON.stringify(value)}`);
  }
  if (type === 'bool') return value;
  if (!Number.isSafeInteger(value)) {
    throw new RangeError(`${optionOf(name)}: ${value} is not an integer below 2^53`);
  }
  const { min, max } = RANGES[type] ?? { min: -Infinity, max: Infinity };
  if ((value as number) >= min && (value as number) <= max) return value;
  throw new RangeError(
    `${optionOf(name)}: ${value} is ${(value as number) < min ? 'too small' : 'too large'}`,
  );
}

/** The encoder would wrap an integer that is outside the range of its type. */
const RANGES: Record<string, { min: number; max: number }> = {
  int32: { min: -(2 ** 31), max: 2 ** 31 - 1 },
  sint32: { min: -(2 ** 31), max: 2 ** 31 - 1 },
  uint32: { min: 0, max: 2 ** 32 - 1 },
  uint64: { min: 0, max: Infinity },
};

/** The name by which a program knows a field, such as `retries` for `maxRetries`. */
function optionOf(name: string): string {
  return Object.entries(FIELDS).find(([, { field }]) => field === name)?.[0] ?? name;
}
