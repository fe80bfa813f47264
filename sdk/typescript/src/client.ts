// What can be asked of a cluster: submit and schedule tasks, look at them, stop them, have their results.
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { clusterOf, type Connect } from './access.js';
import { Calls, type CallOptions } from './calls.js';
import { DTaskError, TaskFailed, WaitTimeout } from './errors.js';
import { toBytes, type Json } from './json.js';
import { readLog, type LogOptions } from './logs.js';
import { declareSchedule } from './schedules.js';
import { specOf, type Policies, type When } from './spec.js';
import type { Steps } from './steps.js';
import type { Task } from './task.js';
import { micros, millis, optional, type Duration, type Moment } from './times.js';
import { executionInfo, runInfo, stepInfo, taskInfo, valueOf } from './views.js';
import type { Execution, RunInfo, StepInfo, TaskInfo, TaskStatus } from './views.js';
import type { Draft } from './wire/message.js';
import { TaskService as service, type ListTasksRequest } from './wire/schema.js';

/** One answer waits this long at most; then it is asked again. */
const WAIT_MAX = 30_000;
/** A result that is in neither memory nor history may be on its way between the two. */
const HISTORY_TRIES = 10;
const HISTORY_PAUSE = 300;

export interface SubmitOptions extends Policies, CallOptions {
  /** Names the task for good: the same id with the same input is accepted once. */
  id?: string;
  /** Not before this moment. */
  at?: Moment;
  /** Not before so much time has passed. */
  in?: Duration;
}
export type ScheduleOptions = Policies & CallOptions;

export interface ResultOptions extends CallOptions {
  /** A certain run; the latest one unless told. */
  run?: number;
  /** How long to wait. Without it the wait lasts as long as the task. */
  timeout?: Duration;
}

/** Which tasks are listed. */
export interface Filter extends CallOptions {
  status?: TaskStatus | TaskStatus[];
  type?: string;
  queue?: string;
  name?: string;
  owner?: string;
  tags?: Record<string, string>;
  /** Whose id or name begins like this. */
  prefix?: string;
  createdAfter?: Moment;
  createdBefore?: Moment;
  /** Only schedules. */
  recurring?: boolean;
  /** Only schedules that failed since they last succeeded. */
  failing?: boolean;
  /** With what their functions get. */
  withInput?: boolean;
}

/** An accepted task. */
export class Submitted<Output = unknown> {
  readonly id: string;
  /** False when the same task had been accepted before. */
  readonly created: boolean;
  readonly #client: Client;

  constructor(client: Client, { id, created }: { id: string; created: boolean }) {
    this.#client = client;
    this.id = id;
    this.created = created;
  }

  /** Waits for its end: what the function returned, or `TaskFailed`. */
  result(options?: ResultOptions): Promise<Output> {
    return this.#client.result<Output>(this.id, options);
  }
}

/** A task type: by its function, or by its name where the function is not at hand. Or steps, without input. */
type TypeOf<Input, Output> = Task<Input, Output> | string | Pick<Steps, 'steps'>;

export class Client {
  readonly #calls: Calls;

  constructor(connect: Connect = {}) {
    this.#calls = new Calls(clusterOf(connect));
  }

  /** Has a task run: now, or as the options say. It is on the disks of a majority when this resolves. */
  async submit<Input, Output>(
    type: TypeOf<Input, Output>,
    input: Input,
    { id, at, in: delay, signal, ...policies }: SubmitOptions = {},
  ): Promise<Submitted<Json<Output>>> {
    const when = at !== undefined ? { at } : delay !== undefined ? { in: delay } : undefined;
    const spec = draft(type, input, policies, when);
    // The request's id becomes the task's when that has none; so a repeat is recognised.
    const ask = { task: { ...spec, id }, requestId: id === undefined ? randomUUID() : undefined };
    return new Submitted(this, await this.#calls.ask(service.submitTask, ask, { signal }));
  }

  /** Submits one task for each input, up to 10,000 at once. Each is accepted or refused by itself, in order. */
  async submitMany<Input, Output>(
    type: TypeOf<Input, Output>,
    inputs: Input[],
    { signal, ...policies }: ScheduleOptions = {},
  ): Promise<(Submitted<Json<Output>> | DTaskError)[]> {
    const tasks = inputs.map((input) => draft(type, input, policies));
    const ask = { tasks, requestId: randomUUID() };
    const { results } = await this.#calls.ask(service.submitTasks, ask, { signal });
    return results.map(({ accepted, error }) => {
      if (accepted) return new Submitted(this, accepted);
      const { reason = 'INTERNAL', detail = '', errors, retryAfter } = error ?? {};
      return new DTaskError(reason as DTaskError['reason'], detail, errors, retryAfter);
    });
  }

  /**
   * Has a task run by a schedule. What the id's schedule was before is changed to this.
   * Throws `TERMINAL` if the schedule was cancelled, or has ended and cannot take new fire times.
   */
  async schedule<Input, Output>(
    id: string,
    when: When,
    type: TypeOf<Input, Output>,
    input: Input,
    { signal, ...policies }: ScheduleOptions = {},
  ): Promise<Submitted<Json<Output>>> {
    const task = { ...draft(type, input, policies, when), id };
    return new Submitted(this, { id, created: await declareSchedule(this.#calls, task, { signal }) });
  }

  /** Waits for a run's end: what the function returned, or `TaskFailed`. */
  async result<Output = unknown>(id: string, options: ResultOptions = {}): Promise<Output> {
    const { signal } = options;
    const [{ status, reason, run }, isBroadcast] = await this.#ended(id, options);
    if (status !== 'succeeded') {
      throw new TaskFailed(id, run, status as TaskFailed['status'], reason);
    }
    if (isBroadcast) {
      const advice = 'use client.wait(id), then client.steps(id) and client.output(step.execution)';
      throw new TypeError(
        `task ${id} succeeded, but it is a broadcast and has one result per worker; ${advice}`,
      );
    }
    const ask = { taskId: id, run, orderBy: 'id desc', pageSize: 1, view: 'full' as const };
    for (let tries = 0; tries < HISTORY_TRIES; tries++) {
      const { executions } = await this.#calls.ask(service.listExecutions, ask, { signal });
      if (executions[0]) return valueOf(executions[0].output) as Output;
      await sleep(HISTORY_PAUSE);
    }
    const detail = `task ${id} succeeded, but its result cannot be read from the history database; try again later`;
    throw new DTaskError('HISTORY_UNAVAILABLE', detail);
  }

  /** Waits for a run's end, however it ends. */
  async wait(id: string, options: ResultOptions = {}): Promise<RunInfo> {
    const [run] = await this.#ended(id, options);
    return run;
  }

  async #ended(
    id: string,
    { run, timeout, signal }: ResultOptions,
  ): Promise<[run: RunInfo, isBroadcast: boolean]> {
    const until = timeout === undefined ? Infinity : performance.now() + millis(timeout);
    for (;;) {
      const wait = Math.max(0, Math.min(WAIT_MAX, until - performance.now()));
      const ask = { id, run, timeout: Math.ceil(wait) };
      const { done, task } = await this.#calls.ask(service.waitTask, ask, { signal, wait });
      if (done && task?.lastRun) {
        if (run === undefined || task.lastRun.run === run) return [runInfo(task.lastRun), task.broadcast];
        for await (const it of this.runs(id, { signal })) if (it.run === run) return [it, task.broadcast];
      }
      if (done) throw new TaskFailed(id, run ?? 0, 'cancelled', 'the task never ran');
      if (performance.now() >= until) throw new WaitTimeout(`timed out waiting for task ${id} to finish`);
    }
  }

  async get(id: string, options?: CallOptions): Promise<TaskInfo> {
    return taskInfo(await this.#calls.ask(service.getTask, { id }, options));
  }

  /** Ends a task, or one run of a schedule. What runs is asked to end; this does not wait for that. */
  async cancel(id: string, { run, signal }: CallOptions & { run?: number } = {}): Promise<TaskInfo> {
    const ask = { id, run, requestId: randomUUID() };
    return taskInfo(await this.#calls.ask(service.cancelTask, ask, { signal }));
  }

  /** Runs a task now, beside its schedule. The answer's `lastRun` is the new run. */
  async trigger(id: string, options?: CallOptions): Promise<TaskInfo> {
    return taskInfo(await this.#calls.ask(service.triggerTask, { id, requestId: randomUUID() }, options));
  }

  /**
   * Repeats a run that has ended: the latest one unless told; of its steps those that did not succeed.
   * A `payload` replaces the input of that run.
   */
  async retry(
    id: string,
    {
      run,
      allSteps,
      payload,
      signal,
    }: CallOptions & { run?: number; allSteps?: boolean; payload?: unknown } = {},
  ): Promise<TaskInfo> {
    const ask = { id, run, allSteps, payload: toBytes(payload), requestId: randomUUID() };
    return taskInfo(await this.#calls.ask(service.retryTask, ask, { signal }));
  }

  /** Holds a task's runs and stops its clock, until `resume`. What runs goes on. */
  async pause(id: string, { note, signal }: CallOptions & { note?: string } = {}): Promise<TaskInfo> {
    return taskInfo(await this.#calls.ask(service.pauseTask, { id, note }, { signal }));
  }

  /** Lets a task go on. Fire times that passed are skipped, or judged by its `misfire`. */
  async resume(
    id: string,
    { missed, signal }: CallOptions & { missed?: 'skip' | 'run' } = {},
  ): Promise<TaskInfo> {
    return taskInfo(await this.#calls.ask(service.resumeTask, { id, missed }, { signal }));
  }

  /** Removes a task; its id is free from then on. One that runs only with `cancel`. */
  async delete(id: string, { cancel, signal }: CallOptions & { cancel?: boolean } = {}): Promise<void> {
    await this.#calls.ask(service.deleteTask, { id, cancel }, { signal }).catch((error) => {
      if (!(error instanceof DTaskError && error.reason === 'NOT_FOUND' && error.isRepeat)) throw error;
    });
  }

  /** Tasks that match, the newest first. */
  async *list({ signal, ...filter }: Filter = {}): AsyncGenerator<TaskInfo, void> {
    const { status = [], tags = {}, createdAfter, createdBefore, withInput, ...others } = filter;
    const ask: Draft<ListTasksRequest> = {
      ...others,
      status: [status].flat(),
      tag: Object.entries(tags).map(([name, value]) => `${name}=${value}`),
      createdAfter: optional(micros, createdAfter),
      createdBefore: optional(micros, createdBefore),
      view: withInput ? 'full' : 'brief',
    };
    yield* pages(async (pageToken) => {
      const page = await this.#calls.ask(service.listTasks, { ...ask, pageToken }, { signal });
      return { items: page.tasks.map(taskInfo), next: page.nextPageToken };
    });
  }

  /** The runs of a task, the latest first. */
  async *runs(id: string, options?: CallOptions): AsyncGenerator<RunInfo, void> {
    yield* pages(async (pageToken) => {
      const ask = { taskId: id, orderBy: 'run desc', pageToken };
      const page = await this.#calls.ask(service.listRuns, ask, options);
      return { items: page.runs.map(runInfo), next: page.nextPageToken };
    });
  }

  /** The attempts of a task, the latest first. */
  async *executions(id: string, options?: CallOptions): AsyncGenerator<Execution, void> {
    yield* pages(async (pageToken) => {
      const ask = { taskId: id, orderBy: 'id desc', pageToken, view: 'full' as const };
      const page = await this.#calls.ask(service.listExecutions, ask, options);
      return { items: page.executions.map(executionInfo), next: page.nextPageToken };
    });
  }

  /** The steps of the latest run, or of a certain one, by their names. */
  async steps(
    id: string,
    { run, signal }: CallOptions & { run?: number } = {},
  ): Promise<Record<string, StepInfo>> {
    const { steps } = await this.#calls.ask(service.getGraph, { id, run }, { signal });
    return Object.fromEntries(steps.map((step) => [step.name, stepInfo(step)]));
  }

  /** What one attempt returned. */
  async output(execution: number, options?: CallOptions): Promise<unknown> {
    return valueOf((await this.#calls.ask(service.getExecution, { id: execution }, options)).output);
  }

  /** What an attempt has written, piece by piece; with `follow` until it ends. */
  logs(id: string, options?: LogOptions): AsyncGenerator<string, void> {
    return readLog(this.#calls, id, options);
  }

  /** Ends its connections. A program that does not call it ends all the same. */
  close(): void {
    this.#calls.close();
  }
}

let shared: Client | undefined;

/** The client that the environment describes. */
export function sharedClient(): Client {
  return (shared ??= new Client());
}

function draft<Input, Output>(type: TypeOf<Input, Output>, input: Input, policies: Policies, when?: When) {
  if (typeof type === 'string') return specOf(type, input, policies, when);
  if ('steps' in type) return { ...specOf('steps', input, policies, when), steps: type.steps };
  return specOf(type.type, input, { ...type.policies, ...policies }, when);
}

async function* pages<Item>(
  read: (pageToken: string) => Promise<{ items: Item[]; next: string }>,
): AsyncGenerator<Item, void> {
  let next = '';
  do {
    const page = await read(next);
    yield* page.items;
    next = page.next;
  } while (next);
}
