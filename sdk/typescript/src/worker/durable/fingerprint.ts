// Identifies the input of a call, so that a replay can tell two calls with one name apart. A fingerprint is a
// hash of a task's type in 16 bits, followed by one of the input in 32. An unknown part is 0.
import { createHash, type Hash } from 'node:crypto';
import { types } from 'node:util';

const TYPE_UNIT = 2 ** 32;

/** The fingerprint of the bytes that `encode` returns, or 0 if it returns none or throws. */
export function ofEncoded(encode: () => Uint8Array | string | undefined): number {
  try {
    const bytes = encode();
    return bytes === undefined ? 0 : leading(createHash('sha256').update(bytes), 4);
  } catch {
    return 0;
  }
}

export function ofTask(type: string, payload: () => Uint8Array | undefined): number {
  return leading(createHash('sha256').update(type), 2) * TYPE_UNIT + ofEncoded(payload);
}

/**
 * Ignores the order of an object's keys, and also covers the values that JSON would empty or refuse. It is 0 if an
 * object shows none of its state, as with private fields, because all such inputs would seem to be equal.
 */
export function ofStepInput(input: unknown): number {
  return input === undefined ? 0 : ofEncoded(() => JSON.stringify(input, canonical));
}

function canonical(_: string, value: unknown): unknown {
  if (typeof value === 'bigint' || types.isRegExp(value)) return String(value);
  if (types.isSet(value) || types.isMap(value)) return [...value];
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return value;
  const fields = Object.entries(value);
  if (fields.length === 0 && (value.constructor ?? Object).name !== 'Object')
    throw new TypeError('the object has no visible fields');
  return Object.fromEntries(fields.sort(([a], [b]) => (a < b ? -1 : 1)));
}

/** Hashes the items of a map twice: for its fingerprint, and for its value, which is all that a journal of 0.3.0 has. */
export class MapHash {
  readonly #fingerprint = createHash('sha256');
  readonly #value = createHash('sha256');
  readonly #type: string;
  /** The type after its length, and room for the length of a payload. */
  readonly #header: Buffer;
  #count = 0;

  constructor(type: string) {
    this.#type = type;
    this.#header = Buffer.alloc(Buffer.byteLength(type) + 8);
    this.#header.writeUInt32BE(this.#header.write(type, 4));
  }

  add(payload: Uint8Array): void {
    this.#count++;
    this.#header.writeUInt32BE(payload.length, this.#header.length - 4);
    this.#fingerprint.update(this.#header).update(payload);
    this.#value.update(`${this.#type.length}:${this.#type}${payload.length}:`).update(payload);
  }

  finish(): { fingerprint: number; value: Buffer } {
    const value = Buffer.from(`${this.#count}:${this.#value.digest('hex').slice(0, 32)}`);
    return { fingerprint: leading(this.#fingerprint, 4), value };
  }
}

/** How a call differs from its entry. */
export function difference(call: number, recorded: number): 'type' | 'input' | undefined {
  if (call % TYPE_UNIT === 0) return undefined;
  const [type, input] = [Math.floor(recorded / TYPE_UNIT), recorded % TYPE_UNIT];
  if (type !== 0 && type !== Math.floor(call / TYPE_UNIT)) return 'type';
  return input !== 0 && input !== call % TYPE_UNIT ? 'input' : undefined;
}

function leading(hash: Hash, bytes: number): number {
  return hash.digest().readUIntBE(0, bytes) || 1;
}
