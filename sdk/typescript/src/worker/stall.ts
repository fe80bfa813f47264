// Warns when every slot of a worker waits for another task, because those tasks may need a slot themselves.
import type { Attempt } from './attempt.js';

/** How long the same attempts must wait before the warning, in milliseconds. */
const WARN_AFTER = 5_000;

export class StallDetector {
  /** The tokens of the attempts that fill all slots and wait. */
  #waiting = '';
  #warnAt = Infinity;

  constructor(
    readonly slots: number,
    readonly notify: (line: string) => void,
  ) {}

  /** Call this periodically. It warns once for each set of waiting attempts. */
  check(running: Attempt[], now: number): void {
    const isStalled = running.length >= this.slots && running.every(({ scope }) => scope?.awaitedTasks);
    const waiting = isStalled ? running.map(({ token }) => token).join() : '';
    if (waiting !== this.#waiting) this.#warnAt = isStalled ? now + WARN_AFTER : Infinity;
    this.#waiting = waiting;
    if (now < this.#warnAt) return;
    this.#warnAt = Infinity;
    const types = [...new Set(running.map(({ assignment }) => assignment.kind))].join(', ');
    this.notify(
      `every slot (${this.slots}) is waiting for the result of another task, in handlers of ${types}. ` +
        'This is a deadlock unless another worker runs those tasks; use a workflow, or give them their own ' +
        'queue and worker',
    );
  }
}
