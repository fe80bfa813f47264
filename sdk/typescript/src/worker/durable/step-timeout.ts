// Stops the body of a step that has exceeded its own timeout.
import { Stopped } from '../../task.js';
import { sleep } from '../../timers.js';
import { now } from '../clock.js';
import { KILL_GRACE, STOP_GRACE } from '../timings.js';
import type { Engine } from './engine.js';
import type { Named } from './reader.js';

/** Node's timers reach no further than 24 days. */
const TIMER_MAX = 2 ** 31 - 1;

export class StepTimeout extends Error {
  override readonly name = 'StepTimeout';
}

/** Settles as `body` does within `timeout` milliseconds. Otherwise it stops it and rejects with `StepTimeout`. */
export async function withTimeout(
  { scope, warn }: Engine,
  { own, full }: Named,
  timeout: number,
  body: (signal: AbortSignal) => Promise<unknown>,
): Promise<unknown> {
  const { signal } = scope.attempt;
  const [stop, wake] = [new AbortController(), new AbortController()];
  const forward = () => (stop.abort(signal.reason), wake.abort());
  /** Returns early if the body ends or the attempt is stopped. */
  const waitUntil = async (time: number) => {
    while (!wake.signal.aborted && now() < time)
      await sleep(Math.min(time - now(), TIMER_MAX), undefined, { signal: wake.signal }).catch(() => {});
  };
  signal.addEventListener('abort', forward);
  try {
    const due = now() + timeout;
    const result = body(stop.signal).finally(() => wake.abort());
    result.catch(() => {});
    await waitUntil(due);
    if (now() < due || signal.aborted) return await result;
    const end = now() + STOP_GRACE;
    await scope.stopStep({
      abort: () => stop.abort(new Stopped('timed out')),
      ended: () => waitUntil(end),
      isOverdue: () => signal.aborted || now() >= end - KILL_GRACE,
    });
    // The worker must not report a stopped attempt while its code is running.
    if (signal.aborted) return await result;
    if (!wake.signal.aborted) {
      warn(
        `still running ${own}`,
        `the body of the step \`${full}\` may still be running after its timeout, also beside its next try; ` +
          'pass its signal to the work that it waits for',
      );
    }
    throw new StepTimeout(`the step \`${full}\` timed out after ${timeout} ms`);
  } finally {
    signal.removeEventListener('abort', forward);
  }
}
