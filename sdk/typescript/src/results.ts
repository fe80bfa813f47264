// Writes and reads the result of a task.
//
// A handler that returns an inexact value has done its work, so its task succeeds. The stored result is then
// `dtask-inexact:`, one line that describes the problem, and the nearest JSON if there is one. Every SDK refuses
// to read it. `dtask work` stores the same form for output that it could not keep.
import { isUtf8 } from 'node:buffer';
import { checkLoaded } from './blobs/references.js';
import { changesOf } from './changes.js';
import { DTaskError, advised } from './errors.js';
import { tryTo } from './try-to.js';
import { decode, hasExactValues, mayChange, refuseChanges, serialize, type Place } from './values.js';

const INEXACT = 'dtask-inexact:';
/** The most characters in the line of an inexact result, whose paths can contain keys of any length. */
const PROBLEM_MAX = 2_000;
const PLACE: Place = { type: '', name: 'result' };
/** How Python and Rust write a float that JavaScript prints differently, such as `1.0` or `1e-07`. */
const FLOAT = /^-?(\d+\.0|[1-9](\.\d*[1-9])?e[+-]?\d+)$/;

/** The task that has stored a result. The type is missing where only an attempt is known. */
export interface Source {
  id: string;
  type?: string | undefined;
}

/** Never throws. */
export function encodeResult(value: unknown): Buffer {
  let json: Buffer = Buffer.alloc(0);
  try {
    json = serialize(value, PLACE);
    if (mayChange(value)) refuseChanges(changesOf(value), value, PLACE);
    return json;
  } catch (error) {
    const problem = String(Object(error).message)
      .slice(0, PROBLEM_MAX)
      .replace(/[\r\n]+/g, ' ');
    return Buffer.concat([Buffer.from(`${INEXACT}${problem}\n`), json]);
  }
}

/** Returns JSON as its value, and any other result as its text. Throws `RESULT_INEXACT` instead of changing it. */
export function resultOf(bytes: Uint8Array, source: Source): unknown {
  checkIntact(bytes, source);
  const value = valueOf(bytes);
  if (typeof value !== 'number' || !hasExactValues()) return value;
  const text = Buffer.from(bytes).toString().trim();
  const isFloat = source.type !== 'exec' && FLOAT.test(text) && Number.isFinite(value);
  if (text === String(value) || isFloat) return value;
  const problem = `result is ${text.slice(0, 100)}, but would be read as the number ${value}`;
  throw inexact(source, problem, 'for the text, call client.resultText(id)');
}

/** The content of a JSON string, which is how a worker stores output that is not JSON, or else the text itself. */
export function resultTextOf(bytes: Uint8Array, source: Source): string {
  checkIntact(bytes, source);
  checkLoaded(bytes);
  const text = Buffer.from(bytes).toString();
  return text.trimStart().startsWith('"') ? (tryTo(() => JSON.parse(text) as string) ?? text) : text;
}

/** Reads JSON as its value and anything else as text, because other programs need not write JSON. */
export function valueOf(bytes: Uint8Array): unknown {
  try {
    return decode(bytes);
  } catch {
    checkLoaded(bytes);
    return Buffer.from(bytes).toString();
  }
}

/** Whether the task's own worker has marked this result as inexact. */
export function isMarked(bytes: Uint8Array): boolean {
  return (
    bytes[0] === INEXACT.charCodeAt(0) &&
    Buffer.from(bytes.subarray(0, INEXACT.length)).toString() === INEXACT
  );
}

export function isInexact(error: unknown): boolean {
  return error instanceof DTaskError && error.reason === 'RESULT_INEXACT';
}

/** Throws if a result is marked as inexact, or is not text. */
function checkIntact(bytes: Uint8Array, source: Source): void {
  if (isMarked(bytes))
    throw inexact(source, Buffer.from(bytes.subarray(INEXACT.length)).toString().split('\n', 1)[0]!, '');
  if (!isUtf8(bytes)) throw inexact(source, 'result is not UTF-8', 'make the task encode it, as with base64');
}

function inexact({ id }: Source, problem: string, advice: string): DTaskError {
  const detail = `task ${id} succeeded, but its result cannot be read exactly: ${problem}`;
  return advised('RESULT_INEXACT', detail, advice);
}
