// Reads from a task's id why the task exists. sdk/conformance/roles.tsv lists the forms of ids.

export type Role = 'submitted' | 'step' | 'child' | 'compensation' | 'hook' | 'notification';

export interface TaskRole {
  role: Role;
  /** The id of the submitted task from which this one descends, or its own id if it was submitted. */
  root: string;
  /** The id before the role's own suffix. A submitted task has none. */
  owner?: string;
}

/** A step's name can look like any other suffix, so only the fencing token before it identifies a step. */
const STEP = /^[^~]+~\d+~[^~]*$/;
/** Any other suffix is the event of a notification. */
const SUFFIXES = new Map<string, Role>([
  ['child', 'child'],
  ['undo', 'compensation'],
  ['on_finish', 'hook'],
  ['on_failure', 'hook'],
]);

export function roleOf(id: string): TaskRole {
  const last = id.lastIndexOf('~');
  if (last < 0) return { role: 'submitted', root: id };
  const root = id.slice(0, id.indexOf('~'));
  if (STEP.test(id)) return { role: 'step', root, owner: root };
  const suffix = id.slice(last + 1).replace(/\.\d+$/, '');
  return { role: SUFFIXES.get(suffix) ?? 'notification', root, owner: id.slice(0, last) };
}
