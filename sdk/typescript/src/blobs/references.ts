// The text that the cluster holds in place of a large value, and the check that keeps it from being read as one.
import { StoreError } from './store.js';

const PREFIX = 'dtask-blob:';
const REFERENCE = /^dtask-blob:sha256:([0-9a-f]{64}):(\d{1,20})$/;
/** The lengths that the pattern allows. Most values are told apart by their length alone. */
const [LENGTH_MIN, LENGTH_MAX] = [84, 103];

/** Why a reference was not replaced by its value, or `null` for a stored value that looks like a reference. */
export const outcomes = new WeakMap<Uint8Array, StoreError | null>();

export function referenceTo(key: string, size: number): Buffer {
  return Buffer.from(`${PREFIX}sha256:${key}:${size}`);
}

/** The key and the size that these bytes name, if they are a reference. */
export function referenceIn(bytes: Uint8Array): { key: string; size: number } | undefined {
  if (bytes.length < LENGTH_MIN || bytes.length > LENGTH_MAX || bytes[0] !== PREFIX.charCodeAt(0)) return;
  const found = outcomes.get(bytes) !== null && REFERENCE.exec(Buffer.from(bytes).toString());
  return found ? { key: found[1]!, size: Number(found[2]) } : undefined;
}

/** Throws `StoreError` if the bytes are still a reference. Every reader of a value calls this. */
export function checkLoaded(bytes: Uint8Array): void {
  const key = referenceIn(bytes)?.key;
  if (!key) return;
  const advice = "pass the writer's store as the option `store`, or set DTASK_STORE";
  throw (
    outcomes.get(bytes) ??
    new StoreError('STORE_NOT_CONFIGURED', key, `cannot be read without a store; ${advice}`)
  );
}

/**
 * A record with one more property. If its value cannot be loaded or is inexact, only reading that property throws,
 * so that such a task can still be listed, logged and cancelled.
 */
export function withValue<Rest extends object, Name extends string>(
  rest: Rest,
  name: Name,
  read: () => unknown,
): Rest & Record<Name, unknown> {
  try {
    return Object.assign(rest, { [name]: read() } as Record<Name, unknown>);
  } catch {
    return Object.defineProperty(rest, name, { get: read }) as never;
  }
}
