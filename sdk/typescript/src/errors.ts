// What can go wrong when the cluster is asked, and whose move it is.
import { status as codes, type Metadata, type ServiceError } from '@grpc/grpc-js';
import { millis, type Duration } from './times.js';
import { Message } from './wire/message.js';
import { Error as Refusal } from './wire/schema.js';

/** Why the cluster refused, or why it could not be asked. `UNREACHABLE` is the SDK's own word. */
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
  | 'UNREACHABLE';

/** What to do; wrong fields have a hint of their own. */
const ADVICE: Partial<Record<Reason, string>> = {
  PAYLOAD_TOO_LARGE: 'store the data elsewhere and send its address',
  BATCH_TOO_LARGE: 'send it in parts',
  ID_CONFLICT: 'the id names another task: change that one, delete it, or take another id',
  DELETED: 'submit it anew, under another request id',
  TERMINAL: 'retry() runs it again',
  RUNNING: 'wait for its end, or cancel it',
  BEGUN: 'cancel it and submit another',
  QUEUE_FULL: 'try again later',
  OUTCOME_UNKNOWN: 'it may have been done: repeat with the same id, or look whether it ran',
  UNAUTHENTICATED: 'name an access file: DTASK_ACCESS, or the option `access`',
  FORBIDDEN: 'take a token with a role that reaches further',
  INTERNAL: "report it, with the node's log",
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

/** A task that was waited for did not succeed. */
export class TaskFailed extends Error {
  override readonly name = 'TaskFailed';

  constructor(
    readonly taskId: string,
    readonly run: number,
    /** How it ended. */
    readonly status: 'failed' | 'cancelled' | 'skipped',
    /** The error of its last attempt, or why it was skipped. */
    readonly detail: string,
  ) {
    super(`task ${taskId}, run ${run}: ${status}${detail && `: ${detail}`}`);
  }
}

/** The time of a wait was up. The task goes on. */
export class WaitTimeout extends Error {
  override readonly name = 'WaitTimeout';
}

/** Thrown by a task function: it has failed, and another attempt would not help. */
export class Fail extends Error {
  override readonly name: string = 'Fail';
}

/** Thrown by a task function: not now, but after so long. That costs no retry, and what it has saved is kept. */
export class Again extends Error {
  override readonly name = 'Again';
  /** In milliseconds. */
  readonly after: number;

  constructor(after: Duration) {
    super(`again after ${after}`);
    this.after = Math.max(0, millis(after));
    if (!Number.isSafeInteger(this.after)) throw new TypeError(`duration ${after}: write 1h30m, 250ms or 7d`);
  }
}

const Any = new Message<{ typeUrl: string; value: Uint8Array }>(
  () => ({ typeUrl: '', value: new Uint8Array(0) }),
  [
    [1, 'typeUrl', 'string', 'one'],
    [2, 'value', 'bytes', 'one'],
  ],
);
/** google.rpc.Status */
const Status = new Message<{ details: { typeUrl: string; value: Uint8Array }[] }>(
  () => ({ details: [] }),
  [[3, 'details', () => Any, 'many']],
);

/** What a node says about its refusal. `undefined` when it was not a node that spoke, but the transport. */
export function refusalOf(error: ServiceError): DTaskError | undefined {
  const told = refusalIn(error.metadata);
  if (told) {
    return new DTaskError(told.reason as Reason, told.detail, told.errors, told.retryAfter);
  }
  // A node with a key says so by HTTP/2's word alone to those who do not encrypt.
  if (error.code === codes.PERMISSION_DENIED || error.code === codes.UNAUTHENTICATED) {
    return new DTaskError('UNAUTHENTICATED', 'this cluster lets in whoever shows a token');
  }
  if (error.code === codes.UNIMPLEMENTED || error.code === codes.INVALID_ARGUMENT) {
    const advice = 'is this a DTask scheduler of the same version?';
    return new DTaskError('INTERNAL', error.details, [], undefined, advice);
  }
  return undefined;
}

function refusalIn(metadata: Metadata | undefined): Refusal | undefined {
  const [bytes] = metadata?.get('grpc-status-details-bin') ?? [];
  if (!(bytes instanceof Uint8Array)) return undefined;
  const detail = Status.decode(bytes).details.find((it) => it.typeUrl.endsWith('/dtask.v1.Error'));
  return detail && Refusal.decode(detail.value);
}
