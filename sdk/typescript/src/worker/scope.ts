// The code of one attempt, and what happens when it causes an unhandled rejection or an uncaught exception.
//
// The attempt fails, but only after its handler has ended, because its retry must not run beside it.
import timers from 'node:timers';
import { inspect } from 'node:util';
import { Fail } from '../errors.js';
import type { Attempt } from './attempt.js';
import type { Capture, Owner } from './capture.js';
import { whenUnreachable } from './unreachable.js';

/** Read once, so that a test's fake timers do not replace it. */
const { setImmediate } = timers;

const ORIGINS = { unhandledRejection: 'unhandled rejection', uncaughtException: 'uncaught exception' };

/** Handlers that have returned in this iteration of the event loop. */
let returned: (() => void)[] = [];

export class Scope implements Owner {
  /** The first unhandled error, which the attempt fails with. */
  failure: Error | undefined;
  #isEnded = false;
  /** The handler's promise, which is released when an unhandled error occurs. */
  #pending: Promise<unknown> | undefined;
  #reject: ((error: unknown) => void) | undefined;

  constructor(
    readonly capture: Capture,
    readonly attempt: Attempt,
    /** Called after a write to the attempt's log. */
    readonly written: () => void,
    /** Writes a line to the worker's log. */
    readonly notify: (line: string) => void,
  ) {
    attempt.scope = this;
  }

  /** Calls `work` as code of this attempt. */
  run<Result>(work: () => Result): Result {
    return this.capture.run(this, work);
  }

  /** Calls the handler. The result is its own, or the unhandled error that it has caused. */
  guard(handler: () => Promise<unknown>): Promise<unknown> {
    if (!this.capture.errors) return handler();
    if (this.failure) return Promise.reject(this.failure);
    return new Promise((resolve, reject) => {
      this.#reject = reject;
      this.#pending = handler();
      this.#pending.then(
        (value) => afterRejections(() => (this.failure ? reject(this.failure) : resolve(value))),
        (error) => reject(this.#reason(error)),
      );
    });
  }

  /** The error to fail with when the handler has thrown. `Fail` wins, because it forbids a retry. */
  #reason(thrown: unknown): unknown {
    if (!(thrown instanceof Fail)) return this.failure ?? thrown;
    if (this.failure) this.print(`${inspect(this.failure)}\n`);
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
    const described = inspect(error);
    if (this.#isEnded) {
      return this.notify(`${ORIGINS[origin]} after the end of ${this.attempt.describe()}: ${described}`);
    }
    if (this.failure) return this.print(`${ORIGINS[origin]}: ${described}\n`);
    const message = error instanceof Error ? error.message || error.name : described;
    const failure = new Error(`${ORIGINS[origin]}: ${message}`, { cause: error });
    failure.stack = `Error: ${failure.message}`;
    this.failure = failure;
    // A callback that threw may have been the only code that could resume the handler.
    if (this.#pending)
      whenUnreachable(
        this.#pending,
        () => this.#reject?.(failure),
        () => this.#isEnded,
      );
    this.#pending = undefined;
    this.attempt.abort('unhandled error');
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
