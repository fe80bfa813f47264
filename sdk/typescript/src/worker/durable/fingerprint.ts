// Identifies the input of a call, so that a replay can tell two calls with one name apart. A fingerprint is a
// hash of a task's type in 16 bits, followed by one of the input in 32. An unknown part is 0.
import { createHash, hash, type Hash } from 'node:crypto';
import { types } from 'node:util';
import { tryTo } from '../../try-to.js';

const TYPE_UNIT = 2 ** 32;
/** A step or a loop has this in place of a type. Release 0.4.0 stored 0 there. */
const BODY_TYPE = 0xffff;

/** The fingerprint of the bytes that `encode` returns, or 0 if it returns none or throws. */
export function ofEncoded(encode: () => Uint8Array | string | undefined): number {
  const bytes = tryTo(encode);
  return bytes === undefined ? 0 : leading(createHash('sha256').update(bytes), 4);
}

export function ofTask(type: string, payload: () => Uint8Array | undefined): number {
  return leading(createHash('sha256').update(type), 2) * TYPE_UNIT + ofEncoded(payload);
}

/** For the text of the input of a step or a loop. The prefix keeps it apart from every hash of release 0.4.0. */
export function ofBody(text: string): number {
  // Every step pays for this hash. The faster function exists from Node.js 20.12.
  const digest = hash?.('sha256', `=${text}`) ?? createHash('sha256').update(`=${text}`).digest('hex');
  return BODY_TYPE * TYPE_UNIT + (parseInt(digest.slice(0, 8), 16) || 1);
}

/** The hash that release 0.4.0 recorded for a step with this value in its option `input`, or 0. */
export function earlierOfStep(input: unknown): number {
  return ofEncoded(() => JSON.stringify(input, canonical));
}

function canonical(_: string, value: unknown): unknown {
  if (typeof value === 'bigint') return String(value);
  if (types.isSet(value) || types.isMap(value)) return [...value];
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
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

/** Whether a call may take an entry. Only a step or a loop has `earlier`, which computes its hash of 0.4.0. */
export function matches(call: number, recorded = 0, earlier?: () => number): boolean {
  const [type, input] = [Math.floor(recorded / TYPE_UNIT), recorded % TYPE_UNIT];
  if (call === recorded || call % TYPE_UNIT === 0 || input === 0) return true;
  if (!earlier) return type === 0 && input === call % TYPE_UNIT;
  const old = earlier();
  return old === 0 ? type !== BODY_TYPE : old === input;
}

function leading(sum: Hash, bytes: number): number {
  return sum.digest().readUIntBE(0, bytes) || 1;
}
