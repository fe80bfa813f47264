// The promises that an attempt's code has given to `Promise.all`, `Promise.race` or `Promise.any`. They are its
// work, which must end before a retry.
//
// The exceptions are shared promises, and one timeout in each race. A pending promise does not show what it waits
// for, so the last unsettled loser of a race is taken for its timeout if a timer was pending.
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
  /**
   * Weak, because a branch that nothing refers to can never settle. The value identifies the race of a loser that
   * may be its timeout.
   */
  readonly #pending = new Map<WeakRef<Branch>, symbol | undefined>();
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
    const pending = [...this.#pending].filter(([it]) => !factsOf(it.deref() ?? {}).isShared);
    const lastOf = new Map(pending.map(([branch, race]) => [race, branch]));
    if (!this.leftovers.hasTimerOf(0)) lastOf.clear();
    this.#pending.clear();
    return pending.filter(([branch, race]) => !race || lastOf.get(race) !== branch).map(([branch]) => branch);
  }

  /** Adds branches that are work. With `race`, the last of them that stays unsettled is a timeout. */
  add(branches: Branch[], race?: symbol): void {
    if (this.#pending.size > this.#pruneAt) {
      for (const weak of this.#pending.keys()) if (!weak.deref()) this.#pending.delete(weak);
      this.#pruneAt = 2 * this.#pending.size + 64;
    }
    for (const branch of branches) {
      const facts = factsOf(branch);
      if (!race && facts.addedTo === this.#id) continue;
      if (!race) facts.addedTo = this.#id;
      const weak = new WeakRef(branch);
      const forget = () => this.#pending.delete(weak);
      this.#pending.set(weak, race);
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
      if (undecided) this.#addLosers(undecided, winner, isRejected);
      undecided = undefined;
    };
    for (let at = 0; at < branches.length; at++)
      branches[at]!.then(decide.bind(undefined, at, false), decide.bind(undefined, at, true));
  }

  /** It must be called as soon as the winner has settled. */
  #addLosers(branches: Branch[], winner: number, isRejected: boolean): void {
    const { leftovers } = this;
    const isLoser = (branch: Branch, at: number) => at !== winner && !factsOf(branch).isShared;
    const losers = branches.filter(isLoser);
    if (!leftovers.hasTimerOf(0)) return this.add(losers);
    // The timer may be the work's own. If a timeout or a stop has won, it has beaten at least this much work.
    let beaten: number;
    if (winner === 0) {
      // Work may end after a sleep too, so only a bare timer that rejects is a timeout in the first place.
      beaten = Number(isRejected && leftovers.firing === 'directly' && !leftovers.hasTimerOf(LONG_TIMEOUT));
    } else if (leftovers.firing) {
      beaten = branches.slice(0, winner).filter(isLoser).length;
    } else {
      beaten = Number(this.isStopping() || factsOf(branches[winner]!).isShared);
    }
    this.add(losers.splice(0, beaten));
    if (losers.length > 1) this.add(losers, Symbol());
  }
}
