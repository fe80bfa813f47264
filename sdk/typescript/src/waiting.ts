// Helpers for code that waits for the application's own stores, schemas and databases.

/** A computation that yields each value that may be a promise. See `drive`. */
export type Steps<Result> = Generator<unknown, Result, any>;

/** Runs `steps` like an async function, but returns or throws synchronously if it yields no promise. */
export function drive<Result>(steps: Steps<Result>, next = steps.next()): Result | Promise<Result> {
  for (; !next.done; next = steps.next(next.value)) {
    if (!isThenable(next.value)) continue;
    return Promise.resolve(next.value).then(
      (value) => drive(steps, steps.next(value)),
      (error: unknown) => drive(steps, steps.throw(error)),
    );
  }
  return next.value;
}

/** The `await` of `Steps`: write `yield* settled(value)`. */
export function* settled<Value>(value: Value): Steps<Awaited<Value>> {
  return yield value;
}

export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === 'function';
}

/** Settles as `work` does, or rejects when the signal is aborted. The work itself continues. */
export function abortable<Result>(work: Result | PromiseLike<Result>, signal?: AbortSignal): Promise<Result> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal!.reason);
    if (signal?.aborted) abort();
    else signal?.addEventListener('abort', abort);
    void Promise.resolve(work)
      .then(resolve, reject)
      .finally(() => signal?.removeEventListener('abort', abort));
  });
}

/** Calls `work` for each item, with at most 8 calls in flight. After a failure, it starts no further call. */
export async function forEachLimited<Item>(
  items: Item[],
  work: (item: Item) => Promise<unknown>,
): Promise<void> {
  // The loops share one generator, which a loop closes when it throws.
  const queue = (function* () {
    yield* items;
  })();
  await Promise.all(
    items.slice(0, 8).map(async () => {
      for (const item of queue) await work(item);
    }),
  );
}
