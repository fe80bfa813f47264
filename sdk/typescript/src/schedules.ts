// Makes the cluster's schedule match the one that a program declares.
//
// The update comes first, because a submit cannot tell whether anything differs: the cluster answers a submit
// of a task's first spec as a repeat, even after later edits, and reuses the id of a task that ended more than
// an hour ago. An update that changes nothing creates no revision, so any number of processes can declare the
// same schedule at once.
import type { CallOptions, Calls } from './calls.js';
import { DTaskError, advised, type Reason } from './errors.js';
import { wallClock } from './timers.js';
import type { Draft } from './wire/message.js';
import { TaskService as service, type Task, type TaskSpec } from './wire/schema.js';

type Declared = Draft<TaskSpec> & { id: string };

/** The cluster has no live task with this id. */
const NOT_LIVE: Reason[] = ['NOT_FOUND', 'HISTORY_UNAVAILABLE', 'HISTORY_GAP'];

/** Creates or updates the schedule. Resolves to true if this call created it. */
export async function declareSchedule(calls: Calls, spec: Declared, options: CallOptions): Promise<boolean> {
  const isCurrent = await update(calls, spec, options).catch(ignore(...NOT_LIVE));
  if (isCurrent) return false;
  const accepted = await calls.ask(service.submitTask, { task: spec }, options).catch((error: unknown) => {
    const hasEnded = error instanceof DTaskError && error.reason === 'TERMINAL' && isCurrent === undefined;
    return hasEnded ? ('ended' as const) : ignore('ID_CONFLICT')(error);
  });
  // Its fire times have passed. It may have run on another cluster, or have left this one's history.
  if (accepted === 'ended') return false;
  if (accepted?.created) return true;
  if (accepted && isCurrent === undefined) {
    // Without a history database, this status is all that the cluster remembers of an ended task.
    if (accepted.status === 'cancelled') throw cancelled(spec.id);
    if (['succeeded', 'failed', 'skipped'].includes(accepted.status)) return false;
  }
  // Another process may have created it first, with another spec.
  if (await update(calls, spec, options)) return false;
  const detail = `schedule ${spec.id} has ended and cannot take new fire times`;
  throw advised('TERMINAL', detail, `run \`dtask task delete ${spec.id}\` or use another id`);
}

/** Updates the task. Resolves to false if it has ended and `spec` asks for other fire times. */
async function update(calls: Calls, spec: Declared, options: CallOptions): Promise<boolean> {
  const request = { task: spec, replace: true };
  const updated = await calls.ask(service.updateTask, request, options).catch(ignore('TERMINAL'));
  const task = updated ?? (await calls.ask(service.getTask, { id: spec.id }, options));
  if (!task.cronExpr && !task.every) return updated !== undefined;
  const hasEnded = task.finishedAt !== undefined;
  if (hasEnded && spec.endsAt !== undefined && spec.endsAt <= wallClock() * 1_000) return true;
  // A cancelled schedule refuses updates while its last run is still stopping.
  if (task.status === 'cancelled' || (!updated && !hasEnded)) throw cancelled(spec.id);
  // After a manual run, a cancelled schedule has the status of that run. It still ended before its time.
  const isOpenEnded = task.maxRuns === undefined && (task.endsAt ?? Infinity) > wallClock() * 1_000;
  const ranByHand = task.lastRun?.cause === 'trigger' || task.lastRun?.cause === 'retry';
  if (hasEnded && isOpenEnded && ranByHand) throw cancelled(spec.id);
  return updated !== undefined || hasSameFireTimes(task, spec);
}

function hasSameFireTimes(task: Task, spec: Declared): boolean {
  const fields = ['cronExpr', 'every', 'startsAt', 'endsAt', 'maxRuns', 'businessDay'] as const;
  // The cluster sorts the calendars, and adds or removes their namespace.
  const names = (list: string[] = []) => [...new Set(list.map((it) => it.split('/').pop()))].sort().join();
  return (
    fields.every((field) => task[field] === spec[field]) &&
    names(task.calendars) === names(spec.calendars) &&
    (task.calendars.length === 0 || task.onClosed === (spec.onClosed ?? 'skip'))
  );
}

function cancelled(id: string): DTaskError {
  const detail = `schedule ${id} was cancelled and will not fire`;
  return advised('TERMINAL', detail, `run \`dtask task resume ${id}\` to restart it`);
}

/** A rejection handler that turns refusals with these reasons into `undefined`. */
export function ignore(...reasons: Reason[]): (error: unknown) => undefined {
  return (error) => {
    if (error instanceof DTaskError && reasons.includes(error.reason)) return undefined;
    throw error;
  };
}
