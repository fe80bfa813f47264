// Remembers which options this process has declared for each task type, because a submit by name lacks them.
//
// They are not applied: a process may declare a type twice, and the same submit must give the same task in
// every process, or its id would conflict.
import { warnOnce } from './warn.js';

/** Task types may be generated, so only this many are remembered. */
const DECLARED_MAX = 10_000;
const declared = new Map<string, string[]>();

export function declare({ type, policies }: { type: string; policies: object }): void {
  const names = Object.keys(policies).filter((name) => isSet(policies, name));
  if (declared.size < DECLARED_MAX) declared.set(type, names);
}

/**
 * Warns if a task that is given by its name has declared options that `options` does not set. The keys of
 * `usable` are the options that count in this place, and `instead` says where their values come from.
 */
export function warnIfDeclared(
  type: string,
  options: object | undefined,
  usable?: object,
  instead = 'the defaults',
): void {
  const missing = declared.get(type)?.filter((name) => (!usable || name in usable) && !isSet(options, name));
  if (!missing?.length) return;
  const effect = `task ${type} is given by its name, so ${instead} apply instead of its declared ${missing.join(', ')}`;
  warnOnce('DTASK_DECLARATION_IGNORED', effect, `${effect}; pass the task itself, or these options`);
}

/** An item of a batch always has tags, which may be empty. */
function isSet(options: object | undefined, name: string): boolean {
  const value = Object(options)[name];
  return name === 'tags' && value ? Object.keys(value).length > 0 : value !== undefined;
}
