// Node's timers and clocks, read once, so that the fake timers of an application's test do not replace them.
import { performance as nodePerformance } from 'node:perf_hooks';
import timers from 'node:timers';
import promises from 'node:timers/promises';

/** A fake of Jest, Vitest or Sinon. Its clock keeps the originals, in case it was installed before this module. */
interface Fake {
  clock?: Record<string, unknown> & {
    timersPromisesModuleMethods?: { methodName: string; original: unknown }[];
  };
}

function real<Owner, Name extends keyof Owner & string>(owner: Owner, name: Name): Owner[Name] {
  return ((owner[name] as Fake).clock?.[`_${name}`] ?? owner[name]) as Owner[Name];
}

function realPromise<Name extends 'setTimeout' | 'setImmediate'>(name: Name): (typeof promises)[Name] {
  const replaced = (timers[name] as Fake).clock?.timersPromisesModuleMethods;
  return (replaced?.find((it) => it.methodName === name)?.original ??
    promises[name]) as (typeof promises)[Name];
}

export const clearTimeout = real(timers, 'clearTimeout');
export const setImmediate = real(timers, 'setImmediate');
export const setInterval = real(timers, 'setInterval');
export const setTimeout = real(timers, 'setTimeout');
export const nextTurn = realPromise('setImmediate');
export const sleep = realPromise('setTimeout');
export const hrtime = real(process, 'hrtime');
export const performance = { now: nodePerformance.now.bind(nodePerformance) };
/** The real `Date.now`. */
export const wallClock = real(globalThis, 'Date').now;
/** The originals, because a worker takes the branches of its wrappers for work of the calling handler. */
export const race = Promise.race.bind(Promise);
export const any = Promise.any.bind(Promise);
