// The code of one attempt, and what happens when it leaves an error unhandled or calls `process.exit`.
//
// The attempt fails, but only after its handler and its other work have ended, because its retry must not run
// beside them.
import type { RetryRules } from '../task.js';
import { nextTurn, setImmediate, setTimeout } from '../timers.js';
import type { Attempt } from './attempt.js';
import { Branches } from './branches.js';
import { shared, type Capture, type Owner } from './capture.js';
import { Children } from './children.js';
import { now } from './clock.js';
import type { Rivals } from './durable/rivals.js';
import { Leftovers } from './leftovers.js';
import { describeThrown } from './thrown.js';
import { KILL_GRACE, LEFTOVER_GRACE, STOP_GRACE } from './timings.js';
import { whenUnreachable } from './unreachable.js';

const ORIGINS = { unhandledRejection: 'unhandled rejection', uncaughtException: 'uncaught exception' };

/** How often `stopWork` checks its deadline and the threads, in milliseconds. */
const POLL_INTERVAL = 100;

/** Handlers that have returned in this iteration of the event loop. */
let returned: (() => void)[] = [];

export class Scope implements Owner {
  /** The first unhandled error, which the attempt fails with. */
  failure: Error | undefined;
  exit: Error | undefined;
  awaitedTasks = 0;
  rivals: Rivals | undefined;
  #leftovers: Leftovers | undefined;
  #branches: Branches | undefined;
  #children: Children | undefined;
  /** The unsettled promises of `hold`. The references are weak, so that one that can never settle is found. */
  #held: Set<WeakRef<Promise<unknown>>> | undefined;
  #onRelease: (() => void) | undefined;
  #isStoppingWork = false;
  #isEnded = false;
  #hasReturned = false;
  /** How often the handler has been called. */
  #calls = 0;
  /** The handler's promise, until it settles or the attempt fails or is stopped. */
  #pending: Promise<unknown> | undefined;
  #reject: ((error: unknown) => void) | undefined;

  constructor(
    readonly capture: Capture,
    readonly attempt: Attempt,
    /** Called after a write to the attempt's log. */
    readonly written: () => void,
    /** Writes a line to the worker's log. */
    readonly notify: (line: string) => void,
    /** Drains the worker, and then ends the process. */
    readonly drainAndExit?: () => void,
  ) {
    attempt.scope = this;
  }

  get leftovers(): Leftovers {
    return (this.#leftovers ??= new Leftovers());
  }

  get branches(): Branches {
    return (this.#branches ??= new Branches(
      this.leftovers,
      () => this.#isStoppingWork || this.attempt.isAborted,
    ));
  }

  get isInWork(): boolean {
    return !this.attempt.assignment.journal || Boolean(this.rivals?.isInBody);
  }

  get children(): Children {
    return (this.#children ??= new Children({
      isStopping: () => this.#isStoppingWork || Boolean(this.attempt.halt || this.failure),
      notify: (line) => this.notify(`${this.attempt.describe()}: ${line}`),
    }));
  }

  /** Whether the attempt has started a subprocess or thread. */
  get hasChildren(): boolean {
    return this.#children !== undefined;
  }

  /** Whether work is running that only the end of the process can stop. */
  get isBusy(): boolean {
    return Boolean(this.#held?.size || this.#children?.hasBlockedThread);
  }

  /** Counts the scope as busy until `work` settles, even if nothing awaits it any more. Returns `work`. */
  hold<Result>(work: Promise<Result>): Promise<Result> {
    this.#hold(new WeakRef(work), work);
    return work;
  }

  #hold(held: WeakRef<Promise<unknown>>, work = held.deref()): WeakRef<Promise<unknown>> {
    const release = () => this.#release(held);
    (this.#held ??= new Set()).add(held);
    work?.then(release, release);
    return held;
  }

  abandoned(branches: Promise<unknown>[]): void {
    // Outside its steps, a durable function has no effects, and its calls never settle after a halt.
    if (!this.attempt.assignment.journal || this.#held?.size) this.branches.add(branches);
  }

  /** How long the work that is running now may take to end, in milliseconds. */
  get grace(): number {
    const hasLeftovers = this.#branches?.isAnyPending || this.leftovers.hasRequest;
    return !this.isBusy && hasLeftovers ? LEFTOVER_GRACE : STOP_GRACE;
  }

  #release(held: WeakRef<Promise<unknown>>): void {
    this.#held?.delete(held);
    this.#onRelease?.();
  }

  /** Releases this promise if no code is left that could settle it. */
  #watch(held: WeakRef<Promise<unknown>>): void {
    const [work, found] = [held.deref(), () => this.#release(held)];
    if (work) whenUnreachable(work, { found, isObsolete: () => !this.#held?.has(held), release() {} });
    else found();
  }

  /**
   * Ends the subprocesses and threads, with SIGKILL within `STOP_GRACE`. It then waits for the leftovers, and until
   * the scope is no longer busy. It stops waiting for timers and requests shortly before `deadline`, and for
   * everything once `givesUp` is true. With `step`, it ends only the children of that step.
   */
  async stopWork(deadline: () => number, givesUp = () => false, step?: number): Promise<void> {
    const { leftovers } = this;
    const start = now();
    const end = (grace: number) => Math.min(start + grace, deadline()) - KILL_GRACE;
    const isWaiting = () => {
      for (const branch of this.#branches?.take() ?? []) this.#watch(this.#hold(branch));
      return (
        this.isBusy || leftovers.mayResumeBefore(end(leftovers.hasRequest ? LEFTOVER_GRACE : STOP_GRACE))
      );
    };
    this.#isStoppingWork = true;
    // A request that the code has just made is sent only after some promise callbacks.
    await nextTurn();
    this.#held?.forEach((it) => this.#watch(it));
    for (let isLast = false; ; isLast = isWaiting()) {
      // This is repeated after each wait, because the work may have started others in the meantime.
      await this.#children?.stop(() => now() >= end(STOP_GRACE), step);
      if (isLast || !isWaiting()) break;
      while (isWaiting() && !givesUp()) await shared(() => this.#pause());
    }
    this.#children?.forgetSignalled();
    this.#isStoppingWork = false;
  }

  /** Stops the work of a durable step that has failed or timed out. It may still be busy after the grace period. */
  async stopStep({ abort, step }: { abort?: () => void; step?: number }): Promise<void> {
    this.#isStoppingWork = true;
    abort?.();
    await nextTurn();
    const end = now() + this.grace;
    const deadline = () => (this.attempt.signal.aborted ? 0 : end);
    return this.stopWork(deadline, () => now() >= deadline(), step);
  }

  /** Stops the work of the try of a durable step that has just thrown. */
  stopTry(): Promise<void> {
    return this.stopStep({ step: this.#children?.step ?? 0 });
  }

  #pause(): Promise<void> {
    return new Promise((resolve) => setTimeout((this.#onRelease = resolve), POLL_INTERVAL));
  }

  /** Calls `work` as code of this attempt. */
  run<Result>(work: () => Result): Result {
    return this.capture.run(this, work);
  }

  /** Calls the handler. The result is its own, or the unhandled error that it has caused. */
  guard(handler: () => Promise<unknown>, rules?: RetryRules): Promise<unknown> {
    if (!this.capture.errors) return handler();
    if (this.failure) return Promise.reject(this.failure);
    return new Promise((resolve, reject) => {
      this.#reject = reject;
      this.#hasReturned = false;
      // Middleware may call the handler again while an earlier call is running.
      this.#dropHandler();
      const call = ++this.#calls;
      const pending = (this.#pending = handler());
      // The handler may have called `process.exit` before its first `await`.
      if (this.failure || this.attempt.halt) this.abandonIfUnreachable();
      pending.then(
        (value) => {
          if (call === this.#calls) [this.#hasReturned, this.#pending] = [true, undefined];
          afterRejections(() => (this.failure ? reject(this.failure) : resolve(value)));
        },
        (error) => {
          if (call === this.#calls) this.#pending = undefined;
          reject(this.#reason(error, rules));
        },
      );
    });
  }

  /** The error to fail with when the handler has thrown. One that forbids a retry wins. */
  #reason(thrown: unknown, rules: RetryRules | undefined): unknown {
    if (!this.failure) return thrown;
    const applicable = describeThrown(this.failure, rules).isFinal ? {} : { noRetryOn: rules?.noRetryOn };
    if (!describeThrown(thrown, applicable).isFinal) return this.failure;
    this.print(`${describeThrown(this.failure).details}\n`);
    return thrown;
  }

  /** Later output and errors no longer affect the attempt. */
  end(): void {
    this.#isEnded = true;
    this.#reject = undefined;
    this.#dropHandler();
  }

  /** Middleware can end an attempt whose handler still runs. A durable function never settles after a halt. */
  #dropHandler(): void {
    if (this.#pending && !this.attempt.assignment.journal) void this.hold(this.#pending);
    this.#pending = undefined;
  }

  print(text: string): void {
    if (this.#isEnded) return;
    this.attempt.output.write(text);
    this.written();
  }

  unhandled(error: unknown, origin: NodeJS.UncaughtExceptionOrigin): void {
    // This also turns the error's stack into text, which releases the functions on it.
    const { message, details } = describeThrown(error);
    if (this.#isEnded) {
      return this.notify(`${ORIGINS[origin]} after the end of ${this.attempt.describe()}: ${details}`);
    }
    if (this.failure)
      return error === this.failure ? undefined : this.print(`${ORIGINS[origin]}: ${details}\n`);
    const failure = new Error(`${ORIGINS[origin]}: ${message}`, { cause: error });
    failure.stack = `Error: ${failure.message}`;
    this.#fail(failure);
  }

  exited(code: unknown): Error {
    const call = `process.exit(${String(code ?? '')})`;
    if ((this.#isEnded || this.#hasReturned) && this.drainAndExit) {
      // Status 0 asks to recycle the worker. Any other reports an error, which must not affect other attempts.
      const isRecycling = Number(code ?? process.exitCode ?? 0) === 0;
      const effect = isRecycling
        ? 'the worker finishes its running attempts and exits; to keep it running, remove that call'
        : 'the worker continues; to end it, exit with status 0';
      const message = `after the end of ${this.attempt.describe()}, its code called ${call}; ${effect}`;
      if (this.exit?.message !== message) this.notify(message);
      if (isRecycling) this.drainAndExit();
      return (this.exit = new Error(message));
    }
    const error = new Error(`the handler called ${call}; return or throw instead`);
    // Turning the stack into text releases the functions on it.
    void error.stack;
    if (!this.#isEnded && !this.failure) this.#fail(error);
    return error;
  }

  #fail(failure: Error): void {
    this.failure = failure;
    // A callback that threw may have been the only code that could resume the handler.
    this.abandonIfUnreachable();
    this.attempt.abort('unhandled error');
  }

  /** Ends the attempt without its handler if no code is left that could resume the handler. */
  abandonIfUnreachable(): void {
    if (!this.#pending) return;
    whenUnreachable(this.#pending, {
      found: () =>
        this.#reject?.(this.failure ?? new Error('the handler awaits a promise that can never settle')),
      // A promise that has been fulfilled is unreachable too.
      isObsolete: () => this.#isEnded || this.#hasReturned,
      release: () => {
        // An emitter's error refers to the emitter, and so to the listeners that would resume the handler.
        if (this.failure?.cause) this.failure.cause = describeThrown(this.failure.cause).details;
      },
    });
    this.#dropHandler();
  }
}

/** Node reports an unhandled rejection only after all promise callbacks have run. */
function afterRejections(settle: () => void): void {
  if (returned.push(settle) > 1) return;
  setImmediate(() => {
    const all = returned;
    returned = [];
    for (const each of all) each();
  });
}
