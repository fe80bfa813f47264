// Detects that a promise can never settle. Once the garbage collector has freed a pending promise, no timer,
// socket or callback is left that could resume the function behind it.
import timers from 'node:timers';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

/** Read once, so that a test's fake timers do not replace them. */
const { clearTimeout, setTimeout } = timers;

/** A collection pauses the process, so the interval doubles from the first value to the second. */
const INTERVAL_MIN = 500;
const INTERVAL_MAX = 60_000;

interface Watch {
  promise: WeakRef<Promise<unknown>>;
  found(): void;
  isObsolete(): boolean;
}

const watches = new Set<Watch>();
let timer: NodeJS.Timeout | undefined;
let interval = Infinity;
let collect: (() => void) | undefined = globalThis.gc;

/** Calls `found` when nothing refers to `promise` any more, unless `isObsolete` returns true first. */
export function whenUnreachable(
  promise: Promise<unknown>,
  found: () => void,
  isObsolete: () => boolean,
): void {
  watches.add({ promise: new WeakRef(promise), found, isObsolete });
  if (interval > INTERVAL_MIN) schedule(INTERVAL_MIN);
}

function schedule(after: number): void {
  clearTimeout(timer);
  interval = after;
  timer = setTimeout(sweep, after).unref();
}

function sweep(): void {
  for (const watch of watches) if (watch.isObsolete()) watches.delete(watch);
  if (watches.size > 0) (collect ??= exposeCollector())();
  for (const watch of watches) {
    if (watch.promise.deref()) continue;
    watches.delete(watch);
    watch.found();
  }
  if (watches.size > 0) schedule(Math.min(2 * interval, INTERVAL_MAX));
  else interval = Infinity;
}

function exposeCollector(): () => void {
  setFlagsFromString('--expose-gc');
  const gc = runInNewContext('gc') as () => void;
  setFlagsFromString('--no-expose-gc');
  return gc;
}
