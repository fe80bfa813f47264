// Results that a node sends without being asked. They are a shortcut: a reader that gets none asks for it.
import { clearTimeout, performance, setTimeout } from './timers.js';

/** Milliseconds after its submit for which a reader waits for a push, which a node may drop. */
const PUSH_WAIT = 250;
/** A client stops asking for pushes after this many submits in a row whose results it has not read. */
const UNREAD_MAX = 20_000;

/** Counts the requests of this process that may have given a task a later run, or removed it. */
let changes = 0;

/** Discards all unread results. Call it before a request that may outdate one. */
export function outdatePushes(): void {
  changes += 1;
}

/** Whether a client's program reads results. */
export class Demand {
  #unread = 0;

  /** Counts submits, and returns whether their results should be pushed. */
  add(tasks: number): boolean {
    return (this.#unread += tasks) <= UNREAD_MAX;
  }

  onRead(): void {
    this.#unread = 0;
  }
}

/** The place for one task's result. Once that has arrived, only the task's handle refers to it. */
export class Push {
  readonly #changes = changes;
  #until = performance.now() + PUSH_WAIT;
  #output: Uint8Array | undefined;
  #wake: (() => void) | undefined;

  /** Without `output`, no result will be pushed. */
  settle(output?: Uint8Array): void {
    this.#output = output;
    this.#until = 0;
    this.#wake?.();
  }

  /** Returns the result, or `undefined` if it has to be asked for. Call it once. */
  async take(timeout: number, signal: AbortSignal | undefined): Promise<Uint8Array | undefined> {
    const wait = Math.min(timeout, this.#until - performance.now());
    if (wait > 0 && this.#changes === changes && !signal?.aborted) {
      await new Promise<void>((resolve) => {
        const wake = (this.#wake = (): void => {
          clearTimeout(timer);
          signal?.removeEventListener('abort', wake);
          resolve();
        });
        const timer = setTimeout(wake, wait);
        signal?.addEventListener('abort', wake);
      });
    }
    signal?.throwIfAborted();
    return this.#changes === changes ? this.#output : undefined;
  }
}
