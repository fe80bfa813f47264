// Answers a client's requests from memory. It keeps ids, unique keys, dependencies and hooks as a cluster does.
import { AsyncLocalStorage } from 'node:async_hooks';
import { isDeepStrictEqual } from 'node:util';
import { DTaskError, Fail } from '../errors.js';
import type { HookPayload } from '../outcome.js';
import { race, sleep } from '../timers.js';
import type { Draft, Method } from '../wire/message.js';
import type { Execution, Task, TaskSpec } from '../wire/schema.js';
import { Job, type Runner } from './runner.js';

const HOOK_RETRIES = 10;
const UNIQUE_MAX = 1 << 10;
const PAYLOAD_MAX = 1 << 20;
/** A task that always submits itself would never end, because delays are ignored. */
const DEPTH_MAX = 100;

export class MemoryCluster {
  /** The tasks and schedules by id, oldest first. */
  readonly jobs = new Map<string, Job>();
  /** The latest holder of each unique key. */
  readonly #holders = new Map<string, Job>();
  /** The jobs that wait for the tasks of their `afterTask`. */
  readonly #blocked = new Set<Job>();
  #lastSerial = 0;
  readonly #depth = new AsyncLocalStorage<number>();
  /** The first problem that keeps the test from being trusted. A handler's retries could hide it. */
  fault: Error | undefined;

  /** Without a runner, nothing runs. */
  constructor(
    readonly mode: 'inline' | 'capture' | 'a test without a scheduler',
    readonly runner?: Runner,
  ) {}

  /** A client with a store sends its large values as they are, so that a test can read them. */
  async answer(method: Method<any, any>, bytes: Buffer, hasStore: boolean): Promise<Buffer> {
    const name = method.path.slice(method.path.lastIndexOf('/') + 1);
    return method.answer.encode(await this.#respond(name, method.ask.decode(bytes), hasStore));
  }

  close(): void {
    this.#depth.disable();
  }

  async #respond(name: string, request: any, hasStore: boolean): Promise<object> {
    switch (name) {
      case 'SubmitTask': {
        const accepted = this.#accept(request.task, hasStore);
        if (accepted.created) await this.#run(this.#job(accepted.id));
        return accepted;
      }
      case 'SubmitTasks':
        return { results: await this.#submitAll(request.tasks, request.requestId, hasStore) };
      case 'UpdateTask': {
        // Only `schedule` replaces a spec.
        if (!request.replace) break;
        this.#job(request.task.id);
        this.jobs.set(request.task.id, new Job(request.task));
        return taskOf(this.#job(request.task.id));
      }
      case 'WaitTask':
        return this.#wait(this.#job(request.id), request.timeout);
      case 'GetTask':
        return taskOf(this.#job(request.id));
      case 'GetGraph':
        return { steps: this.#job(request.id).graph() };
      case 'ListExecutions':
        return { executions: executionsOf(this.#job(request.taskId)).toReversed() };
      case 'GetExecution':
        return (
          this.#all()
            .flatMap(executionsOf)
            .find(({ id }) => id === request.id) ?? notFound(`attempt ${request.id}`)
        );
    }
    throw this.#unsupported(`the request ${name}`);
  }

  async #submitAll(specs: TaskSpec[], requestId: string, hasStore: boolean): Promise<object[]> {
    // A cluster accepts the whole batch before any of it runs, so equal unique keys give one task.
    const results = specs.map((spec, at) => {
      try {
        return { accepted: this.#accept({ ...spec, id: spec.id || `${requestId}:${at}` }, hasStore) };
      } catch (error) {
        if (error instanceof DTaskError) return { error: { reason: error.reason, detail: error.detail } };
        throw error;
      }
    });
    for (const { accepted } of results) if (accepted?.created) await this.#run(this.#job(accepted.id));
    return results;
  }

  #accept(spec: TaskSpec, hasStore: boolean): { id: string; created: boolean } {
    const job = new Job(spec);
    const { id, type, unique, payload, afterTask } = spec;
    if (payload.length > PAYLOAD_MAX && !hasStore) {
      throw new DTaskError('PAYLOAD_TOO_LARGE', `the input of task ${type} exceeds ${PAYLOAD_MAX} bytes`);
    }
    if (unique ? Buffer.byteLength(unique) > UNIQUE_MAX : spec.uniqueFor !== undefined) {
      throw new DTaskError('FIELD_INVALID', `task ${type} needs a unique key of 1 to ${UNIQUE_MAX} bytes`);
    }
    const earlier = this.jobs.get(id);
    if (earlier) {
      const ignored = { at: 0, traceparent: '', tracestate: '', idGenerated: false };
      const [was, now] = [earlier, job].map((it) => ({ ...it.spec, ...ignored }));
      if (isDeepStrictEqual(was, now)) return { id, created: false };
      throw new DTaskError('ID_CONFLICT', `task ${id} already exists with a different spec`);
    }
    const key = JSON.stringify([type, unique]);
    const holder = this.#holders.get(key);
    if (holder && (!holder.isFinished || Date.now() < holder.createdAt + (holder.spec.uniqueFor ?? 0))) {
      return { id: holder.spec.id, created: false };
    }
    if (this.runner && !isSchedule(spec)) this.#checkRunnable(spec, this.runner);
    const unknown = this.runner && afterTask.find((it) => !this.jobs.has(it));
    if (unknown) throw new DTaskError('UPSTREAM_UNKNOWN', `afterTask names the unknown task ${unknown}`);
    job.serial = ++this.#lastSerial;
    this.jobs.set(id, job);
    if (unique) this.#holders.set(key, job);
    return { id, created: true };
  }

  #checkRunnable(spec: TaskSpec, { tasks }: Runner): void {
    if (spec.broadcast) throw this.#unsupported('a broadcast');
    if (spec.durable) throw this.#unsupported(`the durable function ${spec.type}`);
    const types = spec.steps.length > 0 ? spec.steps.map(({ type }) => type) : [spec.type];
    const missing = [...types, spec.onFinish, spec.onFailure].find((type) => type && !tasks.has(type));
    if (missing) throw this.#faulty(`inline: no task has the type ${missing}; add it to \`tasks\``);
    if ((this.#depth.getStore() ?? 0) >= DEPTH_MAX) {
      throw this.#faulty(
        `inline: submits of ${spec.type} are nested ${DEPTH_MAX} deep; test it with capture()`,
      );
    }
  }

  /** Runs a job, then its hooks, then the jobs that have waited for it. */
  async #run(job: Job): Promise<void> {
    const { runner } = this;
    if (!runner || isSchedule(job.spec) || job.status !== 'waiting') return;
    const upstreams = new Map(job.spec.afterTask.map((id) => [id, this.#job(id)]));
    if ([...upstreams.values()].some((it) => !it.isFinished)) return void this.#blocked.add(job);
    try {
      await this.#depth.run((this.#depth.getStore() ?? 0) + 1, () => runner.run(job, upstreams));
    } catch (error) {
      job.finish('failed', 'error', (error as Error).message);
      throw this.#faulty(job.error);
    }
    const hooks = hooksOf(job);
    this.#lastSerial += job.graph().filter((step) => step.taskId).length + hooks.length;
    for (const hook of hooks) {
      this.jobs.set(hook.spec.id, hook);
      await this.#run(hook);
    }
    const followers = [...this.#blocked].filter(({ spec }) => spec.afterTask.includes(job.spec.id));
    for (const follower of followers) if (this.#blocked.delete(follower)) await this.#run(follower);
  }

  async #wait(job: Job, timeout: number): Promise<object> {
    if (!this.runner || isSchedule(job.spec)) {
      throw this.#faulty(`${this.mode}: task ${job.spec.id} never runs, so you cannot wait for it`);
    }
    // A task of a batch may wait for a later one. A step is run only by its workflow.
    if (this.jobs.has(job.spec.id)) await this.#run(job);
    const done = new AbortController();
    await race([job.finished, sleep(timeout, undefined, done).catch(() => {})]);
    done.abort();
    return {
      done: job.isFinished,
      task: taskOf(job),
      execution: executionsOf(job).at(-1),
      errorClass: job.ownErrorClass,
    };
  }

  #all(): Job[] {
    return [...this.jobs.values()].flatMap((job) => [job, ...job.steps.values()]);
  }

  #job(id: string): Job {
    return this.jobs.get(id) ?? this.#all().find(({ spec }) => spec.id === id) ?? notFound(`task ${id}`);
  }

  #unsupported(what: string): Error {
    return this.#faulty(`${this.mode}: ${what} needs a cluster; use startScheduler() for this test`);
  }

  /** Only the error of a nested call is remembered, because the test itself receives the others. */
  #faulty(text: string): Error {
    const error = new Fail(text);
    if (this.#depth.getStore()) this.fault ??= error;
    return error;
  }
}

function notFound(what: string): never {
  throw new DTaskError('NOT_FOUND', `${what} does not exist`);
}

function isSchedule({ every, cronExpr }: TaskSpec): boolean {
  return Boolean(every || cronExpr);
}

function hooksOf(job: Job): Job[] {
  const { id, type, tags, payload, onFinish, onFailure, hookQueue, hookRetries = HOOK_RETRIES } = job.spec;
  const queue = job.spec.queue || 'default';
  const outcome: HookPayload = {
    task_id: id,
    type,
    queue,
    run: 1,
    status: job.status as HookPayload['status'],
    reason: job.reason,
    error: job.reports.length > 0 ? job.error : '',
    ...(job.ownErrorClass && { error_class: job.ownErrorClass }),
    attempts: job.reports.length,
    execution_id: job.execution ?? null,
    tags,
    payload: Buffer.from(payload).toString(),
    result: Buffer.from(job.output).toString(),
  };
  const types = { on_finish: onFinish, on_failure: job.status === 'failed' ? onFailure : '' };
  return Object.entries(types).flatMap(([field, type]) => {
    if (!type) return [];
    const spec = { type, tags, queue: hookQueue || queue, maxRetries: hookRetries };
    return new Job({
      ...spec,
      id: `${id}~${field}.${job.serial}`,
      payload: Buffer.from(JSON.stringify(outcome)),
    });
  });
}

function taskOf({ spec, status, explanation: reason, reports, createdAt }: Job): Draft<Task> {
  const lastRun = {
    taskId: spec.id,
    run: 1,
    cause: 'submit',
    status,
    reason,
    attempts: reports.length,
  } as const;
  const defaults = { name: spec.name || spec.id, queue: spec.queue || 'default' };
  return {
    priority: 5,
    maxRetries: 3,
    ...spec,
    ...defaults,
    status,
    lastRun,
    runsCount: 1,
    createdAt: createdAt * 1_000,
  };
}

function executionsOf({ spec, reports }: Job): Draft<Execution>[] {
  return reports.map(({ token: id, outcome: status, output, error, errorClass, progress }, at) => {
    return { id, taskId: spec.id, run: 1, attempt: at + 1, status, output, error, errorClass, progress };
  });
}
