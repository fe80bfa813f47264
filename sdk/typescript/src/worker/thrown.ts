// Describes a thrown value. JavaScript can throw anything, including values that throw when they are read.
import { inspect } from 'node:util';
import { brandOf, isInstance } from '../classes.js';
import { isPlainClass } from '../error-class.js';
import type { RetryRules } from '../task.js';
import { tryTo } from '../try-to.js';
import { verdictOf } from './verdict.js';

const FRAME = /\n +at .*:\d+:\d+\)?/g;
/** The modules between the worker and a handler. Their stack frames would only lengthen the log. */
const PLUMBING =
  /[\\/]dtask[\\/]dist[\\/](worker[\\/](invoke|scope|capture|durable[\\/][\w-]+)|middleware)\.js:/;
/** The cluster cuts a class at a control character and at 255 bytes. A name that this matches is kept whole. */
const STORABLE = /^([ -~]{64,255}|\P{Cc}{0,63})/u;

export interface Thrown {
  /** The text that is stored as the attempt's error. */
  message: string;
  /** The whole value, for a log. */
  details: string;
  /** The same as `details` if the value is an `Error`. */
  stack: string | undefined;
  /** The class of the error, or `Error` for a value that is not one. */
  errorClass: string;
  /** Whether the value is a `Fail` or the failure of a child, or the rules forbid a retry. */
  isFinal: boolean;
  /** The delay of an `Again`, in milliseconds. */
  againAfter: number | undefined;
  /** The delay of a `Retry`, in milliseconds. */
  retryAfter: number | undefined;
}

/** Never throws. */
export function describeThrown(value: unknown, rules: RetryRules = {}): Thrown {
  const { action, after, error } = tryTo(() => verdictOf(value, rules)) ?? { error: value };
  const own = isError(error) ? tryTo(() => String(error.message || error.name)) : undefined;
  const message = own ?? print(error) ?? 'the thrown value cannot be printed';
  const details = print(value)?.replace(FRAME, (frame) => (PLUMBING.test(frame) ? '' : frame)) ?? message;
  const causeClass = action === 'retry after' && tryTo(() => classOf((error as Error).cause));
  const errorClass = causeClass && !isPlainClass(causeClass) ? causeClass : tryTo(() => classOf(error));
  return {
    message,
    details,
    stack: isError(value) ? details : undefined,
    errorClass: errorClass?.toWellFormed().match(STORABLE)?.[0] || 'Error',
    isFinal: action === 'fail',
    retryAfter: action === 'retry after' ? after : undefined,
    againAfter: action === 'again' ? after : undefined,
  };
}

function isError(value: unknown): value is Error {
  return tryTo(() => isInstance(value, Error)) ?? false;
}

function print(value: unknown): string | undefined {
  return typeof value === 'string' && value ? value : tryTo(() => inspect(value));
}

/** A `name` that the error has set wins, because a minifier renames classes. */
function classOf(error: unknown): string | undefined {
  if (!isError(error)) return undefined;
  if (Object.hasOwn(error, 'name') && !isPlainClass(error.name)) return String(error.name);
  return brandOf(error.constructor) ?? String(error.constructor.name);
}
