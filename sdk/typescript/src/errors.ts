// What can go wrong when the cluster is asked, and whose move it is.
import { brand, isInstance } from './classes.js';
import { splitError } from './error-class.js';
import { CODES, type CallError } from './grpc.js';
import type { Submitted } from './submitted.js';
import { millis, type Duration } from './times.js';
import { tryTo } from './try-to.js';
import { Error as Refusal, Status } from './wire/schema.js';

/** Why the cluster refused, or why it could not be asked. `UNREACHABLE` and `RESULT_INEXACT` are the SDK's own. */
export type Reason =
  | 'FIELD_INVALID'
  | 'CRON_INVALID'
  | 'TIMEZONE_UNKNOWN'
  | 'PAYLOAD_TOO_LARGE'
  | 'BATCH_TOO_LARGE'
  | 'STEP_CYCLE'
  | 'UPSTREAM_UNKNOWN'
  | 'NOT_FOUND'
  | 'ID_CONFLICT'
  | 'DELETED'
  | 'TERMINAL'
  | 'RUNNING'
  | 'BEGUN'
  | 'BACKFILL_UNDER_WAY'
  | 'FEATURE_LEVEL_TOO_LOW'
  | 'NOT_WAITING'
  | 'RUN_INPUT_UNKNOWN'
  | 'REVISION_MISMATCH'
  | 'IDEMPOTENCY_KEY_REUSED'
  | 'QUEUE_FULL'
  | 'NO_LEADER'
  | 'OUTCOME_UNKNOWN'
  | 'UNAVAILABLE'
  | 'HISTORY_UNAVAILABLE'
  | 'HISTORY_GAP'
  | 'WRONG_PORT'
  | 'UNAUTHENTICATED'
  | 'FORBIDDEN'
  | 'INTERNAL'
  | 'RESULT_INEXACT'
  | 'UNREACHABLE';

/** The advice for a value that exceeds a limit of the cluster. */
export const USE_STORE =
  'for large values, except in exec and http tasks, give clients and workers the option `store` or DTASK_STORE';

/** What to do; wrong fields have a hint of their own. */
const ADVICE: Partial<Record<Reason, string>> = {
  PAYLOAD_TOO_LARGE: USE_STORE,
  BATCH_TOO_LARGE: 'split the batch into smaller ones',
  ID_CONFLICT: 'a different task has this id; update or delete that task, or use another id',
  DELETED: 'submit the task again with a new request id',
  TERMINAL: 'call retry() to run the task again',
  RUNNING: 'wait for the task to finish, or cancel it',
  BEGUN: 'cancel the task and submit a new one',
  QUEUE_FULL: 'try again later',
  OUTCOME_UNKNOWN:
    'the request may have been applied; repeat it with the same id, or check the task with get()',
  UNAUTHENTICATED: 'set DTASK_ACCESS or the `access` option to a valid access file',
  FORBIDDEN: 'use an access token whose role and scope permit this request',
  INTERNAL: "report this error and include the node's log",
};

/** A wrong field, and the remedy. */
export interface FieldError {
  field: string;
  detail: string;
  hint: string;
}

/** The cluster refused a call, or could not be asked. Decide by `reason`. */
export class DTaskError extends Error {
  override readonly name = 'DTaskError';
  /** The call had been sent before, and its answer was lost: that sending may have been done. */
  isRepeat = false;

  constructor(
    readonly reason: Reason,
    /** One sentence for people. */
    readonly detail: string,
    /** Which fields are wrong. */
    readonly fields: FieldError[] = [],
    /** When it makes sense to try again, in milliseconds. */
    readonly retryAfter?: number,
    /** What to do. */
    readonly advice: string = fields.map(({ hint }) => hint).find(Boolean) ?? ADVICE[reason] ?? '',
  ) {
    super(advice ? `${detail} (${advice})` : detail);
  }
}

/** An error of the SDK's own, with advice in place of the usual one for its reason. */
export function advised(reason: Reason, detail: string, advice: string): DTaskError {
  return new DTaskError(reason, detail, [], undefined, advice);
}

/** Some tasks of a batch were refused, and the others were accepted. The `reason` is that of the first refusal. */
export class BatchRefused<Output = unknown> extends DTaskError {
  readonly #outcomes: (Submitted<Output> | DTaskError)[];

  constructor(outcomes: (Submitted<Output> | DTaskError)[]) {
    const refused = outcomes.filter((it) => it instanceof DTaskError);
    const { reason, detail, fields, retryAfter, advice } = refused[0]!;
    const summary = `${refused.length} of ${outcomes.length} tasks were refused, and \`outcomes\` shows which`;
    super(reason, `${summary}; item ${outcomes.indexOf(refused[0]!)}: ${detail}`, fields, retryAfter, advice);
    this.#outcomes = outcomes;
  }

  /** A handle or an error for each task, in order. It is a getter so that logging the error omits it. */
  get outcomes(): (Submitted<Output> | DTaskError)[] {
    return this.#outcomes;
  }
}

/** A task that was waited for did not succeed. */
export class TaskFailed extends Error {
  override readonly name = 'TaskFailed';
  /** The error of its last attempt, or why it was skipped. */
  readonly detail: string;
  /** The class of the error that the handler threw, unless that is a plain `Error` or `Fail`. */
  readonly errorClass: string | undefined;

  constructor(
    readonly taskId: string,
    readonly run: number,
    /** How it ended. */
    readonly status: 'failed' | 'cancelled' | 'skipped',
    detail: string,
    storedClass?: string,
  ) {
    const { error, errorClass } = splitError(detail, storedClass);
    super(`task ${taskId}, run ${run}: ${status}${error && `: ${error}`}`);
    this.detail = error;
    this.errorClass = errorClass;
  }
}

/** The failure of a durable function's child. It forbids a retry, which would replay the same error. */
export class ChildFailed extends TaskFailed {}

/** The time of a wait was up. The task goes on. */
export class WaitTimeout extends Error {
  override readonly name = 'WaitTimeout';
}

/** Thrown by a task function: it has failed, and another attempt would not help. */
export class Fail extends Error {
  override readonly name: string = 'Fail';
}

/** A durable function's `event` or `first` has timed out. Unless the function catches it, the run fails. */
export class TimedOut extends Fail {
  override readonly name = 'TimedOut';
}

/** Thrown by a task function: not now, but after so long. That costs no retry, and what it has saved is kept. */
export class Again extends Error {
  override readonly name = 'Again';
  /** In milliseconds. */
  readonly after: number;

  constructor(after: Duration) {
    super(`requested to run again after ${after}`);
    this.after = delayOf(after);
  }
}

/** Thrown by a handler to fail its attempt and choose the delay before the retry. Unlike `Again`, it uses a retry. */
export class Retry extends Error {
  override readonly name = 'Retry';
  /** In milliseconds. */
  readonly after: number;

  /** The message and the class of `cause`, if there is one, become the attempt's error. */
  constructor(after: Duration, options?: { cause?: unknown }) {
    super(
      isInstance(options?.cause, Error) ? options.cause.message : `requested a retry after ${after}`,
      options,
    );
    this.after = delayOf(after);
  }
}

brand({ DTaskError, BatchRefused, TaskFailed, ChildFailed, WaitTimeout, Fail, TimedOut, Again, Retry });

function delayOf(after: Duration): number {
  const delay = Math.max(0, millis(after));
  if (Number.isSafeInteger(delay)) return delay;
  throw new TypeError(`invalid duration ${after}; use a value such as 1h30m, 250ms or 7d`);
}

/** Converts the protocol's form of an error. */
export function errorOf(error: {
  reason: string;
  detail: string;
  errors: FieldError[];
  retryAfter?: number;
}): DTaskError {
  // The node's own hints do not know about stores. The `value` of an event can be invalid only by its size.
  const isSize = error.reason === 'PAYLOAD_TOO_LARGE' || error.errors.some(({ field }) => field === 'value');
  const advice = isSize ? USE_STORE : undefined;
  return new DTaskError(error.reason as Reason, error.detail, error.errors, error.retryAfter, advice);
}

/** What a node says about its refusal. `undefined` when it was not a node that spoke, but the transport. */
export function refusalOf(error: CallError): DTaskError | undefined {
  // A proxy may send details in another format.
  const told = tryTo(() => refusalIn(error.status));
  if (told) return errorOf(told);
  // A node with a key says so by HTTP/2's word alone to those who do not encrypt.
  if (error.code === CODES.PERMISSION_DENIED || error.code === CODES.UNAUTHENTICATED) {
    return new DTaskError('UNAUTHENTICATED', 'this cluster requires an access token');
  }
  if (error.code === CODES.UNIMPLEMENTED || error.code === CODES.INVALID_ARGUMENT) {
    const advice = 'check that the server is a DTask scheduler of a compatible version';
    return Object.assign(advised('INTERNAL', error.details, advice), { cause: error });
  }
  return undefined;
}

function refusalIn(bytes: Uint8Array | undefined): Refusal | undefined {
  const detail = bytes && Status.decode(bytes).details.find((it) => it.typeUrl.endsWith('/dtask.v1.Error'));
  return detail && Refusal.decode(detail.value);
}
