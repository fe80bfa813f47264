// The timers, file operations and HTTP requests that an attempt's code has started and that may outlast it.
//
// They reveal work that no promise combinator has seen, such as an unawaited promise. They may instead belong to a
// library that the attempt was the first to use, so they are awaited only for a limited time.
import { now } from './clock.js';

/** The fields that show the state of a `Timeout`, an `Immediate`, and a request of `node:http` or `fetch`. */
export interface Resource {
  hasRef?(): boolean;
  _destroyed?: boolean;
  _onTimeout?: ((...values: unknown[]) => void) | null;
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
  isWatched: boolean;
}

const RESOLVED = Promise.resolve();
const { nextTick } = process;

/** The requests of `fetch` that have got a response or an error. */
export const answered = new WeakSet<Resource>();

export class Leftovers {
  /**
   * Set while the promise callbacks run that a watched timer has caused. It is `directly` for the callbacks of the
   * promises that the timer itself has settled.
   */
  firing: 'directly' | 'indirectly' | undefined;
  #started: Started[] = [];
  #pruneAt = 0;

  add(kind: Started['kind'], resource: Resource): void {
    if (this.#started.length >= this.#pruneAt) this.#pruneAt = 2 * this.#pending().length + 64;
    this.#started.push({
      kind,
      resource: new WeakRef(resource),
      dueAt: now() + (resource._idleTimeout ?? 0),
      isWatched: false,
    });
  }

  /** Makes the timers that have been started so far set `firing`. */
  watchTimers(): void {
    for (let at = this.#started.length - 1; this.#started[at]?.isWatched === false; at--) {
      this.#started[at]!.isWatched = true;
      const timer = this.#started[at]!.resource.deref();
      if (timer?._onTimeout && !timer._repeat) timer._onTimeout = this.#watched(timer._onTimeout);
    }
  }

  #watched(callback: (...values: unknown[]) => void): typeof callback {
    const fired = () => {
      this.firing = 'directly';
      void RESOLVED.then(() => {
        this.firing = 'indirectly';
        // Node runs this once no promise callback is left.
        nextTick(() => (this.firing = undefined));
      });
    };
    return function (this: unknown, ...values) {
      callback.apply(this, values);
      fired();
    };
  }

  /** Whether a timer with a delay of at least `delay` milliseconds is pending. */
  hasTimerOf(delay: number): boolean {
    return this.#started.some(({ resource }) => {
      const it = resource.deref();
      return it && !it._destroyed && !it._repeat && (it._idleTimeout ?? -1) >= delay;
    });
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
