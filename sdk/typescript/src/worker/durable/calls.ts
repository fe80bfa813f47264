// The promises that a flow's calls return. It checks that the function awaits each one, and nothing beside it.
//
// After a halt, these promises never settle. The function therefore runs no `catch` or `finally` block, and the
// garbage collector frees it.
import type { Halts } from './halts.js';
import type { Level, Reader } from './reader.js';
import { Rivals } from './rivals.js';

/** A frame of code that can settle a promise without the wait. */
const RACE_FRAME = /^ +at ((Function|Promise)\.(race|any)|new Promise) \(<anonymous>\)/m;

/** The promise of a call. It notices a missing `await`, which would otherwise hide a failure. */
class Call<Result> extends Promise<Result> {
  static override readonly [Symbol.species] = Promise;
  isAwaited = false;

  constructor(executor: ConstructorParameters<typeof Promise<Result>>[0]) {
    super(executor);
    void super.then(undefined, () => {});
  }

  // oxlint-disable-next-line unicorn/no-thenable -- `await` calls this method of a subclass of Promise.
  override then<Value = Result, Caught = never>(
    resolved?: ((result: Result) => Value | PromiseLike<Value>) | null,
    rejected?: ((error: unknown) => Caught | PromiseLike<Caught>) | null,
  ): Promise<Value | Caught> {
    this.isAwaited = true;
    return super.then(resolved, rejected);
  }
}

/** The promise of a call that can suspend the run. */
class Wait extends Call<unknown> {
  /** Holds the stack of the code that first used the promise. */
  firstUse: Error | undefined = undefined;

  static {
    // `await` and `Promise.race` call `then` from a later job, but read `constructor` at once.
    Object.defineProperty(this.prototype, 'constructor', {
      get(this: Wait) {
        if ('firstUse' in this) this.firstUse ??= new Error();
        return Call;
      },
    });
  }
}

export class Calls {
  /** The full name of the step whose body is running. */
  runningStep: string | undefined;
  readonly rivals = new Rivals(() => this.runningStep !== undefined);
  /** Whether a call is in progress. The body of a loop does not count. */
  #isBusy = false;
  #lastSettled: Call<unknown> | undefined;
  /** The wait that is in progress, and the loops around it. */
  readonly #waits = new Set<Wait>();
  readonly #reader: Reader;
  readonly #halts: Halts;

  constructor(reader: Reader, halts: Halts) {
    [this.#reader, this.#halts] = [reader, halts];
  }

  /** Makes a call that does `work`. */
  make<Result>(work: () => Promise<unknown>, Type = Call<unknown>): Promise<Result> {
    return this.rivals.watch(() => this.#make(work, Type)) as Promise<Result>;
  }

  #make(work: () => Promise<unknown>, Type: typeof Call<unknown>): Promise<unknown> {
    const perform = () => {
      try {
        this.begin();
        return work();
      } catch (error) {
        return Promise.reject(error);
      }
    };
    const call: Call<unknown> = new Type((resolve, reject) => {
      const settle = (how: (outcome: unknown) => void) => (outcome: unknown) => {
        // Also after a halt, so that the body of a step that awaits this call becomes unreachable.
        if (call instanceof Wait) this.#waits.delete(call);
        if (this.#halts.isClosed) return;
        [this.#isBusy, this.#lastSettled] = [false, call];
        how(outcome);
      };
      perform().then(settle(resolve), settle(reject));
    });
    if (call instanceof Wait) this.#waits.add(call);
    return call;
  }

  /** Makes a call whose `work` can suspend the run. */
  makeWait<Result>(name: string, work: () => Promise<unknown>): Promise<Result> {
    const deferred = async () => {
      // This lets the function use the promise first. A call beside a loop then overlaps it, and is not in its body.
      await Promise.resolve();
      this.#halts.checkOpen();
      this.#checkNotRaced(name);
      return await work();
    };
    return this.make(deferred, Wait);
  }

  /** Starts a call, or the end of an iteration that has this level. */
  begin(level = this.#reader.level): void {
    this.#halts.checkOpen();
    if (!this.isIdleAt(level)) {
      const other = this.runningStep === undefined ? 'another call' : `the step \`${this.runningStep}\``;
      throw this.#halts.fail(
        `a call was made while ${other} was in progress; calls must not overlap or occur inside a step, so ` +
          'await each one; for parallel work, run children with flow.start or flow.map, or use Promise.all inside one step',
      );
    }
    this.#isBusy = true;
  }

  /** Lets the body of a loop make calls. */
  enter(level: Level): void {
    this.#reader.level = level;
    this.#isBusy = false;
  }

  /** Whether the code at this level has awaited all of its calls. */
  isIdleAt(level: Level): boolean {
    return !this.#isBusy && this.#reader.level === level && this.#lastSettled?.isAwaited !== false;
  }

  /** Halts until no entry is pending at or below this name. */
  suspend(name: string): unknown {
    this.#reader.checkAllRead(`reached the wait \`${name}\``);
    this.#checkNotRaced(name);
    this.#waits.clear();
    return this.#halts.interrupt(`the run is waiting for \`${name}\``, { awaits: [name] });
  }

  #checkNotRaced(name: string): void {
    // Formatting a stack is too slow for each wait of a long replay.
    const isInside = (it: Wait) => !this.#reader.isReplaying && RACE_FRAME.test(String(it.firstUse?.stack));
    if (!this.rivals.isAnyPending && ![...this.#waits].some(isInside)) return;
    this.#halts.refuse(
      `a timer, Promise.race or new Promise around \`${name}\` would have no effect, because a wait ends the ` +
        'attempt; await the call directly, and use flow.event(name, { timeout }) or flow.first(name, { tasks, timeout })',
    );
  }
}
