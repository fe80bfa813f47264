// Moves large values to a store before a message is sent, and fetches them again before they are read.
import { constants } from 'node:buffer';
import { createHash } from 'node:crypto';
import { types } from 'node:util';
import { performance, sleep } from '../timers.js';
import { abortable, forEachLimited } from '../waiting.js';
import { outcomes, referenceIn, referenceTo } from './references.js';
import { FolderStore, StoreError, type Store } from './store.js';

/** A larger value is stored, because a workflow passes only 64 KiB from one step to the next. */
const INLINE_MAX = 60 << 10;
/** The cluster's limit for the payload of a broadcast. */
export const BROADCAST_MAX = 16 << 10;
/** A workflow has at most 1 MiB. If its steps would keep more than the first size, each keeps at most the second. */
const [STEPS_MAX, SMALL_STEP_MAX] = [768 << 10, 256];
/** The task types whose payloads the cluster and its own workers must be able to read. */
const BUILT_IN = ['exec', 'http'];
/** For how many milliseconds a failing store is tried. A worker may hold a result that it cannot repeat. */
const PATIENCE = { client: 1_000, worker: 60_000 };
const PAUSE_MAX = 2_000;

export class Blobs {
  readonly store: Store | undefined;
  readonly #patience: number;

  /** `null` means no store, even if DTASK_STORE is set. */
  constructor(store: Store | null | undefined, user: keyof typeof PATIENCE) {
    if (
      store !== undefined &&
      store !== null &&
      ![store.put, store.get].every((it) => typeof it === 'function')
    ) {
      throw new TypeError(
        'the option store must have the methods put and get; for a folder, pass new FolderStore(path)',
      );
    }
    const folder = store === undefined && process.env['DTASK_STORE'];
    this.store = folder ? new FolderStore(folder) : (store ?? undefined);
    this.#patience = PATIENCE[user];
  }

  /** Whether these bytes belong in the store. `type` is the task type of a payload. */
  takes(bytes: Uint8Array, type = '', inlineMax = INLINE_MAX): boolean {
    return this.store !== undefined && bytes.length > inlineMax && !BUILT_IN.includes(type);
  }

  /** Stores a value that it `takes`, and returns the reference. */
  async put(bytes: Uint8Array, signal?: AbortSignal): Promise<Buffer> {
    const key = keyOf(bytes);
    await this.#try(key, 'stored', () => this.store!.put(key, bytes), signal);
    return referenceTo(key, bytes.length);
  }

  /**
   * Returns a request, a spec or a journal write with references in place of its large values. It does not change
   * `message`, and returns a promise only if there is something to store. `typeOf` is asked for the task type of
   * a part that has a large value and no `type`.
   */
  offload<Message extends object>(
    message: Message,
    signal?: AbortSignal,
    typeOf?: (part: any) => string | undefined | Promise<string>,
  ): Message | Promise<Message> {
    if (!this.store) return message;
    const large: [part: any, field: string][] = [];
    const copy = (original: any, inlineMax = INLINE_MAX): unknown => {
      if (Array.isArray(original)) return original.map((it) => copy(it, inlineMax));
      if (typeof original !== 'object' || original === null || types.isUint8Array(original)) return original;
      const part = { ...original };
      for (const field of ['task', 'tasks', 'entries']) part[field] &&= copy(part[field]);
      part.steps &&= copy(part.steps, inlineMaxOfSteps(part.steps));
      for (const field of ['payload', 'value']) {
        if (part[field] && this.takes(part[field], part.type, part.broadcast ? BROADCAST_MAX : inlineMax))
          large.push([part, field]);
      }
      return part;
    };
    const result = copy(message) as Message;
    if (large.length === 0) return message;
    return forEachLimited(large, async ([part, field]) => {
      if (!BUILT_IN.includes(part.type || (await typeOf?.(part))))
        part[field] = await this.put(part[field], signal);
    }).then(() => result);
  }

  /**
   * Returns the value that a reference names, and any other bytes as they are. If that fails, it returns the
   * reference, for which `checkLoaded` then throws the reason. It rejects only when the signal is aborted.
   */
  async load(bytes: Uint8Array, signal?: AbortSignal): Promise<Uint8Array> {
    const reference = this.store && referenceIn(bytes);
    if (!reference) return bytes;
    try {
      const value = await this.#get(reference, signal);
      outcomes.set(value, null);
      return value;
    } catch (error) {
      if (!(error instanceof StoreError)) throw error;
      outcomes.set(bytes, error);
      return bytes;
    }
  }

  async #get({ key, size }: { key: string; size: number }, signal?: AbortSignal): Promise<Uint8Array> {
    if (size > constants.MAX_STRING_LENGTH) {
      const limit = `Node.js reads at most ${constants.MAX_STRING_LENGTH} as one string`;
      throw new StoreError('BLOB_TOO_LARGE', key, `has ${size} bytes, but ${limit}; split the value`);
    }
    const value = await this.#try(key, 'read', () => this.store!.get(key), signal);
    if (value === undefined || value === null) {
      const advice =
        'check that all clients and workers share one store, and that it keeps values long enough';
      throw new StoreError('BLOB_MISSING', key, `is not in the store; ${advice}`);
    }
    if (types.isUint8Array(value) && value.length === size && keyOf(value) === key) return value;
    const advice = "check that the store's get returns a Uint8Array, or restore the value from a backup";
    throw new StoreError('BLOB_DAMAGED', key, `does not have its size and hash in the store; ${advice}`);
  }

  async #try<Result>(
    key: string,
    verb: string,
    call: () => Result | PromiseLike<Result>,
    signal?: AbortSignal,
  ): Promise<Result> {
    // The time counts from the first failure, so that a slow transfer that breaks is repeated too.
    for (let until, pause = 50; ; pause = Math.min(2 * pause, PAUSE_MAX)) {
      try {
        return await abortable(call(), signal);
      } catch (cause) {
        signal?.throwIfAborted();
        until ??= performance.now() + this.#patience;
        if (performance.now() + pause > until)
          throw new StoreError('STORE_UNAVAILABLE', key, `cannot be ${verb}: ${String(cause)}`, { cause });
      }
      await sleep(pause, undefined, { signal }).catch(() => signal?.throwIfAborted());
    }
  }
}

function inlineMaxOfSteps(steps: { payload?: Uint8Array }[]): number {
  const kept = steps.map(({ payload }) => payload?.length ?? 0).filter((size) => size <= INLINE_MAX);
  return kept.reduce((sum, size) => sum + size, 0) > STEPS_MAX ? SMALL_STEP_MAX : INLINE_MAX;
}

function keyOf(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex');
}
