// Protobuf's encoding, as far as DTask's messages need it: schema.ts has a table for each of them.
import { Reader } from './reader.js';
import { Writer } from './writer.js';

/** What is sent: whatever is left out has its default. */
export type Draft<T> = T extends string | number | boolean | Uint8Array
  ? T
  : T extends (infer Item)[]
    ? Draft<Item>[]
    : { [Key in keyof T]?: Draft<T[Key]> | undefined };

/** A call of a service. */
export interface Method<Ask, Answer> {
  path: string;
  ask: Message<Ask>;
  answer: Message<Answer>;
}

type Scalar = 'int32' | 'int64' | 'uint32' | 'uint64' | 'sint32' | 'fixed64' | 'bool' | 'string' | 'bytes';
/** A scalar, the words of an enum by their numbers, or a message. */
type Kind = Scalar | readonly string[] | (() => Message<any>);
type Field = [number: number, name: string, kind: Kind, shape: 'one' | 'optional' | 'many' | 'map'];

const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;

/** How messages of one type are written and read. */
export class Message<T> {
  readonly #blank: () => T;
  readonly #fields: Field[];
  readonly #byNumber: Field[] = [];

  constructor(blank: () => T, fields: Field[]) {
    this.#blank = blank;
    this.#fields = fields;
    for (const field of fields) this.#byNumber[field[0]] = field;
  }

  encode(message: Draft<T>): Buffer {
    const writer = new Writer();
    this.write(message, writer);
    return writer.finish();
  }

  decode(bytes: Uint8Array): T {
    const reader = new Reader(bytes);
    return this.read(reader, bytes.length);
  }

  private write(message: any, writer: Writer): void {
    for (const [number, name, kind, shape] of this.#fields) {
      const value = message[name];
      if (value === undefined || value === null) continue;
      if (shape === 'many') {
        if (isPacked(kind)) packed(writer, number, kind, value);
        else for (const item of value) one(writer, number, kind, item);
      } else if (shape === 'map') {
        for (const [key, item] of Object.entries(value)) {
          writer.tag(number, LENGTH);
          writer.nested(() => {
            one(writer, 1, 'string', key);
            one(writer, 2, kind, item);
          });
        }
      } else if (shape === 'optional' || !isDefault(value)) {
        one(writer, number, kind, value);
      }
    }

    function packed(writer: Writer, number: number, kind: Kind, values: number[]): void {
      if (values.length === 0) return;
      writer.tag(number, LENGTH);
      writer.nested(() => values.forEach((value) => scalar(writer, kind, value)));
    }

    function one(writer: Writer, number: number, kind: Kind, value: any): void {
      if (typeof kind === 'function') {
        writer.tag(number, LENGTH);
        writer.nested(() => kind().write(value, writer));
      } else {
        writer.tag(number, wireType(kind));
        scalar(writer, kind, value);
      }
    }
  }

  private read(reader: Reader, end: number): T {
    const message: any = this.#blank();
    while (reader.at < end) {
      const tag = reader.varint();
      const field = this.#byNumber[tag >>> 3];
      if (!field) {
        reader.skip(tag & 7);
        continue;
      }
      const [, name, kind, shape] = field;
      if (shape === 'many') {
        if (isPacked(kind) && (tag & 7) === LENGTH) {
          const last = reader.end();
          while (reader.at < last) message[name].push(value(reader, kind));
        } else {
          message[name].push(value(reader, kind));
        }
      } else if (shape === 'map') {
        const [key, item] = entry(reader, kind);
        message[name][key] = item;
      } else {
        message[name] = value(reader, kind);
      }
    }
    return message;

    function value(reader: Reader, kind: Kind): any {
      if (typeof kind !== 'function') return read(reader, kind);
      const last = reader.end();
      return kind().read(reader, last);
    }

    function entry(reader: Reader, kind: Kind): [string, unknown] {
      const last = reader.end();
      let [key, item]: [string, unknown] = ['', ''];
      while (reader.at < last) {
        const tag = reader.varint();
        if (tag >>> 3 === 1) key = reader.string();
        else item = value(reader, kind);
      }
      return [key, item];
    }
  }
}

function isPacked(kind: Kind): boolean {
  return typeof kind !== 'function' && kind !== 'string' && kind !== 'bytes';
}

function isDefault(value: any): boolean {
  return value === 0 || value === '' || value === false || value === 'unspecified' || value.length === 0;
}

function wireType(kind: Kind): number {
  if (kind === 'string' || kind === 'bytes') return LENGTH;
  return kind === 'fixed64' ? FIXED64 : VARINT;
}

function scalar(writer: Writer, kind: Kind, value: any): void {
  switch (kind) {
    case 'string':
      return writer.string(value);
    case 'bytes':
      return writer.bytes(value);
    case 'bool':
      return writer.varint(value ? 1 : 0);
    case 'fixed64':
      return writer.fixed64(value);
    case 'sint32':
      return writer.varint(((value << 1) ^ (value >> 31)) >>> 0);
    case 'int32':
    case 'int64':
    case 'uint32':
    case 'uint64':
      return writer.varint(value);
    default: {
      const number = (kind as readonly string[]).indexOf(String(value).replaceAll('-', '_'));
      if (number < 0)
        throw new RangeError(
          `invalid value ${value}; expected one of ${(kind as readonly string[]).slice(1).join(', ')}`,
        );
      return writer.varint(number);
    }
  }
}

function read(reader: Reader, kind: Kind): unknown {
  switch (kind) {
    case 'string':
      return reader.string();
    case 'bytes':
      return reader.bytes();
    case 'bool':
      return reader.varint() !== 0;
    case 'fixed64':
      return reader.fixed64();
    case 'sint32': {
      const value = reader.varint();
      return (value >>> 1) ^ -(value & 1);
    }
    case 'int32':
    case 'int64':
    case 'uint32':
    case 'uint64':
      return reader.varint();
    default:
      // A word that this version does not know.
      return (kind as readonly string[])[reader.varint()] ?? 'unspecified';
  }
}
