// Finds the steps whose results are the result of a workflow.
import type { Step, StepState } from './wire/schema.js';

/**
 * The steps of a run that no other step depends on. Cleanup steps are left out: those that run after their
 * dependencies have failed, either only then or always. `specs` has each step's policy.
 */
export function finalSteps(states: StepState[], specs: Step[]): StepState[] {
  const cleanup = new Set(
    specs
      .filter(
        ({ after, onUpstreamFailure }) => after.length > 0 && ['only', 'run'].includes(onUpstreamFailure),
      )
      .map(({ name }) => name),
  );
  const needed = new Set<string>();
  // A run lists each step after its dependencies, so one pass from the end reaches them all.
  for (const { name, after } of states.toReversed()) {
    if (needed.has(name) || !cleanup.has(name)) after.forEach((it) => needed.add(it));
  }
  return states.filter(({ name }) => !needed.has(name) && !cleanup.has(name));
}
