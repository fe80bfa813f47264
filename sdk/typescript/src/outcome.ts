// The argument of a hook, which a worker reads from the payload that the cluster has written.
import type { Blobs } from './blobs/blobs.js';
import { StoreError } from './blobs/store.js';
import type { CallOptions, Calls } from './calls.js';
import { splitError } from './error-class.js';
import { isInexact, resultOf, valueOf } from './results.js';
import { roleOf } from './roles.js';
import { TaskService as service, type AttemptAssignment } from './wire/schema.js';

/** How a run ended. `Input` and `Output` are the JSON forms of the task's input and result. */
export interface Outcome<Input = unknown, Output = unknown> {
  /** The task's id within its namespace. A client outside it must use `${namespace}/${taskId}`. */
  taskId: string;
  /** The task's namespace, if it has one. */
  namespace?: string;
  type: string;
  queue: string;
  run: number;
  status: 'succeeded' | 'failed' | 'cancelled' | 'skipped';
  /**
   * For a failed run: `error`, `timeout`, `lost`, `deadline`, `queue_timeout`, `outcome_unknown` or
   * `upstream`. For a skipped run, why it was skipped. Otherwise empty.
   */
  reason: string;
  /** The error of the last attempt, or empty. */
  error: string;
  /** The class of that error. See `TaskFailed.errorClass`. */
  errorClass?: string;
  attempts: number;
  /** The last attempt, if there was one. */
  execution: number | undefined;
  tags: Record<string, string>;
  /** The task's input. If it was too large for the hook's payload and cannot be fetched, reading it throws. */
  readonly input: Input;
  /** The task's result, or `undefined` unless it succeeded. Reading it throws in the same case, or if it is inexact. */
  readonly result: Output | undefined;
}

/** The payload of a hook. `payload` and `result` are null if they must be fetched. */
export interface HookPayload extends Pick<
  Outcome,
  'namespace' | 'type' | 'queue' | 'run' | 'status' | 'reason' | 'error' | 'attempts' | 'tags'
> {
  task_id: string;
  error_class?: string;
  execution_id: number | null;
  payload: string | null;
  result: string | null;
  /** When the task had the payload that is left out, in Unix microseconds. */
  payload_as_of?: number;
}

/** Whether the cluster has created this task as a hook. */
export function isHook({ taskId }: AttemptAssignment): boolean {
  return roleOf(taskId).role === 'hook';
}

/** Decodes the payload of a hook, and fetches the values that it omits. */
export async function outcomeOf(
  given: HookPayload,
  calls: () => Calls,
  blobs: Blobs,
  options: CallOptions,
): Promise<Outcome> {
  const { task_id: taskId, execution_id: id, type, queue, run, status, reason, attempts, tags } = given;
  const ending = {
    status,
    reason,
    ...splitError(given.error, given.error_class),
    attempts,
    execution: id ?? undefined,
  };
  const { namespace } = given;
  const outcome = { taskId, ...(namespace && { namespace }), type, queue, run, ...ending, tags };
  const define = async (name: string, text: string | null, fetch: () => Promise<Uint8Array>) => {
    try {
      const bytes = await blobs.load(text === null ? await fetch() : Buffer.from(text), options.signal);
      const value = name === 'result' ? resultOf(bytes, { id: taskId, type }) : valueOf(bytes);
      Object.assign(outcome, { [name]: value });
    } catch (cause) {
      // A hook that does not need the value must still run.
      const message = `the ${name} of task ${taskId} is not in the hook's payload, and cannot be fetched`;
      const get = () => {
        if (cause instanceof StoreError || isInexact(cause)) throw cause;
        throw new Error(`${message}: ${(cause as Error).message}`, { cause });
      };
      Object.defineProperty(outcome, name, { get });
    }
  };
  await define('input', given.payload, async () => {
    const asOf = given.payload_as_of;
    if (asOf === undefined) throw new Error('the run had an input of its own');
    const fullId = namespace ? `${namespace}/${taskId}` : taskId;
    const task = await calls().ask(service.getTask, { id: fullId }, options);
    const isReplaced = task.createdAt > asOf || (task.revision > 1 && (task.specChangedAt ?? asOf) >= asOf);
    if (isReplaced) throw new Error('the task has been changed or replaced since the run finished');
    return task.payload;
  });
  await define(
    'result',
    given.result,
    async () => (await calls().ask(service.getExecution, { id: id! }, options)).output,
  );
  return outcome as Outcome;
}
