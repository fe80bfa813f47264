// A worker: runs the functions of tasks, keeps their leases, and hands back what it cannot finish.
//
// `link` finds the leader, `attempts` holds what runs and what is not acknowledged; here the two meet.
import { randomBytes } from 'node:crypto';
import { syncBuiltinESMExports } from 'node:module';
import { clusterOf } from '../access.js';
import { Blobs } from '../blobs/blobs.js';
import { Calls } from '../calls.js';
import { checkMiddleware, type Middleware } from '../middleware.js';
import { relaySettingsOf, type Outbox } from '../outbox/outbox.js';
import { Relay } from '../outbox/relay.js';
import type { Runnable } from '../task.js';
import { clearTimeout, setImmediate, setTimeout, sleep } from '../timers.js';
import type { AttemptAssignment, AttemptOutcome, LeaderToWorker, WorkerHello } from '../wire/schema.js';
import type { Draft } from '../wire/message.js';
import { AttemptContext, type Attempt } from './attempt.js';
import { Attempts, type Arrival } from './attempts.js';
import { Capture, exitProcess } from './capture.js';
import { now } from './clock.js';
import { invoke } from './invoke.js';
import { Link, type Speaker } from './link.js';
import { settingsOf, type Settings, type WorkerOptions } from './options.js';
import { Replay } from './durable/replay.js';
import { Scope } from './scope.js';
import { StallDetector } from './stall.js';
import {
  FAREWELL_WAIT,
  KILL_GRACE,
  LOOK_EVERY,
  OUTPUT_PERIOD,
  PROGRESS_PERIOD,
  REPORTS_MAX,
  STOP_GRACE,
  fenceOf,
} from './timings.js';
import { sweepNow } from './unreachable.js';
import { Watchdog } from './watchdog.js';
import { Writes } from './durable/writes.js';

/** The exit code of a process that only its end could free of a function. */
const STUCK = 70;

/** After a signal and the last task the process has this long for what else it does. */
const EXIT_WAIT = 10_000;
/** How often a worker that must exit checks whether its other attempts have ended, in milliseconds. */
const EXIT_POLL = 50;

/** The outcomes that are logged, with their wording. */
const FAILURES: Partial<Record<AttemptOutcome, string>> = {
  failed: 'failed',
  timed_out: 'timed out',
  lost: 'was lost',
};

/** A shutdown on its way. */
interface Drain {
  /** Functions that still run then are asked to end. */
  by: number;
  /** The heartbeat behind `Draining`: its answer says that the leader has read that. */
  marker?: number;
  /** The leader opens nothing further here. */
  isHeard: boolean;
  /** Nothing runs any more: how long to wait for acknowledgements. */
  farewell?: number;
}

/** The journal writes of a worker, into which the test kit injects faults. */
export let writesOf: (worker: Worker) => Writes;

/** The running workers of this process. */
const workers = new Set<Worker>();
/** Whether a call of `process.exit` waits for them to drain. */
let isExiting = false;

function drainAndExit(): void {
  isExiting = true;
  for (const worker of workers) worker.stop().catch(() => {});
}

export class Worker {
  readonly #settings: Settings;
  readonly #tasks: Map<string, Runnable>;
  readonly #attempts: Attempts;
  readonly #writes = new Writes(() => this.#flushSoon());
  readonly #link: Link;
  readonly #watchdog: Watchdog;
  readonly #middleware: readonly Middleware[];
  readonly #capture: Capture;
  readonly #stalls: StallDetector;
  /** Fetches large values for hooks. It connects at its first request. */
  readonly #calls: Calls;
  readonly #outbox: Outbox | undefined;
  /** This life of the process. */
  readonly #instance = 1 + randomBytes(6).readUIntBE(0, 6);
  /** The newest heartbeat's number. */
  #seq = 0;
  #drain: Drain | undefined;
  #running: Promise<void> | undefined;
  #isFlushing = false;
  #isPerishing = false;
  #timer: NodeJS.Timeout | undefined;
  #lookAt = Infinity;
  #progressTimer: NodeJS.Timeout | undefined;
  /** The earliest time for the next message with progress. */
  #progressAt = 0;

  static {
    writesOf = (worker) => worker.#writes;
  }

  constructor(options: WorkerOptions) {
    const cluster = clusterOf(options);
    this.#settings = settingsOf(options);
    this.#calls = new Calls(cluster, new Blobs(options.store, 'worker'));
    this.#outbox = options.outbox;
    this.#middleware = checkMiddleware(options.middleware);
    this.#capture = new Capture(options);
    this.#tasks = new Map(options.tasks.map((task) => [task.type, task]));
    if (this.#tasks.size < options.tasks.length)
      throw new TypeError('two entries in `tasks` have the same type; give each a unique type');
    const { name, slots, leaseMs, notify } = this.#settings;
    this.#stalls = new StallDetector(slots, notify);
    this.#attempts = new Attempts(slots, fenceOf(leaseMs));
    this.#watchdog = new Watchdog({ name, instance: this.#instance, leaseMs, cluster });
    const speaker: Speaker = {
      hello: () => this.#hello(),
      welcomed: (welcome, sent) => this.#welcomed(welcome, sent),
      hear: (frame, sent) => this.#hear(frame, sent),
      beat: () => this.#beat(),
      parted: () => this.#attempts.running.forEach(({ output }) => output.follow(undefined)),
    };
    this.#link = new Link(cluster, speaker, this.#settings.notify);
  }

  /**
   * Works until it is stopped: by `stop`, by SIGTERM or SIGINT, or by `dtask worker drain`. Rejects when
   * the cluster refuses it, or does not take its last results.
   */
  run(): Promise<void> {
    return (this.#running ??= this.#run());
  }

  /** Takes nothing new, lets functions finish for `drainTimeout`, hands back the others, and ends. */
  async stop(): Promise<void> {
    this.#beginDrain(now() + this.#settings.drainTimeout);
    await this.#running;
  }

  async #run(): Promise<void> {
    let signals = 0;
    const signalled = (signal: NodeJS.Signals) => {
      // The second one is from somebody who does not want to wait.
      if (++signals > 1) exitProcess(signal === 'SIGINT' ? 130 : 143);
      this.#settings.notify(
        `received ${signal}: waiting for running attempts; send the signal again to exit immediately`,
      );
      this.#beginDrain(now() + this.#settings.drainTimeout);
    };
    process.on('SIGTERM', signalled).on('SIGINT', signalled);
    workers.add(this);
    this.#capture.open();
    // Otherwise `import { exit } from 'node:process'` would keep the function that the capture has wrapped.
    if (this.#capture.errors) syncBuiltinESMExports();
    const relay = this.#outbox && new Relay(relaySettingsOf(this.#outbox), this.#settings.notify);
    try {
      await this.#watchdog.start();
      const refused = await this.#link.run();
      if (refused !== undefined) {
        this.#attempts.stopAll('interrupted', now() + STOP_GRACE);
        while (this.#attempts.running.size > 0) await sleep(50);
        throw new Error(`the cluster rejected this worker: ${refused}`);
      }
      const { results } = this.#attempts;
      if (results > 0)
        throw new Error(
          `the worker stopped before a leader acknowledged ${results} results (${this.#link.trouble}); those tasks may run again`,
        );
      this.#watchdog.settle();
    } catch (error) {
      // The process ends before the caller can see the rejection.
      if (isExiting) this.#settings.notify(String(error));
      throw error;
    } finally {
      if (relay) await relay.stop();
      this.#capture.close();
      this.#calls.close();
      clearTimeout(this.#timer);
      process.off('SIGTERM', signalled).off('SIGINT', signalled);
      workers.delete(this);
      if (isExiting && workers.size === 0) {
        // A test may have replaced `process.exit`.
        isExiting = false;
        exitProcess(0);
      }
      // A signal ends a process, also one in which something else runs; unless the program sees to that itself.
      const isOurs = process.listenerCount('SIGTERM') + process.listenerCount('SIGINT') === 0;
      if (signals > 0 && isOurs) setTimeout(() => exitProcess(), EXIT_WAIT).unref();
    }
  }

  #hello(): Draft<WorkerHello> {
    const { name, slots, queues, labels, leaseMs } = this.#settings;
    const kinds = [...this.#tasks.keys()];
    const tokens = this.#attempts.tokens();
    const draining = this.#drain !== undefined;
    const instance = this.#instance;
    const features = { durable: true, readsKeyRun: true };
    return { name, instance, slots, kinds, queues, labels, tokens, draining, leaseMs, ...features };
  }

  #welcomed({ leaseTtlMs, extends: extended }: NonNullable<LeaderToWorker['welcome']>, sent: number): void {
    this.#look();
    this.#attempts.fence = fenceOf(Math.min(leaseTtlMs, this.#settings.leaseMs));
    // The Hello named everything that is held.
    this.#attempts.extend(extended, Infinity, sent, now());
    this.#attempts.joined();
    this.#writes.joined();
    this.#sendProgressSoon();
    delete this.#drain?.marker;
    this.#flushSoon();
  }

  #hear(frame: LeaderToWorker, sent: number | undefined): void {
    // Time comes first: after a pause a lease is over before the frame that would extend it is read.
    if (now() >= this.#lookAt) this.#look();
    const { open, renewed, stop, acknowledged, follow, unfollow, written } = frame;
    if (open) this.#open(open.assignments);
    if (renewed?.dismissed) {
      if (!this.#drain)
        this.#settings.notify('drain requested by the cluster; finishing running attempts before exiting');
      this.#beginDrain(Infinity);
    } else if (renewed && sent !== undefined) {
      this.#attempts.extend(renewed.extends, renewed.seq, sent, now());
      this.#guard();
      if (this.#drain?.marker && renewed.seq >= this.#drain.marker) this.#drain.isHeard = true;
    }
    if (stop) this.#attempts.stop(stop.token, stop.reason, now());
    if (acknowledged) this.#attempts.acknowledge(acknowledged.ranges);
    for (const answer of written?.writes ?? []) this.#writes.answer(answer);
    // Only commands are attached; here are none.
    if (follow && !follow.attached) this.#follow(follow.token, follow.offset);
    if (unfollow && !unfollow.attached) this.#follow(unfollow.token, undefined);
    this.#flushSoon();
  }

  #open(assignments: AttemptAssignment[]): void {
    // The leader's lease of a new attempt begins after it answered the newest answered heartbeat.
    const [time, leaseFrom, namedFrom] = [now(), this.#link.answered, this.#seq + 1];
    const attempts = assignments
      .map((it) => this.#attempts.open(it, { now: time, leaseFrom, namedFrom, refusal: this.#refusalOf(it) }))
      .filter((it) => it !== undefined);
    if (attempts.length === 0) return;
    // The watchdog knows of the lease before a function can block this process.
    if (!this.#watchdog.isGuarding) this.#guard();
    for (const attempt of attempts) void this.#start(attempt);
  }

  #refusalOf(assignment: AttemptAssignment): Arrival['refusal'] {
    if (this.#drain || this.#isPerishing)
      return { outcome: 'interrupted', why: 'the worker is shutting down' };
    if (!assignment.followsUnknownOutcome || !this.#isAtMostOnce(assignment)) return undefined;
    const why =
      `outcome_unknown: ${assignment.kind} is at-most-once, and an earlier attempt may have run; ` +
      'check its effect before you retry the task';
    this.#settings.notify(`task ${assignment.taskId} failed: ${why}`);
    return { outcome: 'failed', why };
  }

  #isAtMostOnce({ kind, atMostOnce }: AttemptAssignment): boolean {
    return atMostOnce || this.#tasks.get(kind)?.policies?.delivery?.replaceAll('-', '_') === 'at_most_once';
  }

  async #start(attempt: Attempt): Promise<void> {
    this.#lookBy(attempt.due(this.#attempts.fence));
    const written = () => {
      if (attempt.output.isFollowed) setTimeout(() => this.#sendOutput(attempt), OUTPUT_PERIOD);
    };
    const context = new AttemptContext(
      attempt,
      written,
      () => this.#sendSave(attempt),
      () => this.#sendProgressSoon(),
    );
    const scope = new Scope(this.#capture, attempt, written, this.#settings.notify, drainAndExit);
    const task = this.#tasks.get(attempt.assignment.kind)!;
    const { blobs } = this.#calls;
    const replay = attempt.assignment.journal ? new Replay(task, scope, this.#writes, blobs) : undefined;
    const invoked = await invoke(task, context, scope, this.#middleware, () => this.#calls, blobs, replay);
    const ending = replay?.ending ?? invoked;
    attempt.returned(now());
    // The next attempt repeats the handler's work, unless a durable function has only paused between its calls.
    const isPaused = replay?.ending !== undefined && !scope.isBusy;
    const continues = ending.againAfter !== undefined || ending.awaits;
    if (attempt.halt || scope.failure || ending.error !== undefined || (continues && !isPaused)) {
      attempt.awaitWork(ending, now() + scope.grace);
      // This stops the calls that have got the signal, such as the rest of a `Promise.all`.
      attempt.abort('unhandled error');
      await scope.stopWork(() => attempt.due(this.#attempts.fence));
    }
    if (attempt.output.isFollowed) {
      this.#sendOutput(attempt);
      this.#link.send({ output: { token: attempt.token, offset: attempt.output.written, end: true } });
    }
    const { outcome, error, diverged } = this.#attempts.end(attempt, ending);
    this.#flushSoon();
    const failure = diverged ? 'cannot continue' : outcome && FAILURES[outcome];
    if (failure) {
      this.#settings.notify(
        `${attempt.describe()} ${failure}: ${error}${ending.stack ? `\n${ending.stack}` : ''}`,
      );
    }
  }

  /** Somebody reads an attempt's log from an offset on, or nobody any more. */
  #follow(token: number, offset: number | undefined): void {
    const attempt = this.#attempts.running.get(token);
    attempt?.output.follow(offset);
    if (attempt) this.#sendOutput(attempt);
  }

  #sendOutput({ token, output }: Attempt): void {
    for (const piece of output.pieces()) this.#link.send({ output: { token, ...piece } });
  }

  #sendSave({ token, notes }: Attempt): void {
    const data = this.#link.isJoined && notes.takeSave(now());
    if (data) this.#link.send({ save: { token, data } });
  }

  #sendProgressSoon(): void {
    this.#progressTimer ??= setTimeout(
      () => this.#sendProgress(),
      Math.max(0, this.#progressAt - now()),
    ).unref();
  }

  #sendProgress(): void {
    this.#progressTimer = undefined;
    if (!this.#link.isJoined) return;
    this.#progressAt = now() + PROGRESS_PERIOD;
    // On a slow link, progress must not delay heartbeats.
    if (this.#link.uplink.isFull) return this.#sendProgressSoon();
    const news = [...this.#attempts.running.values()].flatMap(({ token, notes }) => {
      const progress = notes.takeProgress();
      return progress ? [{ token, ...progress }] : [];
    });
    while (news.length > 0) this.#link.send({ progress: { attempts: news.splice(0, REPORTS_MAX) } });
    // A full window is released by the response to a heartbeat, which the flush sends.
    this.#flushSoon();
  }

  #beginDrain(by: number): void {
    if (this.#drain) this.#drain.by = Math.min(this.#drain.by, by);
    else this.#drain = { by, isHeard: false };
    this.#flushSoon();
  }

  #beat(): void {
    this.#flush();
    // Only now, so that a short attempt sends nothing but its report.
    const attempts = this.#attempts.takeStarted();
    if (attempts.length > 0) this.#link.send({ started: { attempts } });
    this.#stalls.check([...this.#attempts.running.values()], now());
    // These saves came too soon after the previous ones.
    for (const attempt of this.#attempts.running.values()) this.#sendSave(attempt);
    this.#link.sendHeartbeat(++this.#seq, this.#attempts.tokens());
  }

  /** What happens in one turn of the event loop leaves together. */
  #flushSoon(): void {
    if (this.#isFlushing) return;
    this.#isFlushing = true;
    setImmediate(() => this.#flush());
  }

  #flush(): void {
    this.#isFlushing = false;
    if (this.#link.isJoined) {
      const { uplink } = this.#link;
      const newDrain = !this.#drain?.isHeard && this.#drain?.marker === undefined && this.#drain;
      // Before the reports, or the leader could assign an interrupted attempt to this worker again.
      if (newDrain) this.#link.send({ draining: {} });
      for (let writes; !uplink.isFull && (writes = this.#writes.take()).length > 0;) {
        this.#link.send({ writes: { writes } });
      }
      for (let reports; !uplink.isFull && (reports = this.#attempts.takeReports()).length > 0;) {
        this.#link.send({ reports: { reports } });
      }
      if (uplink.needsHeartbeat) this.#link.sendHeartbeat(++this.#seq, this.#attempts.tokens());
      if (newDrain) {
        newDrain.marker = ++this.#seq;
        this.#link.sendHeartbeat(this.#seq, this.#attempts.tokens());
      }
    }
    if (this.#drain) this.#leave(this.#drain);
  }

  /** Ends the worker once nothing runs and everything is acknowledged, or that takes too long. */
  #leave(drain: Drain): void {
    if (this.#attempts.running.size === 0 && !this.#isPerishing) {
      drain.farewell ??= now() + FAREWELL_WAIT;
      if (this.#link.uplink.isFull) drain.farewell = now() + FAREWELL_WAIT;
      const isOwing = this.#attempts.results > 0 || (!drain.isHeard && this.#link.isJoined);
      if (!isOwing || now() >= drain.farewell) return this.#link.close();
    }
    this.#lookBy(Infinity);
  }

  /** Looks at the time again at a certain moment, and in any case soon. */
  #lookBy(moment: number): void {
    const at = Math.min(moment, now() + LOOK_EVERY);
    if (at >= this.#lookAt) return;
    this.#lookAt = at;
    clearTimeout(this.#timer);
    const look = () => {
      this.#lookAt = Infinity;
      this.#look();
      this.#guard();
      // An overdue attempt stays due.
      if (this.#attempts.running.size > 0) this.#lookBy(this.#isPerishing ? Infinity : this.#attempts.due());
      if (this.#drain) this.#leave(this.#drain);
    };
    this.#timer = setTimeout(look, Math.max(0, at - now()));
  }

  /** Does what time asks for. */
  #look(): void {
    if (this.#drain && now() >= this.#drain.by) {
      this.#drain.by = Infinity;
      this.#attempts.stopAll('interrupted', now() + STOP_GRACE);
    }
    const dead = this.#attempts.expire(now());
    if (dead.length > 0 && !this.#isPerishing) void this.#perish(dead);
  }

  /** Tells the watchdog how long this process may live without a further word. */
  #guard(): void {
    const leaseFrom = this.#attempts.leaseFrom();
    this.#watchdog.guard(leaseFrom === undefined ? null : leaseFrom + this.#attempts.fence.guard);
  }

  /** A function that must be dead still runs: nothing but the end of the process ends it. */
  async #perish(overdue: Attempt[]): Promise<void> {
    this.#isPerishing = true;
    const stillOverdue = () =>
      overdue.filter((it) => this.#attempts.running.has(it.token) && it.expire(now(), this.#attempts.fence));
    // A handler that awaits one of its subprocesses or threads ends when that is killed.
    const stopping = overdue.flatMap((attempt) => killChildren(attempt) ?? []);
    if (stopping.length > 0) {
      await Promise.all(stopping);
      for (const end = now() + KILL_GRACE; stillOverdue().length > 0 && now() < end;) await sleep(10);
    }
    // On a busy machine, the grace period can pass before a handler that cannot resume has been detected.
    await sweepNow();
    const dead = stillOverdue();
    this.#isPerishing = dead.length > 0;
    if (!this.#isPerishing) return;
    const names = dead.map(
      ({ assignment, halt }) => `${assignment.kind} of task ${assignment.taskId} (${halt ?? 'left running'})`,
    );
    this.#settings.notify(
      `handlers did not stop after their signal was aborted: ${names.join(', ')}. The worker process is ` +
        'exiting because there is no other way to stop them; pass the signal of the context or step to every ' +
        'call that they await, and wrap a promise that outlives them in shared(() => ...)',
    );
    // The exit also ends the other workers of this process.
    const all = [...new Set([this, ...workers])];
    await Promise.all(all.map((it) => it.#releaseOthers(new Set(dead), all)));
    await Promise.all(all.map((it) => it.#watchdog.bequeath(it.#attempts.exitReports())));
    exitProcess(STUCK);
  }

  /** Whether a handler runs without a lease, so that its retry may start at any time. */
  #hasOutlivedLease(): boolean {
    const { kill } = this.#attempts.fence;
    return this.#attempts.expire(now()).some((it) => it.halt === 'lost' || now() >= it.leaseFrom + kill);
  }

  /**
   * Before the process exits, lets at-most-once attempts finish, because they cannot be requeued, and then stops the
   * others. It reports them itself, because the watchdog of a container's main process dies with it.
   */
  async #releaseOthers(dead: Set<Attempt>, all: Worker[]): Promise<void> {
    const attempts = this.#attempts;
    const waitWhile = async (isWaiting: (live: Attempt[]) => boolean) => {
      for (; ; await sleep(EXIT_POLL)) {
        const overdue = attempts.expire(now());
        for (const attempt of overdue) if (!dead.has(attempt)) void killChildren(attempt);
        dead = new Set(overdue);
        if (all.some((it) => it.#hasOutlivedLease())) return;
        if (!isWaiting([...attempts.running.values()].filter((it) => !dead.has(it)))) return;
      }
    };
    this.#isPerishing = true;
    this.#beginDrain(Infinity);
    await waitWhile((live) => live.some((it) => this.#isAtMostOnce(it.assignment)));
    const end = now() + STOP_GRACE;
    attempts.stopAll('interrupted', end);
    await waitWhile(
      (live) => now() < end && (live.length > 0 || (attempts.results > 0 && this.#link.isJoined)),
    );
  }
}

/** Kills the subprocesses and threads of an overdue attempt, if it has started any. */
function killChildren(attempt: Attempt): Promise<void> | undefined {
  if (!attempt.scope?.hasChildren) return undefined;
  // A kill reads /proc and blocks the event loop. The grace period begins after the kills for all overdue attempts,
  // because no handler can use it sooner.
  const stopped = attempt.scope.children.stop(() => true);
  return stopped.then((hasKilled) => (hasKilled ? attempt.allowCleanup(now()) : undefined));
}
