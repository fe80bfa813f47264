// The code of one attempt, and what happens when it leaves an error unhandled or calls `process.exit`.
//
// The attempt fails, but only after its handler has ended, because its retry must not run beside it.
import type { RetryRules } from '../task.js';
import { setImmediate } from '../timers.js';
import type { Attempt } from './attempt.js';
import { currentOwner, type Capture, type Owner } from './capture.js';
import { Children } from './children.js';
import { opaque } from './references.js';
import { describeThrown } from './thrown.js';
import { whenUnreachable } from './unreachable.js';

const ORIGINS = { unhandledRejection: 'unhandled rejection', uncaughtException: 'uncaught exception' };

/** Handlers that have returned in this iteration of the event loop. */
let returned: (() => void)[] = [];

export class Scope implements Owner {
  /** The first unhandled error, which the attempt fails with. */
  failure: Error | undefined;
  exit: Error | undefined;
  awaitedTasks = 0;
  /** The handler and its middleware. A subprocess that they refer to may be used by later attempts. */
  roots: object[] = [];
  #children: Children | undefined;
  #isStoppingStep = false;
  #isEnded = false;
  #hasReturned = false;
  /** The handler's promise, which is released when the attempt fails or is stopped. */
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

  get children(): Children {
    opaque.add(this.attempt);
    return (this.#children ??= new Children({
      isOwnCode: () => currentOwner() === this,
      isStopping: () => this.#isStoppingStep || Boolean(this.attempt.halt || this.failure),
      notify: (line) => this.notify(`${this.attempt.describe()}: ${line}`),
    }));
  }

  /** Ends the attempt's subprocesses and threads if its signal was aborted. See `Children.stop`. */
  stopChildren(isOverdue: () => boolean, onKill?: () => void): Promise<void> | undefined {
    return this.attempt.halt || this.failure
      ? this.#children?.stop(this.roots, isOverdue, onKill)
      : undefined;
  }

  /** Aborts a durable step that has timed out, and ends the attempt's subprocesses and threads. */
  async stopStep(step: { abort(): void; ended(): Promise<void>; isOverdue(): boolean }): Promise<void> {
    this.#isStoppingStep = true;
    step.abort();
    await this.#children?.stop(this.roots, step.isOverdue);
    await step.ended();
    // The body may have started others in the meantime.
    await this.#children?.stop(this.roots, step.isOverdue);
    this.#children?.forgetSignalled();
    this.#isStoppingStep = false;
  }

  /** Returns whether it has killed a shared subprocess or thread, which the handler may be waiting for. */
  killShared(): boolean {
    return !this.#isEnded && Boolean(this.#children?.killShared());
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
      const pending = (this.#pending = handler());
      // The handler may have called `process.exit` before its first `await`.
      if (this.failure || this.attempt.halt) this.abandonIfUnreachable();
      pending.then(
        (value) => {
          this.#hasReturned = true;
          afterRejections(() => (this.failure ? reject(this.failure) : resolve(value)));
        },
        (error) => reject(this.#reason(error, rules)),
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
    this.#pending = this.#reject = undefined;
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
        : 'the worker continues; to end it, exit with status 0, or set the worker option catchUnhandled: true to exit without draining';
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
    this.#pending = undefined;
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
