// Decides whether a row that may have been sent before can be sent again. The Python SDK has the same rules.
//
// A relay reviews a row before it claims it, and leaves the row untouched if the cluster cannot answer. So a submit
// that no review has seen was made at about the row's `due_ms`, and the row's age shows whether history can have
// dropped it.
import { isDeepStrictEqual } from 'node:util';
import type { Calls } from '../calls.js';
import type { DTaskError } from '../errors.js';
import { ignore } from '../schedules.js';
import { wallClock } from '../timers.js';
import { GetRetention, TaskService as service, type Task, type TaskSpec } from '../wire/schema.js';
import type { Row } from './table.js';

/** The cluster's deduplication window in milliseconds, which is also its shortest retention. */
export const WINDOW = 3_600_000;
/** Covers a lease, a postponement and a difference between the clocks. */
const MARGIN = 600_000;
const RESERVED = WINDOW - MARGIN;
const UUID = /(^|\/)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

/** An old row that was never claimed may come from a backup of the database. */
export function needsReview(row: Row): boolean {
  return row.tries > 0 || row.age > RESERVED;
}

/** Rejects if the cluster or its history database cannot answer. */
export async function review(
  calls: Calls,
  row: Row,
  spec: TaskSpec,
  signal: AbortSignal,
): Promise<'send' | 'accepted' | 'unknown'> {
  const task = await lookUp(calls, spec.id, signal);
  if (typeof task === 'string') {
    // Without a search, the earlier reviews have ruled out nothing, so any try may have been accepted.
    const age = task === 'absent' ? row.age : Math.max(row.age, row.triedFor);
    if (row.tries === 0 || age <= RESERVED) return 'send';
    const kept = task === 'absent' ? await retentionOf(calls, spec, signal) : WINDOW;
    return age > kept - MARGIN ? 'unknown' : 'send';
  }
  const finishedAt = (task.finishedAt ?? Infinity) / 1_000;
  // An application can use its own id again once that is free, even a UUID.
  const isEarlier = finishedAt < row.dueAt - MARGIN;
  const isSame = task.revision > 1 || isDeepStrictEqual(workOf(task), workOf(spec));
  if (!isEarlier && UUID.test(spec.id) && isSame) return 'accepted';
  return wallClock() - finishedAt <= RESERVED || (isEarlier && row.tries === 0) ? 'send' : 'unknown';
}

/** Finds a task, even a deleted one. It is `absent` only if history was searched. */
async function lookUp(
  calls: Calls,
  id: string,
  signal: AbortSignal,
): Promise<Task | 'absent' | 'unsearched'> {
  const get = (method: typeof service.getTask) =>
    calls.ask(method, { id }, { signal }).catch(ignore('NOT_FOUND'));
  try {
    const live = await get(service.getTask);
    if (live) return live;
    const deleted = await get(service.getDeletedTask);
    return deleted
      ? Object.assign(deleted, { finishedAt: deleted.finishedAt ?? deleted.updatedAt })
      : 'absent';
  } catch (error) {
    const { reason, retryAfter } = error as DTaskError;
    const hasNoHistory = reason === 'HISTORY_UNAVAILABLE' && retryAfter === undefined;
    // If the id is invalid or forbidden, the submit is refused too.
    if (hasNoHistory || reason === 'FIELD_INVALID' || reason === 'FORBIDDEN') return 'unsearched';
    throw error;
  }
}

async function retentionOf(calls: Calls, spec: TaskSpec, signal: AbortSignal): Promise<number> {
  const source =
    spec.retain === undefined
      ? await calls.ask(GetRetention, {}, { signal }).catch(ignore('FORBIDDEN'))
      : spec;
  if (!source) return WINDOW;
  return source.retain && source.retain > 0 ? source.retain : Infinity;
}

export function workOf({ type, payload, steps }: Pick<TaskSpec, 'type' | 'payload' | 'steps'>): unknown {
  return (steps.length > 0 ? steps : [{ type, payload }]).map((it) => [it.type, Buffer.from(it.payload)]);
}
