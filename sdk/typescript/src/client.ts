// What can be asked of a cluster: submit and schedule tasks, look at them, stop them, have their results.
import { randomUUID } from 'node:crypto';
import { CONNECT, OF_SCHEDULER, describedCluster, type Connect } from './access.js';
import { Blobs } from './blobs/blobs.js';
import type { Store } from './blobs/store.js';
import { SELECTION, act, count, filterOf } from './bulk.js';
import type { BulkAction, BulkOptions, BulkResult, Selection } from './bulk.js';
import { CALL, Calls, type Accepted, type CallOptions } from './calls.js';
import { draft, hasSchema, nameOf, oneOff, refusal, resolved, sendBatch, withDefaults } from './drafts.js';
import type { AnyType, BatchItem, OutputOf, TypeOf } from './drafts.js';
import { BatchRefused, DTaskError, TaskFailed, WaitTimeout } from './errors.js';
import { watchEvents, type EventOptions, type Events } from './events.js';
import { outputOf, workflowResult } from './final-steps.js';
import { hookFields, type Hooks } from './hooks.js';
import {
  readJournal,
  sendEvent,
  type JournalChange,
  type SendOptions,
  type SendOutcome,
} from './durable/journal.js';
import type { Json } from './json.js';
import { readLog, type LogOptions } from './logs.js';
import { checkMiddleware, submit, withRegistered, type Middleware } from './middleware.js';
import { checkOptions, defined, overlay, type Known } from './options.js';
import { incomplete, pages } from './pages.js';
import { Queue, queueInfo, type QueueInfo, type WorkerInfo } from './queues.js';
import { resultOf, resultTextOf } from './results.js';
import { declareSchedule } from './schedules.js';
import { checkWhen, type When } from './spec.js';
import { checkNamespace, ownSuccessor } from './submit-checks.js';
import { Submitted } from './submitted.js';
import { POLICIES, TRACE_CONTEXT, type Policies, type TraceContext } from './task-fields.js';
import { performance } from './timers.js';
import { millis, optional, type Duration, type Moment } from './times.js';
import { update, type UpdateOptions } from './update.js';
import { encode } from './values.js';
import { executionInfo, progressInfo, runInfo, stepInfo, taskInfo } from './views.js';
import type { Execution, Progress, RunInfo, StepInfo, TaskInfo } from './views.js';
import { QueueService, TaskService as service, WorkerAdminService } from './wire/schema.js';
import type { Run as StoredRun, Task as StoredTask } from './wire/schema.js';
import { waitingForTask } from './worker/capture.js';

/** One answer waits this long at most; then it is asked again. */
const WAIT_MAX = 30_000;
/** The milliseconds that a wait gets beyond its timeout to read a task that has finished. */
const READ_MAX = 5_000;

/** The hooks apply to every task and schedule of this client, unless it sets that hook itself or to `null`. */
export interface ClientOptions extends Connect, Hooks {
  /** Wraps each submit, inside the middleware of `use`. The first entry is the outermost. */
  middleware?: Middleware[];
  /** Keeps values of more than 60 KiB. Default: a `FolderStore` at `DTASK_STORE`, if that is set. */
  store?: Store | null | undefined;
}

export interface SubmitOptions extends Policies, TraceContext, CallOptions {
  /** Names the task for good: the same id with the same input is accepted once. */
  id?: string;
  /** Not before this moment. */
  at?: Moment;
  /** Not before so much time has passed. */
  in?: Duration;
}
export type ScheduleOptions = Policies & CallOptions;
export type BatchOptions = ScheduleOptions & TraceContext;

export interface ResultOptions extends CallOptions {
  /** A certain run; the latest one unless told. */
  run?: number;
  /** How long to wait. Without it the wait lasts as long as the task. */
  timeout?: Duration;
}

/** Which tasks are listed. */
export interface Filter extends Selection, CallOptions {
  /** With what their functions get. */
  withInput?: boolean;
}

const CLIENT: Known<ClientOptions> = {
  ...CONNECT,
  middleware: '[tracing()]',
  store: true,
  onFinish: true,
  onFailure: true,
};
const SCHEDULE: Known<ScheduleOptions> = { ...POLICIES, ...CALL };
const BATCH: Known<BatchOptions> = { ...SCHEDULE, ...TRACE_CONTEXT };
const SUBMIT: Known<SubmitOptions> = { id: true, at: true, in: true, ...BATCH };
const RESULT: Known<ResultOptions> = { run: true, timeout: true, ...CALL };
const ITEM: Known<BatchItem> = {
  type: true,
  input: true,
  id: true,
  at: true,
  in: true,
  ...POLICIES,
  ...TRACE_CONTEXT,
};
const FILTER: Known<Filter> = { ...SELECTION, withInput: true, ...CALL };

/** The connections of a client, for the SDK's own requests. */
export let callsOf: (client: Client) => Calls;

/** Checks the options of one submit, adds the defaults, and calls `send` through the client's middleware. */
export let submissionOf: <Result extends Submitted>(
  client: Client,
  type: AnyType,
  input: unknown,
  given: SubmitOptions,
  send: (type: AnyType, options: SubmitOptions, generatedId: string) => Promise<Result>,
) => Promise<Result>;

export class Client {
  readonly #calls: Calls;
  readonly #middleware: readonly Middleware[];
  readonly #hooks: Hooks;

  static {
    callsOf = (client) => client.#calls;
    submissionOf = (client, named, input, given, send) => {
      const type = resolved(named, client.#calls);
      checkOptions('submit', given, SUBMIT, client.#leftToMiddleware(given));
      // An id makes a resend harmless. A `requestId` would too, but it costs the cluster a second commit.
      const generatedId = randomUUID();
      const options = withDefaults(type, client.#hooks, given);
      const request = { type: nameOf(type), inputs: [input], options, generatedId };
      return submit(withRegistered(client.#middleware), request, (final) => send(type, final, generatedId));
    };
  }

  constructor(options: ClientOptions = {}) {
    checkOptions('Client', options, CLIENT, OF_SCHEDULER);
    this.#calls = new Calls(describedCluster(options), new Blobs(options.store, 'client'));
    this.#middleware = checkMiddleware(options.middleware);
    this.#hooks = defined({ onFinish: options.onFinish, onFailure: options.onFailure }) as Hooks;
    hookFields('Client', this.#hooks);
  }

  /** Has a task run: now, or as the options say. It is on the disks of a majority when this resolves. */
  async submit<Input, Output>(
    type: TypeOf<Input, Output>,
    input: Input,
    given: SubmitOptions = {},
  ): Promise<Submitted<Json<Output>>> {
    return submissionOf(this, type, input, given, async (type, options, generatedId) => {
      const { id = generatedId, at, signal } = options;
      const delay = (at ?? undefined) === undefined ? options.in : undefined;
      const place = { type: nameOf(type), name: 'input' };
      const task = Object.assign(oneOff('submit', type, input, place, options), { id });
      const error = hasSchema(type) && (await refusal(type, input, place, task));
      if (error) throw error;
      if (id?.includes('/')) await checkNamespace(this.#calls, task, { signal });
      // With the delay itself, the cluster recognizes a repeat although its start time is later.
      const accepted = await this.#calls.submit(task, optional(millis, delay ?? undefined), { signal });
      // The cluster reports a resend as a repeat, but only this call can have used the id.
      accepted.created ||= accepted.id === generatedId;
      const dropped = !accepted.created && (await ownSuccessor(this.#calls, task, accepted, { signal }));
      if (dropped) throw dropped;
      return this.#handle<Json<Output>>(accepted, type);
    });
  }

  /**
   * Submits one task for each input, up to 10,000 at once. Each is accepted or refused by itself, in order. If any
   * is refused, it rejects with `BatchRefused`.
   */
  async submitMany<Input, Output>(
    named: TypeOf<Input, Output>,
    inputs: Input[],
    given: BatchOptions = {},
  ): Promise<Submitted<Json<Output>>[]> {
    checkOptions('submitMany', given, BATCH, this.#leftToMiddleware(given));
    const requestId = randomUUID();
    const type = resolved(named, this.#calls);
    const request = { type: nameOf(type), inputs, options: withDefaults(type, this.#hooks, given) };
    return submit(withRegistered(this.#middleware), request, async ({ signal, ...options }) => {
      checkOptions(`task ${request.type}`, options, BATCH);
      const items = inputs.map((input) => ({ type, input, options }));
      return this.#handles<Json<Output>>(items, await sendBatch(this.#calls, items, { requestId, signal }));
    }).then(allAccepted);
  }

  /**
   * Submits up to 10,000 tasks, each with its own type, id and options. It treats refusals as `submitMany` does.
   * An item's options override those of the batch, except that `require`, `prefer` and `tags` are merged.
   */
  async submitBatch<Types extends readonly AnyType[]>(
    items: readonly [...{ [At in keyof Types]: BatchItem<Types[At]> }],
    given: BatchOptions = {},
  ): Promise<{ -readonly [At in keyof Types]: Submitted<Json<OutputOf<Types[At]>>> }> {
    checkOptions('submitBatch', given, BATCH, this.#leftToMiddleware(given));
    const list = items as readonly BatchItem[];
    for (const [at, item] of list.entries()) {
      checkOptions(`submitBatch: item ${at}`, item, ITEM);
      if (!item?.type) throw new TypeError(`submitBatch: item ${at} has no type; pass { type, input }`);
    }
    const requestId = randomUUID();
    const request = { type: 'batch', inputs: list.map(({ input }) => input), options: given };
    return submit(withRegistered(this.#middleware), request, async ({ signal, ...shared }) => {
      const tasks = list.map(({ type: named, input, ...own }) => {
        const type = resolved(named, this.#calls);
        return { type, input, options: withDefaults(type, this.#hooks, overlay(shared, own)) };
      });
      return this.#handles(tasks, await sendBatch(this.#calls, tasks, { requestId, signal }));
    }).then(allAccepted) as never;
  }

  #handles<Output>(
    items: { type: AnyType }[],
    results: (Accepted | DTaskError)[],
  ): (Submitted<Output> | DTaskError)[] {
    return results.map((it, at) => (it instanceof DTaskError ? it : this.#handle(it, items[at]!.type)));
  }

  /** A handle whose first read of the result uses the one that the node pushes, if there is one. */
  #handle<Output>({ id, created, push }: Accepted, type: AnyType): Submitted<Output> {
    return new Submitted(this, { id, created }, async (options = {}) => {
      checkOptions('result', options, RESULT);
      this.#calls.demand.onRead();
      const { run, timeout, signal } = options;
      const pushed = run === undefined ? push : undefined;
      push = undefined;
      if (!pushed) return this.result<Output>(id, options);
      const [began, limit] = [performance.now(), timeout === undefined ? Infinity : millis(timeout)];
      const output = await waitingForTask(pushed.take(limit, signal));
      if (output)
        return resultOf(await this.#calls.blobs.load(output, signal), { id, type: nameOf(type) }) as Output;
      const left = Math.max(0, Math.ceil(began + limit - performance.now()));
      return this.result<Output>(id, timeout === undefined ? options : { signal, timeout: left });
    });
  }

  /**
   * Has a task run by a schedule. What the id's schedule was before is changed to this.
   * Throws `TERMINAL` if the schedule was cancelled, or has ended and cannot take new fire times.
   */
  async schedule<Input, Output>(
    id: string,
    when: When,
    named: TypeOf<Input, Output>,
    input: Input,
    options: ScheduleOptions = {},
  ): Promise<Submitted<Json<Output>>> {
    checkOptions('schedule', options, SCHEDULE);
    if (!id)
      throw new TypeError('schedule: the id is empty; pass one, so that the next call finds the schedule');
    const { signal, ...policies } = options;
    const type = resolved(named, this.#calls);
    const place = { type: nameOf(type), name: 'input' };
    const times = checkWhen(`schedule ${id}`, when);
    const task = { ...draft(type, input, place, withDefaults(type, this.#hooks, policies), times), id };
    const error = hasSchema(type) && (await refusal(type, input, place, task));
    if (error) throw error;
    await checkNamespace(this.#calls, task, { signal });
    return new Submitted(this, { id, created: await declareSchedule(this.#calls, task, { signal }) });
  }

  /** Middleware may remove an option of its own, so these options are checked only after it has run. */
  #leftToMiddleware(options: object): string[] {
    return withRegistered(this.#middleware).some((it) => it.submit) ? Object.keys(options ?? {}) : [];
  }

  /** Waits for a run's end: what the function returned, or `TaskFailed`. */
  async result<Output = unknown>(id: string, options: ResultOptions = {}): Promise<Output> {
    checkOptions('result', options, RESULT);
    const { output, type } = await this.#output(id, options);
    return resultOf(output, { id, type }) as Output;
  }

  /** Like `result`, but returns text, such as a command's `1.10`. A JSON string is returned as its content. */
  async resultText(id: string, options: ResultOptions = {}): Promise<string> {
    checkOptions('resultText', options, RESULT);
    const { output, type } = await this.#output(id, options);
    return resultTextOf(output, { id, type });
  }

  async #output(id: string, options: ResultOptions): Promise<{ output: Uint8Array; type: string }> {
    const { signal } = options;
    const { run, task, output } = succeeded(id, await this.#ended(id, options, true));
    if (task.broadcast) throw new TypeError(noSingleResult(id));
    // A wait returns only the output of the latest run, and only if the node can read it.
    const ask = { taskId: id, run, orderBy: 'id desc', pageSize: 1, view: 'full' as const };
    const read = async () => (await this.#calls.ask(service.listExecutions, ask, { signal })).executions[0];
    return {
      output: await this.#calls.blobs.load(output ?? (await outputOf(id, read)), signal),
      type: task.type,
    };
  }

  /**
   * Waits for a workflow's end and returns the result of its final step, or an object by step name if it has
   * several. A final step is one that no other step depends on, leaving out cleanup steps. One that did not
   * succeed has the result `undefined`. For a task without steps, this is the same as `result`.
   */
  async lastResult<Output = unknown>(id: string, options: ResultOptions = {}): Promise<Output> {
    checkOptions('lastResult', options, RESULT);
    const { signal } = options;
    const { run } = succeeded(id, await this.#ended(id, options, true));
    const task = await this.#calls.ask(service.getTask, { id }, { signal });
    if (task.steps.length === 0) return this.result<Output>(id, { run, signal });
    const graph = await this.#calls.ask(service.getGraph, { id, run }, { signal });
    return (await workflowResult(this.#calls, { id, steps: task.steps }, graph.steps, { signal })) as Output;
  }

  /** Waits for a run's end, however it ends. */
  async wait(id: string, options: ResultOptions = {}): Promise<RunInfo> {
    checkOptions('wait', options, RESULT);
    const { run } = await this.#ended(id, options);
    return runInfo(run);
  }

  async #ended(
    id: string,
    { run, timeout, signal }: ResultOptions,
    includeExecution = false,
  ): Promise<Ended> {
    let until = timeout === undefined ? Infinity : performance.now() + millis(timeout);
    for (let isExtended = false; ;) {
      const wait = Math.max(0, Math.min(WAIT_MAX, until - performance.now()));
      const ask = { id, run, timeout: Math.ceil(wait), includeExecution };
      const answer = this.#calls.ask(service.waitTask, ask, { signal, wait });
      const { done, task, execution, errorClass } = await waitingForTask(answer);
      if (done && task?.lastRun) {
        if (run === undefined || task.lastRun.run === run) {
          return { run: task.lastRun, task, output: execution?.output, errorClass };
        }
        for await (const it of this.#runs(id, { signal }))
          if (it.run === run) return { run: it, task, errorClass };
      }
      if (done) throw new TaskFailed(id, run ?? 0, 'cancelled', 'the task never ran');
      if (performance.now() < until) continue;
      if (isExtended || task?.finishedAt === undefined)
        throw new WaitTimeout(`timed out waiting for task ${id} to finish`);
      // The time ran out while the node was reading a task that has finished.
      [until, isExtended] = [performance.now() + READ_MAX, true];
    }
  }

  async get(id: string, options?: CallOptions): Promise<TaskInfo> {
    checkOptions('get', options, CALL);
    return taskInfo(this.#calls, await this.#calls.ask(service.getTask, { id }, options), options?.signal);
  }

  /** The progress of the task's latest attempt, or `undefined` if that has reported none. */
  async progress<Data = unknown>(id: string, options?: CallOptions): Promise<Progress<Data> | undefined> {
    checkOptions('progress', options, CALL);
    const ask = { taskId: id, orderBy: 'id desc', pageSize: 1, view: 'brief' as const };
    const { executions, partial } = await this.#calls.ask(service.listExecutions, ask, options);
    // An attempt leaves memory only after the earlier ones, so one that is listed is the latest.
    const [latest] = executions;
    if (partial && !latest) throw incomplete(`the attempts of task ${id}`);
    return latest?.progress ? (progressInfo(latest.progress) as Progress<Data>) : undefined;
  }

  /** Changes a schedule, or a one-off task that has not started. Options that are left out keep their values. */
  async update(id: string, changes: UpdateOptions): Promise<TaskInfo> {
    return taskInfo(this.#calls, await update(this.#calls, id, changes));
  }

  /** Ends a task, or one run of a schedule. What runs is asked to end; this does not wait for that. */
  async cancel(id: string, options: CallOptions & { run?: number } = {}): Promise<TaskInfo> {
    checkOptions('cancel', options, { run: true, ...CALL });
    const { run, signal } = options;
    const ask = { id, run, requestId: randomUUID() };
    return taskInfo(this.#calls, await this.#calls.ask(service.cancelTask, ask, { signal }));
  }

  /** Sends an event to a durable run, which receives it from `Flow.event`. Without a store, the limit is 256 KiB. */
  send(id: string, name: string, value?: unknown, options: SendOptions = {}): Promise<SendOutcome> {
    return sendEvent(this.#calls, { id, name, value }, options);
  }

  /** The changes to the journal of a durable task's latest run, or of `run`, oldest first. */
  journal(id: string, options: CallOptions & { run?: number } = {}): AsyncGenerator<JournalChange, void> {
    return readJournal(this.#calls, id, options);
  }

  /** Runs a task now, beside its schedule. The answer's `lastRun` is the new run. */
  async trigger(id: string, options?: CallOptions): Promise<TaskInfo> {
    checkOptions('trigger', options, CALL);
    return taskInfo(
      this.#calls,
      await this.#calls.ask(service.triggerTask, { id, requestId: randomUUID() }, options),
    );
  }

  /**
   * Repeats a run that has ended: the latest one unless told; of its steps those that did not succeed.
   * A `payload` replaces the input of that run. A durable task reuses its journal: none of it with `allSteps`,
   * and with `from` the entries before the call that has this full name.
   */
  async retry(
    id: string,
    options: CallOptions & { run?: number; allSteps?: boolean; from?: string; payload?: unknown } = {},
  ): Promise<TaskInfo> {
    checkOptions('retry', options, { run: true, allSteps: true, from: true, payload: true, ...CALL });
    const { run, allSteps, from, signal } = options;
    if (from === '') throw new TypeError('retry: from is empty; pass the name of a call, or leave it out');
    const payload = encode(options.payload, { type: '', name: 'payload' });
    const ask = { id, run, allSteps, fromStep: from, payload, requestId: randomUUID() };
    return taskInfo(this.#calls, await this.#calls.ask(service.retryTask, ask, { signal }));
  }

  /** Holds a task's runs and stops its clock, until `resume`. What runs goes on. */
  async pause(id: string, options: CallOptions & { note?: string } = {}): Promise<TaskInfo> {
    checkOptions('pause', options, { note: true, ...CALL });
    const { note, signal } = options;
    return taskInfo(this.#calls, await this.#calls.ask(service.pauseTask, { id, note }, { signal }));
  }

  /** Lets a task go on. Fire times that passed are skipped, or judged by its `misfire`. */
  async resume(id: string, options: CallOptions & { missed?: 'skip' | 'run' } = {}): Promise<TaskInfo> {
    checkOptions('resume', options, { missed: true, ...CALL });
    const { missed, signal } = options;
    return taskInfo(this.#calls, await this.#calls.ask(service.resumeTask, { id, missed }, { signal }));
  }

  /** Removes a task; its id is free from then on. One that runs only with `cancel`. */
  async delete(id: string, options: CallOptions & { cancel?: boolean } = {}): Promise<void> {
    checkOptions('delete', options, { cancel: true, ...CALL });
    const { cancel, signal } = options;
    await this.#calls.ask(service.deleteTask, { id, cancel }, { signal }).catch((error) => {
      if (!(error instanceof DTaskError && error.reason === 'NOT_FOUND' && error.isRepeat)) throw error;
    });
  }

  /** Tasks that match, the newest first. Throws `HISTORY_UNAVAILABLE` after the last one if some may be missing. */
  async *list(options: Filter = {}): AsyncGenerator<TaskInfo, void> {
    checkOptions('list', options, FILTER);
    const { signal, withInput, ...selection } = options;
    const ask = { ...filterOf('list', selection), view: withInput ? 'full' : 'brief' } as const;
    for await (const { tasks } of pages(this.#calls, 'the tasks', service.listTasks, ask, { signal })) {
      for (const task of tasks) {
        signal?.throwIfAborted();
        yield taskInfo(this.#calls, task, signal);
      }
    }
  }

  /** The runs of a task, the latest first. */
  async *runs(id: string, options?: CallOptions): AsyncGenerator<RunInfo, void> {
    checkOptions('runs', options, CALL);
    for await (const run of this.#runs(id, options)) yield runInfo(run);
  }

  async *#runs(id: string, options?: CallOptions): AsyncGenerator<StoredRun, void> {
    const ask = { taskId: id, orderBy: 'run desc' };
    for await (const { runs } of pages(this.#calls, `the runs of task ${id}`, service.listRuns, ask, options))
      yield* runs;
  }

  /** The attempts of a task, the latest first. */
  async *executions(id: string, options?: CallOptions): AsyncGenerator<Execution, void> {
    checkOptions('executions', options, CALL);
    const ask = { taskId: id, orderBy: 'id desc', view: 'full' as const };
    const all = pages(this.#calls, `the attempts of task ${id}`, service.listExecutions, ask, options);
    for await (const { executions } of all)
      for (const execution of executions) yield executionInfo(this.#calls, execution, options?.signal);
  }

  /** The steps of the latest run, or of a certain one, by their names. */
  async steps(id: string, options: CallOptions & { run?: number } = {}): Promise<Record<string, StepInfo>> {
    checkOptions('steps', options, { run: true, ...CALL });
    const { run, signal } = options;
    const { steps } = await this.#calls.ask(service.getGraph, { id, run }, { signal });
    return Object.fromEntries(steps.map((step) => [step.name, stepInfo(step)]));
  }

  /** What one attempt returned. */
  async output(execution: number, options?: CallOptions): Promise<unknown> {
    checkOptions('output', options, CALL);
    const { output, taskId } = await this.#calls.ask(service.getExecution, { id: execution }, options);
    return resultOf(await this.#calls.blobs.load(output, options?.signal), { id: taskId });
  }

  /** What an attempt has written, piece by piece; with `follow` until it ends. */
  logs(id: string, options?: LogOptions): AsyncGenerator<string, void> {
    return readLog(this.#calls, id, options);
  }

  /**
   * Applies an action to all tasks that match. `cancel`, `delete` and `erase` select schedules only with
   * `recurring` or `failing`. Without a `status`, `retry` selects failed tasks, `delete` selects all, and the
   * others select unfinished tasks.
   */
  bulk(action: BulkAction, filter: Selection, options: BulkOptions = {}): Promise<BulkResult> {
    return act(this.#calls, action, filter, options);
  }

  /** The exact number of tasks that match. */
  count(filter: Selection = {}, options: CallOptions = {}): Promise<number> {
    return count(this.#calls, filter, options);
  }

  /** The queue with this name, for counts, pauses, limits and purges. */
  queue(name: string): Queue {
    return new Queue(this.#calls, name);
  }

  /** The queues that are paused, have a limit, or have ready or running runs. */
  async queues(options?: CallOptions): Promise<QueueInfo[]> {
    checkOptions('queues', options, CALL);
    return (await this.#calls.ask(QueueService.listQueues, {}, options)).queues.map(queueInfo);
  }

  /** The workers of the cluster, sorted by name. */
  async workers(options?: CallOptions): Promise<WorkerInfo[]> {
    checkOptions('workers', options, CALL);
    return (await this.#calls.ask(WorkerAdminService.listWorkers, {}, options)).workers;
  }

  /** Streams status changes until you leave the loop. After a lost connection, it resumes without a gap. */
  events(options?: EventOptions): Events {
    return watchEvents(this.#calls, options);
  }

  /** Closes its connections at once. Idle ones close by themselves, and never keep the process alive. */
  close(): void {
    this.#calls.close();
  }
}

/** A finished run. A node sends its output or the class of its error only on request. */
interface Ended {
  run: StoredRun;
  task: StoredTask;
  output?: Uint8Array | undefined;
  errorClass: string;
}

/** Throws `TaskFailed` unless the run has succeeded. */
function succeeded(id: string, { run: { status, reason, run }, task, output, errorClass }: Ended) {
  if (status === 'succeeded') return { run, task, output };
  throw new TaskFailed(id, run, status as TaskFailed['status'], reason, errorClass);
}

function allAccepted<Output>(outcomes: (Submitted<Output> | DTaskError)[]): Submitted<Output>[] {
  // Middleware may return any value.
  if (Array.isArray(outcomes) && outcomes.some((it) => it instanceof DTaskError))
    throw new BatchRefused(outcomes);
  return outcomes as Submitted<Output>[];
}

let shared: Client | undefined;

/** The client that the environment describes. */
export function sharedClient(): Client {
  return (shared ??= new Client());
}

export function noSingleResult(id: string): string {
  const advice = 'use client.wait(id), then client.steps(id) and client.output(step.execution)';
  return `task ${id} succeeded, but it is a broadcast and has one result per worker; ${advice}`;
}
