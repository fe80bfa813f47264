// Turns any text into a name that a journal accepts. Every SDK and the node compute the same one.
import { createHash } from 'node:crypto';

const NAME_BYTES_MAX = 100;
const HASH_DIGITS = 16;

/** Returns a valid name unchanged, and escapes and shortens any other. */
export function escapeName(given: string): string {
  const name = given.toWellFormed();
  if (!/[/#\p{Cc}]/u.test(name) && Buffer.byteLength(name) <= NAME_BYTES_MAX) return name;
  const escaped = name.replace(/[/#%\p{Cc}]/gu, (it) => encodeURIComponent(it));
  if (Buffer.byteLength(escaped) <= NAME_BYTES_MAX) return escaped;
  const { read } = new TextEncoder().encodeInto(escaped, new Uint8Array(NAME_BYTES_MAX - HASH_DIGITS - 1));
  return `${escaped.slice(0, read)}~${createHash('sha256').update(name).digest('hex').slice(0, HASH_DIGITS)}`;
}
