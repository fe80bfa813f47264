// The client's requests for durable runs: it sends them events, and reads their journals.
import { randomUUID } from 'node:crypto';
import { withValue } from '../blobs/references.js';
import { CALL, type CallOptions, type Calls } from '../calls.js';
import { splitError, splitStepError } from '../error-class.js';
import { checkOptions, type Known } from '../options.js';
import { pages } from '../pages.js';
import { resultOf, valueOf } from '../results.js';
import { date } from '../times.js';
import { encode } from '../values.js';
import { TaskService as service } from '../wire/schema.js';

export interface SendOptions extends CallOptions {
  /** The run that receives the event. Default: the task's only unfinished run. */
  run?: number;
  /** Throws `NOT_WAITING` instead of buffering the event, unless the run is waiting for it now. */
  ifWaiting?: boolean;
  /** An idempotency key. For 1 hour, a call with the same key sends no second event. */
  key?: string;
}

/**
 * - `delivered`: The run was waiting for the event, and continues.
 * - `buffered`: The event is kept until the run waits for it.
 * - `repeated`: The event was sent by an earlier call with this `key`, or by this call before it lost a response.
 */
export type SendOutcome = 'delivered' | 'buffered' | 'repeated';

/** One change to the journal of a durable run. Later releases may add kinds and actions. */
export interface JournalChange {
  at: Date;
  /** The full name of the entry, such as `poll#2`, or `month/3/invoice` inside a loop. */
  name: string;
  /** `step`, `timer`, `event`, `loop`, `change`, `child`, `map`, `first`, `undo` or `compensation`. */
  kind: string;
  /**
   * `waiting`, `succeeded`, `failed`, `timed_out`, `cancelled`, `oversized`, `reset`, `buffered`, `forgotten`,
   * `suspended`, `diverged`, `copied` or `ending`.
   */
  action: string;
  /** The result of a step or a child, the value of an event, the state of a loop or the input of an `undo`. */
  value: unknown;
  /** The error for `failed` and `diverged`. */
  error: string;
  /** See `TaskFailed.errorClass`. */
  errorClass?: string;
  /** For `waiting`, when the wait ends or times out. */
  dueAt?: Date;
  /** For a `child` or a `compensation` that is `waiting`, `failed` or `cancelled`, the id of its task. */
  childId?: string;
  /** For an `undo`, the type of its task. */
  type?: string;
  /** The attempt that made the change, unless a timer or an event made it. */
  execution: number | undefined;
}

const SEND: Known<SendOptions> = { run: true, ifWaiting: true, key: true, ...CALL };

export async function sendEvent(
  calls: Calls,
  { id, name, value }: { id: string; name: string; value: unknown },
  options: SendOptions,
): Promise<SendOutcome> {
  checkOptions('send', options, SEND);
  const { run, ifWaiting, key, signal } = options;
  // Without a key, a resent request would be a second event.
  if (key === '') throw new TypeError('send: key is empty; pass an idempotency key, or leave it out');
  const bytes = encode(value, { type: '', name: 'event' });
  const request = { id, name, value: bytes, run, ifWaiting, requestId: key ?? randomUUID() };
  return (await calls.ask(service.sendEvent, request, { signal })).outcome as SendOutcome;
}

export async function* readJournal(
  calls: Calls,
  taskId: string,
  options: CallOptions & { run?: number },
): AsyncGenerator<JournalChange, void> {
  checkOptions('journal', options, { run: true, ...CALL });
  const { run, signal } = options;
  const request = { taskId, run, pageSize: 1_000 };
  const all = pages(calls, `the journal of task ${taskId}`, service.listJournal, request, { signal });
  for await (const { changes } of all) {
    for (const change of changes) {
      const { at, name, kind, action, value, error, errorClass, dueAt, executionId, childId, type } = change;
      const bytes = await calls.blobs.load(value, signal);
      const rest = {
        at: date(at),
        name,
        kind,
        action,
        ...(kind === 'step' ? splitStepError : splitError)(error, errorClass),
        ...(dueAt !== undefined && { dueAt: date(dueAt) }),
        ...(childId && { childId }),
        ...(type && { type }),
        execution: executionId,
      };
      yield withValue(rest, 'value', () => {
        // A key such as `7` is text, although it looks like JSON.
        if (kind === 'first' && value.length > 0) return Buffer.from(value).toString();
        const isResult = action === 'succeeded' && (kind === 'child' || kind === 'compensation');
        return isResult ? resultOf(bytes, { id: childId || `${name} of ${taskId}` }) : valueOf(bytes);
      });
    }
  }
}
