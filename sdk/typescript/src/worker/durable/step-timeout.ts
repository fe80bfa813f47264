// Stops the body of a step that has exceeded its own timeout.
import { Stopped } from '../../task.js';
import { sleep } from '../../timers.js';
import { now } from '../clock.js';
import type { Engine } from './engine.js';

/** Node's timers reach no further than 24 days. */
const TIMER_MAX = 2 ** 31 - 1;

export class StepTimeout extends Error {
  override readonly name = 'StepTimeout';
}

/**
 * Settles as `body` does within `timeout` milliseconds. Otherwise it stops it and rejects with `StepTimeout`.
 * The scope is then still busy if the body has ignored its signal.
 */
export async function withTimeout(
  { scope }: Engine,
  name: string,
  timeout: number,
  stop: AbortController,
  body: () => Promise<unknown>,
): Promise<unknown> {
  const { signal } = scope.attempt;
  const wake = new AbortController();
  const forward = () => wake.abort();
  signal.addEventListener('abort', forward);
  try {
    const due = now() + timeout;
    const result = body().finally(() => wake.abort());
    result.catch(() => {});
    while (!wake.signal.aborted && now() < due)
      await sleep(Math.min(due - now(), TIMER_MAX), undefined, { signal: wake.signal }).catch(() => {});
    if (now() < due || signal.aborted) return await result;
    await scope.stopStep({ abort: () => stop.abort(new Stopped('timed out')) });
    throw new StepTimeout(`the step \`${name}\` timed out after ${timeout} ms`);
  } finally {
    signal.removeEventListener('abort', forward);
  }
}
