// Runs a durable function on a real scheduler: once without a fault, and then once for each fault that it can meet.
import { inspect } from 'node:util';
import type { Store } from '../../blobs/store.js';
import { Client } from '../../client.js';
import { Again, Fail } from '../../errors.js';
import type { Json } from '../../json.js';
import type { Middleware } from '../../middleware.js';
import { checkOptions, type Known } from '../../options.js';
import type { Context, Runnable, Task } from '../../task.js';
import { clearTimeout, race, setTimeout } from '../../timers.js';
import { millis, type Duration } from '../../times.js';
import { TaskSpec, type JournalWritten } from '../../wire/schema.js';
import { Diverged } from '../../worker/durable/halts.js';
import { escapeName } from '../../worker/durable/names.js';
import { Worker, writesOf } from '../../worker/worker.js';
import { isAnnotation } from '../../worker/durable/entries.js';
import type { Write } from '../../worker/durable/writes.js';
import { isolated } from '../isolation.js';
import { connected, startScheduler, type Scheduler } from '../scheduler.js';

/** A scenario may have this many attempts and writes, including those of its children. */
const WORK_MAX = 10_000;
/** The clock advances by each of these in turn until the run has finished. They add up to 12 years. */
const SKIPS = [0, ...Array.from({ length: 9 }, (_, power) => 4_000 * 8 ** power), '3650d'];
/** A child that no worker runs, so that a race can time out. */
const NEVER = TaskSpec.encode({ type: 'dtask-explore-never' });
/** Options of the task that would reach outside a scenario, or keep it from running. */
const DROPPED = ['notify', 'unique', 'uniqueFor', 'afterTask', 'onUpstreamFailure'];
/** The parts of task ids and idempotency keys that differ between scenarios. */
const VARYING = /explore-\d+(~\w+\.\d+)?|@\d{16,}/g;
/** Makes `inspect` write a whole value. Unlike JSON, it also writes a `bigint`. */
const EXACTLY = { depth: null, maxArrayLength: null, maxStringLength: null, compact: false, sorted: true };

export interface ExploreOptions<Output = unknown> {
  /** The children and compensations of the function, or fakes with the same types. */
  tasks?: Runnable[];
  /** Values by event name, or `[name, value]` pairs. Each is sent once, when the function waits for its name. */
  events?: Record<string, unknown> | (readonly [name: string, value?: unknown])[];
  /** Called after each scenario. Check and reset the state of your fakes in it. */
  afterEach?: (scenario: Scenario<Output>) => unknown;
  /** `explore` rejects if it needs more. A record needs 3 scenarios, and a timeout needs 1. Default: 200. */
  maxScenarios?: number;
  /** `explore` rejects if a scenario takes longer in real time. Default: `60s`. */
  timeout?: Duration;
  /** Wraps each attempt, inside the middleware of `use`. */
  middleware?: Middleware[];
  /** As for a `Worker`. */
  store?: Store | null | undefined;
  /** See `SchedulerOptions`. */
  binary?: string;
}

const EXPLORE: Known<ExploreOptions> = {
  tasks: '[refund]',
  events: true,
  afterEach: true,
  maxScenarios: true,
  timeout: true,
  middleware: '[tracing()]',
  store: true,
  binary: true,
};

/** One run of the function, with at most one fault. */
export interface Scenario<Output = unknown> {
  fault: 'none' | 'crash before' | 'crash after' | 'cancel after' | 'timeout of';
  /** The full name of the journal entry at which the fault occurs. */
  at: string;
  /** Set if sleeps returned at once, without a replay. Variables that every other scenario loses then survive. */
  skippedSleeps?: true;
  /** `stuck` means that the run waits for something that never comes, such as an event that was not given. */
  status: 'succeeded' | 'failed' | 'cancelled' | 'diverged' | 'stuck';
  result: Output | undefined;
  /** Why the run did not succeed. */
  error: string;
  /** The steps whose body completed more than once. Their effects must be idempotent. */
  repeated: string[];
  /** The compensations that ran, in their order. */
  compensations: string[];
  /** Those of them that did not succeed. */
  failedCompensations: string[];
}

export interface Exploration<Output = unknown> {
  /** The first one has no fault. */
  scenarios: [Scenario<Output>, ...Scenario<Output>[]];
  /** The scenarios in which a replay did not match the journal. */
  divergences: Scenario<Output>[];
  /** The other scenarios in which a crash changed the status, the result or the compensations. */
  differences: Scenario<Output>[];
  /** Throws for a divergence, a difference, a failed compensation, or another status of the first scenario. */
  assert(status?: Scenario['status']): void;
}

type Fault = Pick<Scenario, 'fault' | 'at' | 'skippedSleeps'>;

/**
 * Runs a durable function, and then again with a crash before and after each record, a cancel after each record,
 * and each timeout expiring. It starts a scheduler with a simulated clock, and runs children as real tasks.
 */
export async function explore<Input, Output, Parsed = Input>(
  task: Task<Input, Output, Parsed>,
  input: Input,
  options: ExploreOptions<Json<Output>> = {},
): Promise<Exploration<Json<Output>>> {
  checkOptions('explore', options, EXPLORE);
  if (!task?.durable)
    throw new TypeError('explore: pass the result of durable(); test other tasks with run()');
  const { events = [], afterEach, maxScenarios = 200, middleware = [], binary, store } = options;
  const tasks = [task, ...(options.tasks ?? []).filter((it) => it !== task)];
  const timeout = millis(options.timeout ?? '60s');
  const policies = Object.fromEntries(Object.entries(task.policies).filter(([it]) => !DROPPED.includes(it)));
  const standalone: typeof task = Object.create(task, { policies: { value: policies } });
  const given = Array.isArray(events) ? events : Object.entries(events);
  const scheduler = await startScheduler({ clock: new Date(), store, ...(binary && { binary }) });
  const client = new Client(scheduler);
  const trials: Trial[] = [];
  let worker: Worker | undefined;
  try {
    const observer: Middleware = { execute: (context, next) => trials.at(-1)!.attempt(context, next) };
    const { servers } = scheduler;
    worker = new Worker({
      servers,
      tasks,
      store,
      queues: [],
      middleware: [...middleware, observer],
      notify: () => {},
    });
    const writes = writesOf(worker);
    const send = writes.send.bind(writes);
    writes.send = (write) => trials.at(-1)!.write(write, send);
    await Promise.race([connected(scheduler.page), isolated(servers, () => worker!.run())]);

    const scenarios: Scenario<Json<Output>>[] = [];
    const faults: Fault[] = [{ fault: 'none', at: '' }];
    for (const fault of faults) {
      const id = `explore-${trials.length}`;
      // The crash before the first record replays nothing. A run that has failed may need time to reach a deadline.
      const skipsSleeps = scenarios.length === 1 && scenarios[0]!.status === 'succeeded';
      const trial = new Trial(client, id, fault, { tasks, events: [...given], maxScenarios, skipsSleeps });
      trials.push(trial);
      await client.submit(standalone, input, { id, retain: 'forever' });
      const scenario = (await trial.finish(scheduler, timeout)) as Scenario<Json<Output>>;
      if (fault.fault === 'none') {
        if (scenario.status === 'stuck')
          throw new Error(
            `explore: ${task.type} never finishes (${scenario.error}); pass its events in \`events\``,
          );
        if (scenario.status !== 'diverged') faults.push(...trial.faults);
      }
      scenarios.push(scenario);
      try {
        await afterEach?.(scenario);
      } catch (cause) {
        throw new Error(`explore: afterEach failed for ${describe(scenario)}\n${String(cause)}`, { cause });
      }
    }
    const unused = given.find((event) => trials.every((it) => it.plan.events.includes(event)));
    if (unused && scenarios[0]!.status === 'succeeded')
      throw new Error(`explore: no scenario waited for the event ${unused[0]}; check its name, or remove it`);
    return report(scenarios as Exploration<Json<Output>>['scenarios']);
  } finally {
    await worker?.stop().catch(() => {});
    client.close();
    await scheduler.stop();
  }
}

/** A scenario in progress. It sees each attempt and each journal write of the worker. */
class Trial {
  /** The faults that can occur on the path that this run has taken. */
  readonly faults: Fault[] = [];
  /** The fencing token of the latest attempt of the function itself, as opposed to its children. */
  #token = 0;
  #work = 0;
  #isInjected = false;
  readonly #steps: string[] = [];
  /** Once this is set, every attempt fails permanently, which ends the run. */
  #fatal: Error | undefined;
  #expire!: (error: Error) => void;
  /** Rejects when the scenario has run out of real time. */
  readonly #expired = new Promise<never>((_, reject) => (this.#expire = reject));

  constructor(
    readonly client: Client,
    readonly id: string,
    readonly fault: Fault,
    readonly plan: {
      tasks: Runnable[];
      events: (readonly [string, unknown?])[];
      maxScenarios: number;
      skipsSleeps: boolean;
    },
  ) {}

  async attempt({ taskId, fencingToken }: Context, next: () => Promise<unknown>): Promise<unknown> {
    if (taskId === this.id) this.#token = fencingToken;
    this.#count();
    try {
      // A worker exits its process if it has to stop an attempt that does not end.
      return await race([next(), this.#expired]);
    } catch (error) {
      if (error instanceof Diverged) this.#fatal ??= error;
      throw error;
    }
  }

  /** Rejecting with `Again` is a crash: the function runs no further code, and another attempt replays it. */
  async write(write: Write, send: (write: Write) => Promise<JournalWritten>): Promise<JournalWritten> {
    const { tasks, events, maxScenarios } = this.plan;
    const entries = write.entries ?? [];
    const record = entries.find((it) => !isAnnotation(it));
    if (!record) return send(write);
    this.#count();
    for (const { type } of write.tasks?.map((it) => TaskSpec.decode(it)) ?? []) {
      if (!tasks.some((it) => it.type === type))
        this.#abort(`the task type ${type} is missing; pass it in \`tasks\``);
    }
    if (write.token !== this.#token) return send(write);
    const { name: at = '', kind, afterMs } = record;
    if (kind === 'step') this.#steps.push(at);
    const fault = at === this.fault.at && !this.#isInjected ? this.fault.fault : 'none';
    this.#isInjected ||= fault !== 'none';
    if (fault === 'crash before') throw new Again(0);
    this.faults.push(
      { fault: 'crash before', at },
      { fault: 'crash after', at },
      { fault: 'cancel after', at },
    );
    if (kind !== 'timer' && afterMs !== undefined) this.faults.push({ fault: 'timeout of', at });
    if (this.fault.fault === 'none' && !(this.faults.length < maxScenarios))
      this.#abort(
        `the function needs more than ${maxScenarios} scenarios; use a smaller input, or raise maxScenarios`,
      );
    if (fault === 'timeout of') return send({ ...write, tasks: write.tasks?.map(() => NEVER) });
    // A child may need the time that its parent sleeps.
    if (entries.some((it) => it.kind === 'child')) this.plan.skipsSleeps = false;
    if (kind === 'timer' && this.plan.skipsSleeps) {
      this.fault.skippedSleeps = true;
      return send({ ...write, entries: entries.with(-1, { ...record, afterMs: 0 }) });
    }
    // An event that is sent before its wait is recorded wins a race in every scenario.
    const awaited = entries
      .filter((it) => it.kind === 'event')
      .map((it) => /([^/#]+)(#\d+)?$/.exec(it.name!)![1]);
    const due =
      fault === 'cancel after' ? -1 : events.findIndex(([name]) => awaited.includes(escapeName(name)));
    if (due >= 0)
      await this.client
        .send(this.id, ...events.splice(due, 1)[0]!)
        .catch((error: Error) => this.#abort(error.message));
    const written = await send(write);
    if (fault === 'none' || written.error) return written;
    if (fault === 'cancel after') await this.client.cancel(this.id);
    throw new Again(0);
  }

  /** The clock advances only while no attempt runs, so the limit is in real milliseconds. */
  async finish(scheduler: Scheduler, timeout: number): Promise<Scenario> {
    const expire = () => {
      this.#fatal = new Error(
        `explore: the scenario with ${faultText(this.fault)} has not finished within ${timeout} ms; ` +
          'replace a step or child that blocks or never ends with a fake, or raise timeout',
      );
      this.#expire(this.#fatal);
    };
    // Node's timers reach no further than 24 days.
    const timer = setTimeout(expire, Math.min(timeout, 2 ** 31 - 1));
    return Promise.race([this.#advance(scheduler), this.#expired]).finally(() => clearTimeout(timer));
  }

  /** Advances the clock until the run has finished, and cancels it if it never does. */
  async #advance(scheduler: Scheduler): Promise<Scenario> {
    const { client, id } = this;
    let task = await client.get(id);
    for (const duration of SKIPS) {
      await scheduler.skip(duration);
      task = await client.get(id);
      if (task.finishedAt) break;
    }
    if (this.#fatal && !(this.#fatal instanceof Diverged)) throw this.#fatal;
    const compensations = [];
    const failedCompensations = [];
    for await (const { name, kind, action } of client.journal(id)) {
      if (kind !== 'compensation') continue;
      if (action === 'waiting') compensations.push(name);
      if (action === 'failed' || action === 'cancelled') failedCompensations.push(name);
    }
    const status = this.#fatal ? 'diverged' : task.finishedAt ? (task.status as Scenario['status']) : 'stuck';
    const scenario = {
      ...this.fault,
      status,
      result: status === 'succeeded' ? await client.result(id) : undefined,
      error: this.#fatal?.message ?? task.wait?.message ?? task.lastRun?.reason ?? '',
      repeated: this.#steps.filter((name, at) => this.#steps.indexOf(name) !== at),
      compensations,
      failedCompensations,
    };
    if (!task.finishedAt) {
      this.#fatal = new Error('the scenario has ended');
      await client.cancel(id);
      await scheduler.skip(0);
    }
    return scenario;
  }

  #count(): void {
    if (this.#fatal) throw new Fail(this.#fatal.message);
    if (++this.#work > WORK_MAX)
      this.#abort(`a scenario has more than ${WORK_MAX} attempts and records; use a smaller input`);
  }

  #abort(message: string): never {
    this.#fatal ??= new Error(`explore: ${message}`);
    throw new Fail(message);
  }
}

function report<Output>(scenarios: Exploration<Output>['scenarios']): Exploration<Output> {
  const [first] = scenarios;
  const outcome = ({ status, result, compensations }: Scenario) =>
    inspect([status, result, compensations], EXACTLY).replace(VARYING, '');
  const divergences = scenarios.filter((it) => it.status === 'diverged');
  const differences = scenarios.filter(
    (it) => it.fault.startsWith('crash') && it.status !== 'diverged' && outcome(it) !== outcome(first),
  );
  const assert = (status = 'succeeded') => {
    const uncompensated = scenarios.filter((it) => it.failedCompensations.length > 0);
    const faulty = new Set([...divergences, ...differences, ...uncompensated]);
    if (faulty.size === 0 && first.status === status) return;
    const summary =
      faulty.size > 0
        ? `${faulty.size} of ${scenarios.length} scenarios diverged, differ or have a failed compensation`
        : `expected the status ${status}`;
    const lines = [...new Set([first, ...faulty])].map(describe);
    if (differences.some((it) => it.skippedSleeps))
      lines.push(
        "a replay restores only a step's result and a loop's state, and no variable that they change",
      );
    throw new Error([`explore: ${summary}`, ...lines].join('\n  '));
  };
  return { scenarios, divergences, differences, assert };
}

function faultText({ fault, at, skippedSleeps }: Fault): string {
  if (skippedSleeps) return `${fault} \`${at}\`, and no replay after a sleep`;
  return fault === 'none' ? 'no fault' : `${fault} \`${at}\``;
}

function describe({ status, result, error, ...fault }: Scenario): string {
  const outcome = status === 'succeeded' ? inspect(result, { depth: 5, breakLength: Infinity }) : error;
  return `${faultText(fault)}: ${status}${outcome && `: ${outcome}`}`;
}
