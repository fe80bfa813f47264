// The promises that an attempt's code has given to `Promise.all`, `Promise.race` or `Promise.any`. They are its
// work, which must end before a retry.
//
// The exceptions are the limits of a race: its timeouts, and promises that signal a stop. A limit may never settle,
// and a pending promise does not show what it waits for. So the way in which the race was decided tells them apart.
import type { Leftovers } from './leftovers.js';

type Branch = Promise<unknown>;

/** A pending timer of at least this many milliseconds is taken for a timeout instead of work that sleeps. */
const LONG_TIMEOUT = 30_000;

/** What is known about a promise, or about an array of promises. */
interface Facts {
  /** The id of the first `Branches` that has raced it. */
  racedBy: number;
  /** The id of the latest `Branches` that has taken it for work. */
  addedTo: number;
  /** Whether it belongs to no attempt, because `shared` has returned it or several attempts have raced it. */
  isShared: boolean;
}

/** Adds a private field to any object. A `WeakMap` would take minutes for a million races. */
class Tag extends (function (target: object) {
  return target;
} as unknown as new (target: object) => object) {
  readonly #facts: Facts = { racedBy: 0, addedTo: 0, isShared: false };

  static factsOf(target: object): Facts {
    return (#facts in target ? target : new Tag(Object.isExtensible(target) ? target : {})).#facts;
  }
}

export const { factsOf } = Tag;
let lastId = 0;

export class Branches {
  /** Weak, because a branch that nothing refers to can never settle. */
  readonly #pending = new Set<WeakRef<Branch>>();
  readonly #id = ++lastId;
  #pruneAt = 0;

  constructor(
    private readonly leftovers: Leftovers,
    /** Whether the signal of the attempt or of its step has been aborted. */
    private readonly isStopping: () => boolean,
  ) {}

  get isAnyPending(): boolean {
    return this.#pending.size > 0;
  }

  /** Returns the unsettled work, and forgets it. */
  take(): WeakRef<Branch>[] {
    const work = [...this.#pending].filter((it) => !factsOf(it.deref() ?? {}).isShared);
    this.#pending.clear();
    return work;
  }

  /** Adds branches that are known to be work. */
  add(branches: Branch[]): void {
    if (this.#pending.size > this.#pruneAt) {
      for (const weak of this.#pending) if (!weak.deref()) this.#pending.delete(weak);
      this.#pruneAt = 2 * this.#pending.size + 64;
    }
    for (const branch of branches) {
      const facts = factsOf(branch);
      if (facts.addedTo === this.#id) continue;
      facts.addedTo = this.#id;
      const weak = new WeakRef(branch);
      const forget = () => this.#pending.delete(weak);
      this.#pending.add(weak);
      branch.then(forget, forget);
    }
  }

  /** Adds the work among the `branches` that `Promise.race` or `Promise.any` has read from `values`. */
  addRace(method: 'race' | 'any', values: object, branches: Branch[]): void {
    for (const branch of branches) {
      const facts = factsOf(branch);
      if ((facts.racedBy ||= this.#id) !== this.#id) facts.isShared = true;
    }
    // A concurrency limiter races its collection of running work, which has no limit in it.
    if (!Array.isArray(values) || factsOf(values).racedBy === this.#id) return this.add(branches);
    if (method === 'any' && !this.leftovers.hasTimerOf(LONG_TIMEOUT)) return this.add(branches);
    factsOf(values).racedBy = this.#id;
    this.leftovers.watchTimers();
    // A limit that stays pending keeps its callback, which must not keep the other branches.
    let undecided: Branch[] | undefined = branches;
    const decide = (winner: number, isRejected: boolean) => {
      if (undecided) this.add(this.#workAmong(undecided, winner, isRejected));
      undecided = undefined;
    };
    for (let at = 0; at < branches.length; at++)
      branches[at]!.then(decide.bind(undefined, at, false), decide.bind(undefined, at, true));
  }

  /** The losers that are work. It must be called as soon as the winner has settled. */
  #workAmong(branches: Branch[], winner: number, isRejected: boolean): Branch[] {
    const { leftovers } = this;
    if (winner === 0) {
      // Work may end after a sleep too, so only a bare timer that rejects is a timeout in the first place.
      const isTimeout = isRejected && leftovers.firing === 'directly' && !leftovers.hasTimerOf(LONG_TIMEOUT);
      return isTimeout ? branches.slice(1, 2) : [];
    }
    if (leftovers.firing) return branches.slice(0, winner);
    if (!this.isStopping() && !factsOf(branches[winner]!).isShared) return [];
    // A stop has won, and a timeout may be listed between it and the work.
    return branches.slice(0, leftovers.hasTimerOf(0) ? 1 : winner);
  }
}
