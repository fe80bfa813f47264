// Describes a thrown value. JavaScript can throw anything, including values that throw when they are read.
import { inspect } from 'node:util';
import { Again, ChildFailed, Fail, Retry } from '../errors.js';
import type { RetryRules } from '../task.js';

const FRAME = /\n +at .*:\d+:\d+\)?/g;
/** The modules between the worker and a handler. Their stack frames would only lengthen the log. */
const PLUMBING = /[\\/]dtask[\\/]dist[\\/](worker[\\/](invoke|scope|capture|replay)|middleware)\.js:/;

export interface Thrown {
  /** The text that is stored as the attempt's error. */
  message: string;
  /** The whole value, for a log. */
  details: string;
  /** The same as `details` if the value is an `Error`. */
  stack: string | undefined;
  /** The class of an `Error`, unless that is `Error` or `Fail` itself. */
  errorClass: string | undefined;
  /** Whether the value is a `Fail` or the failure of a child, or the rules forbid a retry. */
  isFinal: boolean;
  /** The delay of an `Again`, in milliseconds. */
  againAfter: number | undefined;
  /** The delay of a `Retry`, in milliseconds. */
  retryAfter: number | undefined;
}

/** Never throws. */
export function describeThrown(value: unknown, rules: RetryRules = {}): Thrown {
  const isError = tryTo(() => value instanceof Error);
  const inspected = typeof value === 'string' && value ? value : tryTo(() => inspect(value));
  const own = isError ? tryTo(() => String((value as Error).message || (value as Error).name)) : undefined;
  const message = own ?? inspected ?? 'the thrown value cannot be printed';
  const details = inspected?.replace(FRAME, (frame) => (PLUMBING.test(frame) ? '' : frame)) ?? message;
  return {
    message,
    details,
    stack: isError ? details : undefined,
    errorClass: isError ? tryTo(() => classOf(value as Error)) : undefined,
    isFinal: tryTo(() => isFinal(value, rules)) ?? false,
    retryAfter: tryTo(() => (value instanceof Retry ? value.after : undefined)),
    againAfter: tryTo(() => (value instanceof Again ? value.after : undefined)),
  };
}

function isFinal(value: unknown, { retryOn, noRetryOn }: RetryRules): boolean {
  if (value instanceof Retry) return false;
  if (value instanceof Fail || value instanceof ChildFailed) return true;
  if (noRetryOn?.some((it) => value instanceof it)) return true;
  return retryOn?.every((it) => !(value instanceof it)) ?? false;
}

/** A `name` that the error has set wins, because a minifier renames classes. */
function classOf(error: Error): string | undefined {
  if (Object.hasOwn(error, 'name') && !['Error', 'Fail'].includes(error.name)) return String(error.name);
  return error.constructor === Error || error.constructor === Fail
    ? undefined
    : String(error.constructor.name);
}

function tryTo<Result>(read: () => Result): Result | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
