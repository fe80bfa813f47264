// The subprocesses and threads that one attempt has started. If the attempt is stopped, they are ended
// before it is reported, because its retry must not run beside them.
//
// A pool starts its members on demand, in whichever attempt needs one first, and other attempts depend on
// them. A child is therefore spared once it has been `unref`ed or has received input from other code.
import type { ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import type { Worker as Thread } from 'node:worker_threads';
import { sleep } from '../timers.js';
import { findProcesses, killProcesses, sessionOf, signal, type Selection } from './process-table.js';

/** The environment variable that marks this process's subprocesses. Its value identifies their attempt. */
export const MARKER = `DTASK_PARENT_${randomBytes(6).toString('hex').toUpperCase()}`;

/** How often to check whether the subprocesses have exited, in milliseconds. */
const POLL_INTERVAL = 100;

let lastId = 0;

export class Children {
  /** The entry for the environment of this attempt's subprocesses. */
  readonly marker = `${MARKER}=${++lastId}`;
  readonly #processes = new Map<number, ChildProcess>();
  readonly #threads = new Set<Thread>();
  readonly #spared = new Set<number>();
  readonly #isOwnCode: () => boolean;

  /** `isOwnCode` returns whether its caller runs as code of this attempt. */
  constructor(isOwnCode: () => boolean) {
    this.#isOwnCode = isOwnCode;
  }

  addProcess(child: ChildProcess): void {
    const { pid } = child;
    if (pid === undefined) return;
    this.#processes.set(pid, child);
    child.once('exit', () => this.#processes.delete(pid));
    const spare = () => this.#processes.delete(pid) && this.#spared.add(pid);
    beforeCall(child, 'unref', spare);
    beforeCall(child, 'send', () => this.#isOwnCode() || spare());
    if (child.stdin) beforeCall(child.stdin, 'write', () => this.#isOwnCode() || spare());
  }

  addThread(thread: Thread): void {
    this.#threads.add(thread);
    const forget = () => this.#threads.delete(thread);
    thread.once('exit', forget);
    beforeCall(thread, 'unref', forget);
    beforeCall(thread, 'postMessage', () => this.#isOwnCode() || forget());
  }

  /** Terminates the threads, and sends the subprocesses SIGTERM and then SIGKILL once `isOverdue` is true. */
  async stop(isOverdue: () => boolean): Promise<void> {
    const terminated = [...this.#threads].map((thread) => thread.terminate());
    const session = sessionOf(process.pid);
    const selection = (): Selection => ({
      session,
      marker: `${this.marker}\0`,
      roots: [...this.#processes.keys()],
      spared: this.#spared,
    });
    const alive = () => new Set([...this.#processes.keys(), ...findProcesses(selection())]);
    // Many programs skip their cleanup after a second signal.
    for (const pid of alive()) if (!this.#processes.get(pid)?.killed) signal(pid, 'SIGTERM');
    // Reading /proc blocks the event loop, so it is left until the direct children have exited.
    while (!isOverdue() && (this.#processes.size > 0 || alive().size > 0)) await sleep(POLL_INTERVAL);
    killProcesses(selection());
    // This also covers systems without /proc.
    for (const pid of this.#processes.keys()) signal(pid, 'SIGKILL');
    await Promise.all(terminated);
  }
}

/** Calls `listener` before each call of an object's method, if the object has that method. */
function beforeCall<Target>(target: Target, method: keyof Target, listener: () => unknown): void {
  const original = target[method];
  if (typeof original !== 'function') return;
  target[method] = ((...values: unknown[]) => {
    listener();
    return original.apply(target, values);
  }) as Target[keyof Target];
}
