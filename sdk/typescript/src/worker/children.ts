// The subprocesses and threads that one attempt has started. If the attempt is stopped, they are ended
// before it is reported, because its retry must not run beside them.
//
// A pool starts its members on demand, in whichever attempt needs one first, and other attempts depend on
// them. A child is therefore spared once it has been `unref`ed or has received input from other code, and
// if a later attempt can refer to it.
import { ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import type { Worker as Thread } from 'node:worker_threads';
import { sleep } from '../timers.js';
import {
  childrenOfThread,
  findProcesses,
  killProcesses,
  newestThread,
  sessionOf,
  signal,
  type Selection,
} from './process-table.js';
import { referencesOf } from './references.js';

/** The environment variable that marks this process's subprocesses. Its value identifies their attempt. */
export const MARKER = `DTASK_PARENT_${randomBytes(6).toString('hex').toUpperCase()}`;

/** How often to check whether the subprocesses have exited, in milliseconds. */
const POLL_INTERVAL = 100;

let lastId = 0;

/** The attempt, as its children need it. */
interface Parent {
  /** Whether the caller runs as code of this attempt. */
  isOwnCode(): boolean;
  /** Whether the attempt's signal has been aborted. */
  isStopping(): boolean;
  notify(line: string): void;
}

interface Child {
  readonly handle: ChildProcess | Thread;
  readonly name: string;
  /** For a thread, the kernel's id, by which its subprocesses are found. */
  readonly kernelId: number | undefined;
  /** It was started after the stop request, so it may run for the rest of the grace period. */
  readonly isCleanup: boolean;
  hasInput?: true;
  /** The attempt was waiting for its exit at the stop request. */
  wasAwaited?: true;
  /** Whether a later attempt can use it. It is set when the attempt is stopped. */
  isShared?: boolean;
  isKilled?: true;
}

export class Children {
  readonly #id = `${MARKER}=${++lastId}.`;
  /** The running children, except the members of pools. */
  readonly #running = new Set<Child>();
  readonly #spared = new Set<number>();
  /** The processes that have been sent a signal. Their parent, by which they were found, may be gone. */
  readonly #signalled = new Set<number>();
  readonly #parent: Parent;

  constructor(parent: Parent) {
    this.#parent = parent;
  }

  /** The entry for the environment of the next subprocess. */
  get marker(): string {
    return this.#id + (this.#parent.isStopping() ? 'cleanup' : 'work');
  }

  addProcess(child: ChildProcess): void {
    if (child.pid === undefined) return;
    const input = this.#add(child, `subprocess ${child.pid} (${child.spawnfile})`);
    beforeCall(child, 'send', input);
    if (child.stdin) beforeCall(child.stdin, 'write', input);
  }

  addThread(thread: Thread): void {
    beforeCall(thread, 'postMessage', this.#add(thread, `thread ${thread.threadId}`, newestThread()));
  }

  /** Returns the function to call when the child receives input. */
  #add(handle: Child['handle'], name: string, kernelId?: number): () => void {
    const child: Child = { handle, name, kernelId, isCleanup: this.#parent.isStopping() };
    this.#running.add(child);
    handle.once('exit', () => this.#running.delete(child));
    handle.on('removeListener', (event) => {
      if ((event === 'exit' || event === 'close') && this.#parent.isStopping()) child.wasAwaited = true;
    });
    const spare = () => {
      if (this.#running.delete(child) && handle instanceof ChildProcess) this.#spared.add(handle.pid!);
    };
    beforeCall(handle, 'unref', spare);
    return () => (this.#parent.isOwnCode() ? (child.hasInput = true) : spare());
  }

  /**
   * Terminates the threads, and sends the subprocesses SIGTERM and then SIGKILL once `isOverdue` is true.
   * Cleanup is left alone until then. `roots` are the handler and its middleware.
   * If it kills something that the handler may be waiting for, it calls `onKill` before that can resume.
   */
  async stop(roots: object[], isOverdue: () => boolean, onKill?: () => void): Promise<void> {
    await this.#findShared(roots);
    this.#kill(
      this.#own().filter((it) => !it.isCleanup),
      'SIGTERM',
    );
    // Reading /proc blocks the event loop, so it is left until the direct children have exited.
    while (!isOverdue() && (this.#own().length > 0 || findProcesses(this.#select([])).length > 0)) {
      await sleep(POLL_INTERVAL);
      await this.#findShared(roots);
    }
    this.#kill(this.#own(), 'SIGKILL');
    if (this.#own().length > 0 || this.#signalled.size > 0) onKill?.();
    const threads = () => this.#own().filter((it) => it.isKilled && !(it.handle instanceof ChildProcess));
    if (threads().length > 0) await sleep(POLL_INTERVAL);
    for (const { name } of threads()) {
      this.#parent.notify(
        `${name} is blocked in native code, and ends when that call returns; a retry may run beside it`,
      );
    }
  }

  /** Call this after `stop` if the attempt continues, because other processes may get the same ids. */
  forgetSignalled(): void {
    this.#signalled.clear();
  }

  /** Kills the children that `stop` has left for later attempts. Returns whether there were any. */
  killShared(): boolean {
    const shared = [...this.#running].filter((it) => it.isShared);
    for (const child of shared) child.isShared = false;
    if (shared.length > 0) this.#kill(shared, 'SIGKILL');
    return shared.length > 0;
  }

  #own(): Child[] {
    return [...this.#running].filter((it) => !it.isShared);
  }

  async #findShared(roots: object[]): Promise<void> {
    const undecided = () => [...this.#running].filter((it) => it.isShared === undefined);
    for (const child of undecided()) {
      if (!child.hasInput && (child.wasAwaited || (child.handle as ChildProcess).killed))
        child.isShared = false;
    }
    if (undecided().length === 0) return;
    const { found, isPartial } = await referencesOf(roots);
    for (const child of undecided()) {
      const { handle, hasInput = false, name } = child;
      const takesRequests = hasInput && !handle.stdin?.writableEnded;
      child.isShared =
        [handle, handle.stdin].some((it) => it && found.has(it)) || (isPartial && takesRequests);
      if (child.isShared) this.#parent.notify(`${name} keeps running, because later tasks may use it`);
    }
  }

  #select(children: Child[], kind = ''): Selection {
    return {
      session: sessionOf(process.pid),
      marker: this.#id + kind,
      roots: [
        ...pidsOf(children),
        ...children.flatMap((it) => childrenOfThread(it.kernelId)),
        ...this.#signalled,
      ],
      spared: [...this.#spared, ...pidsOf([...this.#running].filter((it) => it.isShared))],
    };
  }

  /** Signals these children, their descendants and the attempt's orphans, and logs each of them once. */
  #kill(children: Child[], how: 'SIGTERM' | 'SIGKILL'): void {
    const selection = this.#select(children, how === 'SIGTERM' ? 'work' : '');
    const direct = pidsOf(children);
    const others = findProcesses(selection).filter(
      (pid) => !direct.includes(pid) && !this.#signalled.has(pid),
    );
    const names = [
      ...children.filter((it) => !it.isKilled).map((it) => it.name),
      ...others.map((pid) => `subprocess ${pid}`),
    ];
    // A thread that waits for a subprocess must not resume when that is killed.
    for (const { handle } of children) if (!(handle instanceof ChildProcess)) void handle.terminate();
    if (how === 'SIGKILL') killProcesses(selection);
    for (const child of children) {
      const { handle } = child;
      child.isKilled = true;
      if (!(handle instanceof ChildProcess)) continue;
      // Many programs skip their cleanup after a second SIGTERM.
      if (how === 'SIGKILL' || !handle.killed) signal(handle.pid!, how);
    }
    for (const pid of others) if (how === 'SIGKILL' || signal(pid, how)) this.#signalled.add(pid);
    if (names.length === 0) return;
    this.#parent.notify(
      `killing ${names.join(', ')}; call unref() on a subprocess or thread that must outlast a stopped attempt`,
    );
  }
}

function pidsOf(children: Child[]): number[] {
  return children.flatMap(({ handle }) => (handle instanceof ChildProcess ? [handle.pid!] : []));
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
