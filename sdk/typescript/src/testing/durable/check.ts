// Replays the unfinished durable runs of a cluster with new code, to find those that a deploy would break.
import type { Calls } from '../../calls.js';
import { callsOf, sharedClient, type Client } from '../../client.js';
import type { DurableRun } from '../../durable/index.js';
import { Again } from '../../errors.js';
import type { Middleware } from '../../middleware.js';
import { checkOptions, type Known } from '../../options.js';
import { pages } from '../../pages.js';
import type { Runnable } from '../../task.js';
import { TaskService as service } from '../../wire/schema.js';
import type { AttemptAssignment, JournalEntry, Run, Task, TaskStatus } from '../../wire/schema.js';
import { Writes, type Write } from '../../worker/durable/writes.js';
import { runAssignment, type RunOptions } from '../attempt.js';

const UNFINISHED: TaskStatus[] = ['waiting', 'ready', 'running'];
/** The actions of a journal's rows that are also the states of its entries. */
const SETTLED = ['succeeded', 'failed', 'timed_out', 'cancelled', 'oversized', 'reset'];
/** A replay that takes longer, in milliseconds, is reported as a problem. */
const REPLAY_MAX = 60_000;
const pageSize = 1_000;

export interface CheckOptions {
  /** The tasks of the new code, as for a `Worker`. Only durable runs of these types are checked. */
  tasks: Runnable[];
  /** It needs only a `read` token. Default: the client that the environment describes. */
  client?: Client;
  /** Wraps each replay, inside the middleware of `use`. */
  middleware?: Middleware[];
  /** Gets each line of the output. Default: `console.log`. */
  print?: (line: string) => void;
}

const CHECK: Known<CheckOptions> = { tasks: '[order]', client: true, middleware: '[tracing()]', print: true };

export interface Checked {
  /** The number of runs that were replayed. */
  runs: number;
  /** Each refused call, and any other reason why a run would not continue, such as an input that no longer fits. */
  problems: { taskId: string; run: number; error: string }[];
}

/**
 * Replays each unfinished durable run without running a step or changing anything. Prints the problems and the
 * number of runs, and sets the process's exit code to 1 if there is a problem.
 */
export async function check(options: CheckOptions): Promise<Checked> {
  checkOptions('check', options, CHECK);
  const noFunction = 'check: tasks has no durable function; pass the tasks of your worker';
  if (!options?.tasks) throw new TypeError(noFunction);
  const { tasks, client = sharedClient(), middleware = [], print = console.log } = options;
  const calls = callsOf(client);
  const own = calls.blobs.store;
  // A check changes nothing, not even the store.
  const store = own ? { get: (key: string) => own.get(key), put() {} } : null;
  const checked: Checked = { runs: 0, problems: [] };
  let stopped = 0;
  // A type that is plain in the new code may have durable runs.
  for (const code of tasks) {
    for await (const [task, run] of unfinishedRuns(calls, code.type)) {
      const entries = await journalOf(calls, task.id, run.run);
      if (!entries) continue;
      checked.runs++;
      const errorsOf = () => replay(code, assignmentOf(task, run, entries), { middleware, store });
      let errors = await errorsOf();
      // The first replay also refuses the steps of a module that it has only just imported.
      if (errors.length > 0) errors = await errorsOf();
      if (errors.length > 0) stopped++;
      for (const error of errors) {
        checked.problems.push({ taskId: task.id, run: run.run, error });
        print(`task ${task.id}, run ${run.run}: ${error}`);
      }
    }
  }
  const { runs, problems } = checked;
  if (runs === 0 && !tasks.some((it) => it.durable)) throw new TypeError(noFunction);
  print(`checked ${runs} unfinished ${runs === 1 ? 'run' : 'runs'}; ${stopped} would not continue`);
  if (problems.length > 0) process.exitCode = 1;
  return checked;
}

async function* unfinishedRuns(calls: Calls, type: string): AsyncGenerator<[Task, Run]> {
  const request = { type, status: UNFINISHED, view: 'full' as const, pageSize };
  for await (const { tasks } of pages(calls, `the tasks of type ${type}`, service.listTasks, request)) {
    for (const task of tasks) {
      if (!task.durable || !task.lastRun) continue;
      const ask = { taskId: task.id, pageSize };
      const all = pages(calls, `the runs of task ${task.id}`, service.listRuns, ask);
      for await (const { runs } of task.runsCount > 1 ? all : [{ runs: [task.lastRun] }]) {
        for (const run of runs) if (UNFINISHED.includes(run.status)) yield [task, run];
      }
    }
  }
}

/** Rebuilds a journal from its changes. Returns nothing if the run is ending, because it is never replayed. */
async function journalOf(calls: Calls, taskId: string, run: number): Promise<JournalEntry[] | undefined> {
  const all = pages(calls, `the journal of task ${taskId}`, service.listJournal, { taskId, run, pageSize });
  const entries = new Map<string, JournalEntry>();
  for await (const { changes } of all) {
    for (const { name, kind, action, value, error, errorClass, childId, ...change } of changes) {
      if (action === 'ending') return undefined;
      if (action === 'forgotten') {
        for (const key of entries.keys()) if (key.startsWith(`${name}/`)) entries.delete(key);
      } else if (action === 'waiting' || SETTLED.includes(action)) {
        const state = action === 'waiting' ? 'pending' : action;
        const hasError = state === 'failed' || state === 'cancelled';
        const recorded = hasError ? Buffer.from(kind === 'child' ? `${childId}\n${error}` : error) : value;
        const earlier = entries.get(name);
        const fingerprint = change.fingerprint || earlier?.fingerprint;
        const childNumber = change.childNumber || earlier?.childNumber;
        entries.set(name, {
          name,
          kind,
          state,
          value: recorded,
          errorClass,
          fingerprint,
          childNumber,
        } as JournalEntry);
      }
    }
  }
  return [...entries.values()];
}

function assignmentOf(task: Task, run: Run, entries: JournalEntry[]): Partial<AttemptAssignment> {
  const { id, name, type, payload, queue, tags } = task;
  return {
    taskId: id,
    taskName: name,
    kind: type,
    payload,
    queue,
    tags,
    run: run.run,
    attempt: run.attempts + 1,
    scheduledForUs: run.scheduledFor,
    timezone: task.cronExpr ? task.timezone : '',
    runTimeoutMs: REPLAY_MAX,
    journal: {
      entries: entries.map((entry) => ({ ...entry, task: 0, errorClass: entry.errorClass ?? '' })),
      keyRun: 0,
      acceptsHeldEntries: true,
    },
    movedFromUs: run.movedFrom ?? 0,
  };
}

/** Replays up to the first new step or write. Returns the errors that keep the function from getting there. */
async function replay(
  code: Runnable,
  assignment: Partial<AttemptAssignment>,
  options: Pick<RunOptions, 'middleware' | 'store'>,
): Promise<string[]> {
  const refusals = new Set<string>();
  let hasEnded = false;
  const durable: DurableRun<unknown, unknown> = async (input, flow) => {
    try {
      return await code.durable!(input, flow);
    } finally {
      hasEnded = true;
    }
  };
  // A child that a retry has reset is written again while later entries are still unread.
  const reset = new Set(
    assignment.journal?.entries.filter((it) => it.state === 'reset').map((it) => it.name),
  );
  const send = async ({ entries }: Write) =>
    reset.has(entries?.[0]?.name ?? '') ? { waits: [], childNumber: 1 } : Promise.reject(new Again(0));
  const writes = Object.assign(new Writes(() => {}), { send });
  const { report } = await runAssignment(
    { ...code, durable: code.durable && durable },
    assignment,
    options,
    writes,
    refusals,
  );
  // A function may fail by its own choice once it has read its whole journal.
  const isProblem = report.diverged || (report.outcome !== 'interrupted' && !hasEnded);
  return [...refusals, ...(isProblem ? [report.error || 'middleware did not call the function'] : [])];
}
