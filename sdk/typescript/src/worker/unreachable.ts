// Detects that a promise can never settle. Once the garbage collector has freed a pending promise, no timer,
// socket or callback is left that could resume the function behind it.
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { clearTimeout, nextTurn, setTimeout } from '../timers.js';

/** A collection pauses the process, so the interval doubles from the first value to the second. */
const INTERVAL_MIN = 500;
const INTERVAL_MAX = 60_000;

interface Watcher {
  /** Called when nothing refers to the promise any more. */
  found(): void;
  /** Ends the watch by returning true. */
  isObsolete(): boolean;
  /** Called before a collection, to drop references that might lead to the promise. */
  release(): void;
}
type Watch = Watcher & { promise: WeakRef<Promise<unknown>> };

const watches = new Set<Watch>();
let timer: NodeJS.Timeout | undefined;
let interval = Infinity;
let collect: (() => void) | undefined = globalThis.gc;

export function whenUnreachable(promise: Promise<unknown>, watcher: Watcher): void {
  watches.add({ ...watcher, promise: new WeakRef(promise) });
  if (interval > INTERVAL_MIN) schedule(INTERVAL_MIN);
}

/** Looks for unreachable promises without delay, and resolves once their watchers have had time to react. */
export async function sweepNow(): Promise<void> {
  // A `WeakRef` keeps its target alive for the rest of the event loop's callback that created or read it.
  await nextTurn();
  sweep();
  await nextTurn();
}

function schedule(after: number): void {
  clearTimeout(timer);
  interval = after;
  timer = setTimeout(sweep, after).unref();
}

function sweep(): void {
  for (const watch of watches) {
    if (watch.isObsolete()) watches.delete(watch);
    else watch.release();
  }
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
