// Describes a thrown value. JavaScript can throw anything, including values that throw when they are read.
import { inspect } from 'node:util';
import { Again, Fail } from '../errors.js';

const FRAME = /\n +at .*:\d+:\d+\)?/g;
/** The modules between the worker and a handler. Their stack frames would only lengthen the log. */
const PLUMBING = /[\\/]dtask[\\/]dist[\\/](worker[\\/](invoke|scope|capture)|middleware)\.js:/;

export interface Thrown {
  /** The text that is stored as the attempt's error. */
  message: string;
  /** The whole value, for a log. */
  details: string;
  /** The same as `details` if the value is an `Error`. */
  stack: string | undefined;
  /** Whether the value is a `Fail`. */
  isFinal: boolean;
  /** The delay of an `Again`, in milliseconds. */
  againAfter: number | undefined;
}

/** Never throws. */
export function describeThrown(value: unknown): Thrown {
  const isError = tryTo(() => value instanceof Error);
  const inspected = typeof value === 'string' && value ? value : tryTo(() => inspect(value));
  const own = isError ? tryTo(() => String((value as Error).message || (value as Error).name)) : undefined;
  const message = own ?? inspected ?? 'the thrown value cannot be printed';
  const details = inspected?.replace(FRAME, (frame) => (PLUMBING.test(frame) ? '' : frame)) ?? message;
  return {
    message,
    details,
    stack: isError ? details : undefined,
    isFinal: tryTo(() => value instanceof Fail) ?? false,
    againAfter: tryTo(() => (value instanceof Again ? value.after : undefined)),
  };
}

function tryTo<Result>(read: () => Result): Result | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
