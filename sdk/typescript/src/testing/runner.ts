// Runs one task for `inline` as a cluster and a worker would: its attempts, or the steps of a workflow.
import type { Store } from '../blobs/store.js';
import type { Middleware } from '../middleware.js';
import type { Runnable } from '../task.js';
import type { Draft } from '../wire/message.js';
import { TaskSpec, type AttemptAssignment, type AttemptReport } from '../wire/schema.js';
import { AGAINS_MAX, nextToken, runAssignment } from './attempt.js';

const RETRIES = 3;
const TIMEOUT = 86_400_000;
/** The reason of a cleanup step that had nothing to clean up. It counts as a success. */
const NOT_NEEDED = 'not_needed';

/** A task with one run. */
export class Job {
  readonly spec: TaskSpec;
  /** A cluster numbers all runs in the order of their creation. A hook's id ends with this number. */
  serial = 0;
  readonly createdAt = Date.now();
  status: 'waiting' | 'running' | 'succeeded' | 'failed' | 'cancelled' | 'skipped' = 'waiting';
  /** The code that a hook gets, such as `timeout`. */
  reason = '';
  /** The error of its last attempt or, if it was skipped, of the upstream that failed. */
  error = '';
  errorClass = '';
  readonly reports: Draft<AttemptReport>[] = [];
  readonly steps = new Map<string, Job>();
  readonly finished: Promise<void>;
  #resolve!: () => void;

  constructor(spec: Draft<TaskSpec>) {
    this.spec = TaskSpec.decode(TaskSpec.encode(spec));
    this.finished = new Promise((resolve) => (this.#resolve = resolve));
  }

  get isFinished(): boolean {
    return this.status !== 'waiting' && this.status !== 'running';
  }

  get execution(): number | undefined {
    return this.reports.at(-1)?.token;
  }

  get output(): Uint8Array {
    return (this.status === 'succeeded' && this.reports.at(-1)?.output) || new Uint8Array();
  }

  /** What the cluster reports as `Run.reason`. */
  get explanation(): string {
    return this.reports.length > 0 ? this.error : this.reason;
  }

  /** The class of the error in `explanation`. */
  get ownErrorClass(): string {
    return this.reports.length > 0 ? this.errorClass : '';
  }

  finish(status: Job['status'], reason = '', error = '', errorClass = ''): void {
    Object.assign(this, { status, reason, error, errorClass });
    this.#resolve();
  }

  /** The status of each step, in the form of `StepState`. */
  graph() {
    return this.spec.steps.map(({ name, after }) => {
      const step = this.steps.get(name);
      const taskId = step?.reports.length ? step.spec.id : '';
      const status = step?.status ?? 'waiting';
      return { name, after, status, taskId, reason: step?.explanation ?? '', executionId: step?.execution };
    });
  }
}

export class Runner {
  constructor(
    readonly tasks: Map<string, Runnable>,
    readonly middleware: Middleware[],
    readonly store: Store | null | undefined,
  ) {}

  /** Runs a job whose upstreams have finished, unless its `onUpstreamFailure` forbids that. */
  async run(job: Job, upstreams: Map<string, Job>): Promise<void> {
    if (this.#admits(job, upstreams)) await this.#start(job, upstreams, '');
  }

  #admits(job: Job, upstreams: Map<string, Job>): boolean {
    const policy = job.spec.onUpstreamFailure;
    const failed = [...upstreams.values()].find(
      (it) => it.status !== 'succeeded' && it.reason !== NOT_NEEDED,
    );
    if (failed && policy !== 'run' && policy !== 'only') {
      job.finish(policy === 'fail' ? 'failed' : 'skipped', 'upstream', failed.error, failed.errorClass);
    } else if (!failed && policy === 'only') {
      job.finish('skipped', NOT_NEEDED);
    }
    return !job.isFinished;
  }

  async #start(job: Job, upstreams: Map<string, Job>, step: string): Promise<void> {
    job.status = 'running';
    const { spec } = job;
    if (spec.steps.length > 0) return this.#runSteps(job, upstreams);
    const retries = spec.maxRetries ?? (spec.delivery === 'at_most_once' ? 0 : RETRIES);
    const task = this.tasks.get(spec.type)!;
    const assignment = assignmentOf(job, upstreams, step);
    for (let attempt = 1, agains = 0; ; attempt++) {
      const { report, saved } = await runAssignment(task, { ...assignment, attempt }, this);
      job.reports.push(report);
      assignment.saved = saved;
      if (report.outcome === 'succeeded') return job.finish('succeeded');
      const mustNotRepeat = report.outcome === 'timed_out' && spec.delivery === 'at_most_once';
      if (report.againAfterMs !== undefined) {
        if (++agains > AGAINS_MAX)
          throw new Error(`${spec.type} keeps throwing Again; test it with attempt()`);
      } else if (report.notRetryable || mustNotRepeat || attempt - agains > retries) {
        return job.finish(
          'failed',
          report.outcome === 'timed_out' ? 'timeout' : 'error',
          report.error,
          report.errorClass,
        );
      }
    }
  }

  /** Runs the steps one at a time. `Steps.add` has put each one after its dependencies. */
  async #runSteps(job: Job, upstreams: Map<string, Job>): Promise<void> {
    const token = nextToken();
    const { id, queue, maxRetries, timeout, tags, traceparent, tracestate } = job.spec;
    for (const { name, after, ...own } of job.spec.steps) {
      const inherited = { maxRetries, timeout, tags, traceparent, tracestate };
      const step = new Job({ ...inherited, ...own, id: `${id}~${token}~${name}`, queue: own.queue || queue });
      job.steps.set(name, step);
      const before = new Map(after.map((it) => [it, job.steps.get(it)!]));
      if (this.#admits(step, before)) await this.#start(step, before.size > 0 ? before : upstreams, name);
    }
    const rows = job
      .graph()
      .map(({ taskId, executionId, ...row }) => ({ ...row, task_id: taskId, execution_id: executionId }));
    const [name, failed] = [...job.steps].find(([, step]) => step.status === 'failed') ?? [];
    const output = Buffer.from(JSON.stringify({ steps: rows }));
    job.reports.push({ token, outcome: failed ? 'failed' : 'succeeded', output });
    if (failed) job.finish('failed', 'error', `step ${name}: ${failed.explanation}`, failed.ownErrorClass);
    else job.finish('succeeded');
  }
}

function assignmentOf(
  { spec, createdAt }: Job,
  upstreams: Map<string, Job>,
  step: string,
): Partial<AttemptAssignment> {
  const passed = [...upstreams].map(([name, { status, execution, output, error, errorClass }]) => {
    const ending =
      status === 'succeeded'
        ? { output: Buffer.from(output).toString() }
        : error && { error, error_class: errorClass };
    return [name, { status, execution, ...ending }];
  });
  const { id, name, type, payload, queue, tags, traceparent, tracestate } = spec;
  return {
    taskId: id,
    taskName: name || id,
    kind: type,
    payload,
    scheduledForUs: spec.at ?? createdAt * 1_000,
    runTimeoutMs: spec.timeout ?? TIMEOUT,
    step,
    queue,
    tags,
    traceparent,
    tracestate,
    upstreams: Buffer.from(JSON.stringify(Object.fromEntries(passed))),
  };
}
