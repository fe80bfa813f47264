// Reads the reason of a run or a step, which may end in an error class as `error-class.ts` describes.
import type { Calls } from './calls.js';
import { splitError } from './error-class.js';
import { TaskService as service } from './wire/schema.js';

/** Milliseconds to wait for an attempt. A call that already has its response must not fail for lack of it. */
const LOOKUP_WAIT = 2_000;

/** Only an attempt has the class as a field, so it is fetched if the text seems to name a class. */
export async function reasonOf(
  calls: Calls,
  { reason, taskId, run }: { reason: string; taskId: string; run?: number },
): Promise<string> {
  const guess = splitError(reason);
  if (!guess.errorClass || !taskId) return guess.error;
  const request = { taskId, run, orderBy: 'id desc', pageSize: 1, view: 'brief' as const };
  return calls.ask(service.listExecutions, request, { signal: AbortSignal.timeout(LOOKUP_WAIT) }).then(
    ({ executions }) => splitError(reason, executions[0]?.errorClass).error,
    () => guess.error,
  );
}
