// Reads the result of a workflow, which is made of the results of its final steps.
import type { CallOptions, Calls } from './calls.js';
import { DTaskError } from './errors.js';
import { resultOf } from './results.js';
import { ignore } from './schedules.js';
import { sleep } from './timers.js';
import { TaskService as service, type Step, type StepState } from './wire/schema.js';

/** A result that is in neither memory nor history may be on its way between the two. */
const HISTORY_TRIES = 10;
const HISTORY_PAUSE = 300;

/** The status of one step in a run of a workflow. */
export type StepRow = Pick<StepState, 'name' | 'after' | 'status' | 'taskId' | 'executionId'>;

/** The result of the only final step, or an object by step name. A step that did not succeed has none. */
export async function workflowResult(
  calls: Calls,
  workflow: { id: string; steps: Step[] },
  rows: StepRow[],
  options: CallOptions,
): Promise<unknown> {
  const results = await Promise.all(
    finalSteps(rows, workflow.steps).map(async (row) => {
      if (row.status !== 'succeeded') return [row.name, undefined] as const;
      const stored = await outputOf(workflow.id, () => succeeded(calls, row, options));
      const output = await calls.blobs.load(stored, options.signal);
      const type = workflow.steps.find((it) => it.name === row.name)?.type;
      return [row.name, resultOf(output, { id: row.taskId || workflow.id, type })] as const;
    }),
  );
  return results.length === 1 ? results[0]![1] : Object.fromEntries(results);
}

/** The output of the execution that `read` finds. It is called again while the execution is missing. */
export async function outputOf(
  id: string,
  read: () => Promise<{ output: Uint8Array } | undefined>,
): Promise<Uint8Array> {
  for (let tries = 0; tries < HISTORY_TRIES; tries++) {
    const execution = await read();
    if (execution) return execution.output;
    await sleep(HISTORY_PAUSE);
  }
  const detail = `task ${id} succeeded, but its result cannot be read from the history database; try again later`;
  throw new DTaskError('HISTORY_UNAVAILABLE', detail);
}

/** The execution with which a step succeeded, or `undefined` while the node cannot read that yet. */
async function succeeded(
  calls: Calls,
  { taskId, executionId }: StepRow,
  options: CallOptions,
): Promise<{ output: Uint8Array } | undefined> {
  // Listing also works without a history database, but a step that a retry reused has no task.
  const ask = { taskId, orderBy: 'id desc', pageSize: 1, view: 'full' as const };
  const execution = taskId
    ? (await calls.ask(service.listExecutions, ask, options)).executions[0]
    : await calls.ask(service.getExecution, { id: executionId }, options).catch(ignore('NOT_FOUND'));
  return execution?.status === 'succeeded' ? execution : undefined;
}

/**
 * The steps of a run that no other step depends on. Cleanup steps are left out: those that run after their
 * dependencies have failed, either only then or always. `specs` has each step's policy.
 */
function finalSteps(states: StepRow[], specs: Step[]): StepRow[] {
  const cleanup = new Set(
    specs
      .filter(
        ({ after, onUpstreamFailure }) => after.length > 0 && ['only', 'run'].includes(onUpstreamFailure),
      )
      .map(({ name }) => name),
  );
  const needed = new Set<string>();
  // A run lists each step after its dependencies, so one pass from the end reaches them all.
  for (const { name, after } of states.toReversed()) {
    if (needed.has(name) || !cleanup.has(name)) after.forEach((it) => needed.add(it));
  }
  return states.filter(({ name }) => !needed.has(name) && !cleanup.has(name));
}
