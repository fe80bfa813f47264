// Replaces the cluster for every client of this process, so that a test of an application needs no scheduler.
import { withValue } from '../blobs/references.js';
import type { Store } from '../blobs/store.js';
import { testing } from '../diversion.js';
import { splitError } from '../error-class.js';
import { checkMiddleware, type Middleware } from '../middleware.js';
import { checkOptions } from '../options.js';
import { resultOf, valueOf } from '../results.js';
import { FIELDS } from '../task-fields.js';
import type { Runnable } from '../task.js';
import { date } from '../times.js';
import type { TaskStatus } from '../views.js';
import { MemoryCluster } from './memory-cluster.js';
import { Runner, type Job } from './runner.js';

export interface InlineOptions {
  /** The tasks that can run, as for a `Worker`. Include the hooks. */
  tasks: Runnable[];
  /** Wraps each attempt, inside the middleware of `use`. */
  middleware?: Middleware[];
  /** As for a `Worker`. */
  store?: Store | null | undefined;
}

/** A task or schedule that was created. */
export interface Recorded {
  id: string;
  /** The task type, or `steps` for a workflow. */
  type: string;
  queue: string;
  /** The input as a worker reads it, before a schema converts it. */
  input: unknown;
  /** The options that are set, such as `unique` or `backoff.base`. Durations are milliseconds, and `in` is `at`. */
  options: Record<string, unknown>;
  steps: { name: string; type: string; input: unknown; after: string[] }[];
  status: TaskStatus;
  result: unknown;
  error: string;
  errorClass?: string;
}

export interface Recording {
  /** The tasks so far, oldest first. A duplicate is not listed, and a hook is listed once it is created. */
  readonly submitted: Recorded[];
  /** Lets clients reach the cluster again. Throws if a handler made a call that `inline` cannot serve. */
  restore(): void;
}

/**
 * Runs each task in this process before its submit resolves, including nested submits, workflows, retries and
 * hooks. Delays are ignored, and schedules never fire. A failure is thrown by `result`, not by the submit.
 */
export function inline(options: InlineOptions): Recording {
  checkOptions('inline', options, { tasks: '[resize]', middleware: '[tracing()]', store: true });
  if (!options?.tasks)
    throw new TypeError('inline: pass the tasks that can run, as in inline({ tasks: [resize] })');
  const tasks = new Map(options.tasks.map((task) => [task.type, task]));
  return install(
    new MemoryCluster('inline', new Runner(tasks, [...checkMiddleware(options.middleware)], options.store)),
  );
}

/** Records each submit and runs nothing. */
export function capture(): Recording {
  return install(new MemoryCluster('capture'));
}

function install(cluster: MemoryCluster): Recording {
  if (testing.substitute) {
    throw new TypeError(
      `${cluster.mode}: an earlier inline() or capture() is still active; call its restore() first`,
    );
  }
  const substitute = (testing.substitute = cluster.answer.bind(cluster));
  return {
    get submitted() {
      return [...cluster.jobs.values()].map(recorded);
    },
    restore() {
      if (testing.substitute !== substitute) return;
      testing.substitute = undefined;
      cluster.close();
      if (cluster.fault) throw cluster.fault;
    },
  };
}

function recorded({ spec, status, output, explanation, ownErrorClass }: Job): Recorded {
  const options = Object.entries(FIELDS).flatMap(([option, { field, kind }]) => {
    const value = spec[field];
    const isUnset = typeof value === 'object' ? Object.keys(value).length === 0 : !value && value !== 0;
    if (isUnset || (kind === 'choice' && value === 'unspecified')) return [];
    return [[option, kind === 'time' ? date(value as number) : value]];
  });
  const rest = {
    id: spec.id,
    type: spec.type,
    queue: spec.queue || 'default',
    input: valueOf(spec.payload),
    options: Object.fromEntries(options),
    steps: spec.steps.map((step) => ({
      name: step.name,
      type: step.type,
      input: valueOf(step.payload),
      after: step.after,
    })),
    status,
    ...splitError(explanation, ownErrorClass),
  };
  return withValue(rest, 'result', () => resultOf(output, spec));
}
