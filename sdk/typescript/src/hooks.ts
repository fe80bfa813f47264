// Hooks: the tasks that the cluster creates when a run finishes.
import type { Policies } from './task-fields.js';
import type { Runnable } from './task.js';

/** A task that takes an outcome. */
export interface Hook extends Runnable {
  readonly policies: Policies;
}
