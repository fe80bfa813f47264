// Remembers which options this process has declared for each task type, because a submit by name lacks them.
//
// They are not applied: a process may declare a type twice, and the same submit must give the same task in
// every process, or its id would conflict.
import { defined } from './options.js';
import { warnOnce } from './warn.js';

/** Task types may be generated, so only this many are remembered. */
const DECLARED_MAX = 10_000;
const declared = new Map<string, string[]>();

export function declare({ type, policies }: { type: string; policies: object }): void {
  if (declared.size < DECLARED_MAX) declared.set(type, Object.keys(defined(policies)));
}

/** Warns if a task that is given by its name has declared options that `options` does not set. */
export function warnIfDeclared(type: string, options: object | undefined): void {
  const missing = declared.get(type)?.filter((name) => Object(options)[name] === undefined);
  if (!missing?.length) return;
  warnOnce(
    'DTASK_DECLARATION_IGNORED',
    type,
    `task ${type} is given by its name, so the defaults apply instead of its declared ${missing.join(', ')}; ` +
      'pass the task itself, or these options',
  );
}
