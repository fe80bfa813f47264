// Warns about submits that are valid, but probably do not do what their author meant.
import { inspect } from 'node:util';
import type { Accepted } from './calls.js';
import { DTaskError } from './errors.js';
import { setTimeout } from './timers.js';
import { isFirst, warnOnce } from './warn.js';
import type { Draft } from './wire/message.js';
import type { TaskSpec } from './wire/schema.js';
import { currentTaskId } from './worker/capture.js';

/** The overlap policies that act on a later task with the same concurrency key. */
const DEBOUNCES = /^(buffer[-_](one|latest)|(cancel|terminate)[-_]running)$/;
/** Milliseconds that a program has to read a refusal. It may first wait for other batches. */
const READ_WAIT = 1_000;
const UNREAD = 'DTASK_REFUSAL_UNREAD';

export function reviewSubmit(task: Draft<TaskSpec>, accepted: Accepted): void {
  const { type = '', id, queue, unique, overlap } = task;
  // A node omits the client's own namespace from its response, also if the access token has selected it.
  if (id?.includes('/') && accepted.id.includes('/') && !process.env['DTASK_NAMESPACE']) {
    const [namespace] = id.split('/');
    if (!queue?.startsWith(`${namespace}/`)) {
      const effect = `selects the namespace ${namespace}, so the queue is ${namespace}/${queue || 'default'}`;
      const message = `task ${type}: the id ${id} ${effect}; use an id without a slash, or pass that queue`;
      warnOnce('DTASK_ID_NAMESPACE', type, message);
    }
  }
  if (unique && overlap && DEBOUNCES.test(overlap)) {
    const effect = `unique keeps the first input, so overlap ${overlap} cannot debounce later ones`;
    warnOnce('DTASK_UNIQUE_DEBOUNCE', type, `task ${type}: ${effect}; pass only one of them`);
  }
  if (!accepted.created && accepted.id === currentTaskId()) {
    const effect = `submitted a task with its own ${unique ? 'unique key' : 'id'}, so no successor was created`;
    warnOnce('DTASK_OWN_SUCCESSOR', type, `task ${type} ${effect}; use another one, or throw Again`);
  }
}

/** The pending warning of each batch that has unread refusals. */
const unread = new Set<() => void>();

function warnAtExit(): void {
  for (const warn of unread) warn();
}

/** Returns `results`, and warns if it has refusals of which the program reads none. */
export function watchRefusals<Results extends unknown[]>(type: string, results: Results): Results {
  // Middleware may return any value.
  if (!Array.isArray(results) || !results.some((it) => it instanceof DTaskError)) return results;
  const refused = [...results.entries()].filter(([, it]) => it instanceof DTaskError);
  const message =
    `${type}: ${refused.length} of ${results.length} tasks were refused, and no refusal was read; check each ` +
    `returned entry for a DTaskError. The first is: ${(refused[0]![1] as DTaskError).message}`;
  const stop = (): Results => {
    if (!unread.delete(warn)) return results;
    if (unread.size === 0) process.off('exit', warnAtExit);
    for (const [at, value] of refused) {
      if (at in results) Reflect.defineProperty(results, at, { value, writable: true });
    }
    Reflect.deleteProperty(results, inspect.custom);
    return results;
  };
  const warn = (): void => {
    if (!unread.has(warn)) return;
    stop();
    // `emitWarning` waits for the next tick, which an exiting process does not have.
    if (isFirst(UNREAD, type))
      process.emit('warning', Object.assign(new Error(message), { name: 'Warning', code: UNREAD }));
  };
  for (const [at, value] of refused) {
    Reflect.defineProperty(results, at, {
      get: () => (stop(), value),
      set(it) {
        stop()[at] = it;
      },
    });
  }
  Reflect.defineProperty(results, inspect.custom, { value: stop, configurable: true });
  if (unread.add(warn).size === 1) process.on('exit', warnAtExit);
  setTimeout(warn, READ_WAIT).unref();
  return results;
}
