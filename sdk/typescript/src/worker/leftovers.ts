// The work that an attempt's code has started and that may outlast it, such as the loser of a `Promise.race`.
//
// The other branches of a rejected `Promise.all` are known to be the attempt's work. A timer or a request may
// instead belong to a library that the attempt was the first to use, so it is awaited only for a limited time.
import { now } from './clock.js';

/** The fields that show the state of a `Timeout`, an `Immediate`, and a request of `node:http` or `fetch`. */
export interface Resource {
  hasRef?(): boolean;
  _destroyed?: boolean;
  _repeat?: number | null;
  _idleTimeout?: number;
  destroyed?: boolean;
  res?: object | null;
}

interface Started {
  kind: 'timer' | 'file' | 'http';
  /** Weak, because a timer's callback would keep a handler reachable that can no longer resume. */
  resource: WeakRef<Resource>;
  dueAt: number;
}

/** The requests of `fetch` that have got a response or an error. */
export const answered = new WeakSet<Resource>();

export class Leftovers {
  /** For each rejected `Promise.all`, a promise that settles once all its branches have. */
  readonly branches = new Set<WeakRef<Promise<unknown>>>();
  #started: Started[] = [];
  #pruneAt = 0;

  add(kind: Started['kind'], resource: Resource): void {
    if (this.#started.length >= this.#pruneAt) this.#pruneAt = 2 * this.#pending().length + 64;
    this.#started.push({
      kind,
      resource: new WeakRef(resource),
      dueAt: now() + (resource._idleTimeout ?? 0),
    });
  }

  addBranches(branches: Promise<unknown>[]): void {
    const settled = Promise.allSettled(branches);
    const weak = new WeakRef(settled);
    this.branches.add(weak);
    void settled.then(() => this.branches.delete(weak));
  }

  /** Whether an HTTP request waits for its response. */
  get hasRequest(): boolean {
    return this.#pending().some((it) => it.kind === 'http');
  }

  /** Whether a timer or a request may resume the attempt's code before `time`. */
  mayResumeBefore(time: number): boolean {
    return (
      now() < time &&
      this.#pending().some((it) => it.dueAt < time && it.resource.deref()?.hasRef?.() !== false)
    );
  }

  #pending(): Started[] {
    if (this.#started.length === 0) return [];
    // No public API shows whether a file operation has finished.
    const files = new Set((process as { _getActiveRequests?(): Resource[] })._getActiveRequests?.());
    return (this.#started = this.#started.filter(({ kind, resource }) => {
      const it = resource.deref();
      if (!it || kind === 'file') return it && files.has(it);
      return kind === 'timer' ? !it._destroyed && !it._repeat : !it.res && !it.destroyed && !answered.has(it);
    }));
  }
}
