// The ways in which a call ends the attempt. The first halt decides, whatever the function does afterwards.
// A method that halts returns the error that middleware receives, and its caller throws that error.
import { Again, Fail } from '../../errors.js';
import type { Ending } from '../invoke.js';
import type { Scope } from '../scope.js';
import { describeThrown } from '../thrown.js';
import { NOTHING } from './entries.js';

const CODE_ADVICE =
  'deploy the earlier code again, or guard the change with `changed`; ' +
  'if the code is unchanged, move whatever varies between attempts into a step';

/** The error that middleware receives when the code does not match the journal. */
export class Diverged extends Error {}

export class Halts {
  /** How the halt ends the attempt, whatever middleware does with its error. */
  ending: Ending | undefined;
  /** Once this is set, no step starts, nothing is written and no call settles. */
  isClosed = false;
  readonly #scope: Scope;
  readonly #onHalt: (error: unknown) => void;

  constructor(
    scope: Scope,
    onHalt: (error: unknown) => void,
    /** Present if `check` replays the run. It collects the refusals, and no step runs. */
    readonly refusals?: Set<string>,
  ) {
    this.#scope = scope;
    this.#onHalt = onHalt;
  }

  checkOpen(): void {
    const { failure, attempt } = this.#scope;
    if (this.isClosed || attempt.isAborted) throw this.halt(failure ?? attempt.signal.reason);
  }

  /** Throws a divergence for a call that a deploy must repair. It returns only in `check`, to find the next one. */
  refuse(reason: string): void {
    if (!this.refusals) throw this.#diverged(reason);
    this.refusals.add(`DIVERGED: ${reason}`);
  }

  /** Refuses the call if `check` throws. */
  orRefuse<Result>(check: () => Result): Result | undefined {
    try {
      return check();
    } catch (error) {
      return void this.refuse(describeThrown(error).message);
    }
  }

  /** Halts if the function has passed a value that `convert` refuses. */
  orFail<Result>(convert: () => Result): Result {
    try {
      return convert();
    } catch (error) {
      throw this.failWith(error);
    }
  }

  failWith(error: unknown): unknown {
    const { message, errorClass, stack } = describeThrown(error);
    return this.halt(error, { output: NOTHING, error: message, errorClass, stack, isFinal: true });
  }

  fail(message: string, isFinal = true): unknown {
    const error = isFinal ? new Fail(message) : new Error(message);
    return this.halt(error, { output: NOTHING, error: message, isFinal });
  }

  diverge(how: string, advice = CODE_ADVICE): unknown {
    return this.#diverged(`the code ${how}; ${advice}`);
  }

  #diverged(reason: string): unknown {
    const error = `DIVERGED: ${reason}`;
    return this.halt(new Diverged(error), { output: NOTHING, error, isFinal: false, diverged: true });
  }

  /** Continues the run in another attempt, without using a retry. */
  interrupt(message: string, until: Pick<Ending, 'awaits' | 'againAfter'>): unknown {
    // Middleware already knows that `Again` is not a failure.
    return this.halt(Object.assign(new Again(0), { message }), { output: NOTHING, isFinal: false, ...until });
  }

  /** Without `ending`, the error counts as thrown by a plain handler. */
  halt(error: unknown, ending?: Ending): unknown {
    if (this.isClosed) return error;
    [this.isClosed, this.ending] = [true, ending];
    this.#onHalt(error);
    return error;
  }
}
