// The races and timers that a durable function has put around its calls. A wait ends the attempt, so they could
// never win against it. They are seen even if a helper function lies between them and the wait.
import { executionAsyncId } from 'node:async_hooks';
import type { Resource } from '../leftovers.js';

const RESOLVED = Promise.resolve();

export class Rivals {
  /** Whether the function has made a call, and has not awaited anything since. */
  #isBesideCall = false;
  /** Identifies the code that has made the latest call, because other callbacks may run before its watch ends. */
  #caller = 0;
  /** The number of unsettled races. */
  #races = 0;
  #timers: WeakRef<Resource>[] = [];
  /** The timers beside the latest call, unless there is a race beside it, which shows better when they end. */
  #latest: WeakRef<Resource>[] | undefined;
  readonly #isInStep: () => boolean;

  constructor(isInStep: () => boolean) {
    this.#isInStep = isInStep;
  }

  /** Makes a call, and watches the code that follows it up to its next `await`. */
  watch<Call>(make: () => Call): Call {
    void RESOLVED.then(() => {
      if (this.#latest) this.#timers.push(...this.#latest);
      [this.#isBesideCall, this.#latest] = [false, undefined];
    });
    const call = make();
    [this.#isBesideCall, this.#latest] = [true, []];
    this.#caller = executionAsyncId();
    return call;
  }

  /** A timer that starts at any other time may belong to a library, such as a logger. */
  addTimer(timer: Resource): void {
    if (executionAsyncId() === this.#caller) this.#latest?.push(new WeakRef(timer));
  }

  /** Whether the caller is the body of a step, rather than the code that has just called that step. */
  get isInBody(): boolean {
    return !this.#isBesideCall && this.#isInStep();
  }

  /** Takes the promise of a `Promise.race` or a `Promise.any`, and returns one that settles like it. */
  addRace(race: Promise<unknown>): Promise<unknown> {
    if (this.isInBody) return race;
    this.#latest = undefined;
    this.#races++;
    return race.finally(() => this.#races--);
  }

  get isAnyPending(): boolean {
    this.#timers = this.#timers.filter((weak) => {
      const timer = weak.deref();
      return timer && !timer._destroyed && !timer._repeat;
    });
    return this.#races > 0 || this.#timers.length > 0;
  }
}
