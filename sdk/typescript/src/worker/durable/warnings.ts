// Warnings about a durable function that can continue, but may not do what its author means.
import { isFirst } from '../../warn.js';
import { shared } from '../capture.js';
import type { Scope } from '../scope.js';

/** `key` names the cause and the call, without the numbers of its uses and iterations. */
export type Warn = (key: string, message: string) => void;

/** The key of the warning about a call that may be in a loop, although nothing has differed. */
export const UNKNOWN_SITE = 'unknown site';

/** Logs each key once in the attempt's log, and once for the task type in the worker's log. */
export function logWarnings(scope: Scope): Warn {
  const logged = new Set<string>();
  return (key, message) => {
    if (logged.has(key)) return;
    logged.add(key);
    scope.print(`warning: ${message}\n`);
    if (!isFirst('durable', `${scope.attempt.assignment.kind} ${key}`)) return;
    // Otherwise a worker that logs to the console would write the line to the attempt's log again.
    shared(() => scope.notify(`${scope.attempt.describe()}: ${message}`));
  };
}
