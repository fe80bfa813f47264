// The handle of a task in the outbox, which waits for its row to be relayed before it asks the cluster.
import { isDeepStrictEqual } from 'node:util';
import type { CallOptions } from '../calls.js';
import { callsOf, type Client, type ResultOptions } from '../client.js';
import { testing } from '../diversion.js';
import { DTaskError, WaitTimeout } from '../errors.js';
import { Submitted } from '../submitted.js';
import { performance, sleep } from '../timers.js';
import { millis } from '../times.js';
import type { Progress } from '../views.js';
import { GetClock, TaskService as service, TaskSpec } from '../wire/schema.js';
import { WINDOW, workOf } from './review.js';

/** The first and the longest pause, in milliseconds, between two looks at the row. */
const [PAUSE_MIN, PAUSE_MAX] = [20, 500];
/** A look that takes longer is repeated. */
const LOOK_MAX = 30_000;
const MISSING = 'its transaction was rolled back, another task held its unique key, or it was deleted';

/** Finds a task's row. One whose transaction is still open counts as a row without an error. */
export type Locate = (signal?: AbortSignal) => Promise<{ error: string | null } | 'rolled back' | undefined>;

export class OutboxJob<Output> extends Submitted<Output> {
  readonly #client: Client;
  readonly #locate: Locate;
  /** The encoded task, if the application has chosen its id, which an earlier task may therefore have. */
  readonly #spec: Buffer | undefined;
  readonly #insertedAt = performance.now();

  constructor(client: Client, id: string, locate: Locate, spec: Buffer | undefined) {
    super(client, { id, created: true });
    [this.#client, this.#locate, this.#spec] = [client, locate, spec];
  }

  override async progress<Data = unknown>(options?: CallOptions): Promise<Progress<Data> | undefined> {
    if (this.#spec && (await this.#locate(options?.signal))) return undefined;
    await this.#checkIdentity(options?.signal);
    return super.progress<Data>(options);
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
      if (row === 'rolled back') throw this.#notFound('its transaction was rolled back');
      if (row.error !== null) throw this.#notFound(`its row in the outbox was refused: ${row.error}`);
      if (left() === 0) {
        const advice = 'commit its transaction, and run a worker with the option `outbox`';
        throw new WaitTimeout(`timed out waiting for task ${this.id} to leave the outbox; ${advice}`);
      }
      await sleep(Math.min(pause, left()), undefined, { signal }).catch(() => signal?.throwIfAborted());
    }
    const rest = timeout === undefined ? options : { run: options.run, signal, timeout: left() };
    try {
      await this.#checkIdentity(signal);
      return await read(rest as ResultOptions);
    } catch (error) {
      if (!(error instanceof DTaskError && error.reason === 'NOT_FOUND') || options.run !== undefined)
        throw error;
      throw this.#notFound(MISSING);
    }
  }

  /**
   * A row can disappear without creating a task, and its id then still names an earlier one. As in any submit, that
   * task counts only if it is the same work and its id was still reserved.
   */
  async #checkIdentity(signal: AbortSignal | undefined): Promise<void> {
    if (!this.#spec) return;
    const calls = callsOf(this.#client);
    const task = await calls.ask(service.getTask, { id: this.id }, { signal });
    const isSameWork = isDeepStrictEqual(workOf(task), workOf(TaskSpec.decode(this.#spec)));
    if (isSameWork && (task.finishedAt === undefined || testing.substitute)) return;
    if (!isSameWork && task.revision <= 1) throw this.#notFound(MISSING);
    // This machine's clock may differ from the cluster's.
    const { now = 0 } = await calls.ask(GetClock, {}, { signal });
    const insertedAt = now - (performance.now() - this.#insertedAt) * 1_000;
    const isOwn = isSameWork ? task.finishedAt! >= insertedAt - WINDOW * 1_000 : task.createdAt >= insertedAt;
    if (!isOwn) throw this.#notFound(MISSING);
  }

  #notFound(cause: string): DTaskError {
    return new DTaskError('NOT_FOUND', `task ${this.id} is not in the cluster, because ${cause}`);
  }
}
