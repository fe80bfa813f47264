// The handle of a task in the outbox, which waits for its row to be relayed before it asks the cluster.
import type { Client, ResultOptions } from '../client.js';
import { DTaskError, WaitTimeout } from '../errors.js';
import { Submitted } from '../submitted.js';
import { performance, sleep } from '../timers.js';
import { millis } from '../times.js';

/** The first and the longest pause, in milliseconds, between two looks at the row. */
const [PAUSE_MIN, PAUSE_MAX] = [20, 500];
/** A look that takes longer is repeated. */
const LOOK_MAX = 30_000;

/** Finds a task's row. One whose transaction is still open counts as a row without an error. */
export type Locate = (signal?: AbortSignal) => Promise<{ error: string | null } | undefined>;

export class OutboxJob<Output> extends Submitted<Output> {
  readonly #locate: Locate;

  constructor(client: Client, id: string, locate: Locate) {
    super(client, { id, created: true });
    this.#locate = locate;
  }

  override result(options?: ResultOptions): Promise<Output> {
    return this.#whenRelayed(options ?? {}, (rest) => super.result(rest));
  }

  override lastResult<Last = unknown>(options?: ResultOptions): Promise<Last> {
    return this.#whenRelayed(options ?? {}, (rest) => super.lastResult<Last>(rest));
  }

  async #whenRelayed<Value>(
    options: ResultOptions,
    read: (rest: ResultOptions) => Promise<Value>,
  ): Promise<Value> {
    const { timeout, signal } = options;
    const until = timeout === undefined ? Infinity : performance.now() + millis(timeout);
    const left = () => Math.max(0, Math.ceil(until - performance.now()));
    for (let pause = PAUSE_MIN; ; pause = Math.min(2 * pause, PAUSE_MAX)) {
      // The database may be locked or silent. One look is allowed even without any time left.
      const limit = AbortSignal.timeout(Math.min(Math.max(left(), PAUSE_MAX), LOOK_MAX));
      const row = await this.#locate(signal ? AbortSignal.any([signal, limit]) : limit).catch(
        (error: unknown) => (error === limit.reason ? { error: null } : Promise.reject(error)),
      );
      if (!row) break;
      if (row.error !== null) throw this.#notFound(`its row in the outbox was refused: ${row.error}`);
      if (left() === 0) {
        const advice = 'commit its transaction, and run a worker with the option `outbox`';
        throw new WaitTimeout(`timed out waiting for task ${this.id} to leave the outbox; ${advice}`);
      }
      await sleep(Math.min(pause, left()), undefined, { signal }).catch(() => signal?.throwIfAborted());
    }
    return read(timeout === undefined ? options : { ...options, signal, timeout: left() }).catch(
      (error: unknown) => {
        if (!(error instanceof DTaskError && error.reason === 'NOT_FOUND') || options.run !== undefined)
          throw error;
        throw this.#notFound(
          'its transaction was rolled back, another task held its unique key, or it was deleted',
        );
      },
    );
  }

  #notFound(cause: string): DTaskError {
    return new DTaskError('NOT_FOUND', `task ${this.id} is not in the cluster, because ${cause}`);
  }
}
