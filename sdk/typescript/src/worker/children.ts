// The subprocesses and threads that one attempt has started. If the attempt fails or is stopped, they are ended
// before it is reported, because its retry must not run beside them.
//
// A child belongs to the attempt that started it, unless the code says that it is shared: with `shared`, with
// `detached: true`, or by calling its `unref`.
import { ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import type { Worker as Thread } from 'node:worker_threads';
import { sleep } from '../timers.js';
import {
  birthOf,
  childrenOfThread,
  findProcesses,
  killProcesses,
  newestThread,
  sessionOf,
  signal,
  type Selection,
} from './process-table.js';

/** The environment variable that marks this process's subprocesses. Its value identifies their attempt. */
export const MARKER = `DTASK_PARENT_${randomBytes(6).toString('hex').toUpperCase()}`;

/** How often to check whether the subprocesses have exited, in milliseconds. */
const POLL_INTERVAL = 100;

let lastId = 0;

/**
 * A thread copies `process.env` when it starts, and passes it on to its subprocesses. Call this after each start.
 * It returns the marker that the new thread has got, and sets another one for the next thread.
 * A thread with `SHARE_ENV` sees each new marker, so only a process that is younger than a thread can be its own.
 */
export function nextThreadMarker(): string {
  const marker = `${MARKER}=${process.env[MARKER]}`;
  process.env[MARKER] = `${++lastId}.thread`;
  return marker;
}

/** The attempt, as its children need it. */
interface Parent {
  /** Whether the attempt's signal has been aborted. */
  isStopping(): boolean;
  notify(line: string): void;
}

interface Child {
  readonly handle: ChildProcess | Thread;
  readonly name: string;
  /** For a thread, the kernel's id, which finds even those of its subprocesses that lack its marker. */
  readonly kernelId?: number | undefined;
  /** It was started after the stop request, so it may run for the rest of the grace period. */
  readonly isCleanup: boolean;
  /** The value of `Children.step` at its start. */
  readonly step: number;
  isKilled?: true;
}

export class Children {
  /** Numbers the tries of durable steps, so that a failed try ends only its own children. */
  step = 0;
  readonly #id = `${MARKER}=${++lastId}.`;
  /** The running children that are not shared. */
  readonly #running = new Set<Child>();
  /** The markers of its threads, whose subprocesses can outlast them. */
  readonly #threadMarkers = new Map<string, Pick<Child, 'isCleanup' | 'step'> & { birth: number }>();
  readonly #spared = new Set<number>();
  /** The processes that have been sent a signal. Their parent, by which they were found, may be gone. */
  readonly #signalled = new Set<number>();
  readonly #parent: Parent;

  constructor(parent: Parent) {
    this.#parent = parent;
  }

  /** The entry for the environment of the next subprocess. */
  get marker(): string {
    return `${this.#id}${this.#parent.isStopping() ? 'cleanup' : 'work'}.${this.step}.`;
  }

  beginStep(): void {
    this.step++;
  }

  /** Whether a terminated thread still runs. One that is blocked in native code ends when that call returns. */
  get hasBlockedThread(): boolean {
    return [...this.#running].some((it) => it.isKilled && !(it.handle instanceof ChildProcess));
  }

  addProcess(handle: ChildProcess): void {
    const { pid, spawnfile } = handle;
    if (pid === undefined) return;
    this.#add({ handle, name: `subprocess ${pid} (${spawnfile})` }, () => this.#spared.add(pid));
  }

  addThread(handle: Thread, marker: string): void {
    const thread = { handle, name: `thread ${handle.threadId}`, kernelId: newestThread() };
    const birth = birthOf(thread.kernelId);
    this.#threadMarkers.set(marker, { isCleanup: this.#parent.isStopping(), step: this.step, birth });
    this.#add(thread, () => this.#threadMarkers.delete(marker));
  }

  #add(started: Omit<Child, 'isCleanup' | 'step'>, onShared: () => void): void {
    const child = { ...started, isCleanup: this.#parent.isStopping(), step: this.step };
    const { handle } = child;
    const unref = handle.unref.bind(handle);
    this.#running.add(child);
    handle.once('exit', () => this.#running.delete(child));
    handle.unref = () => {
      if (this.#running.delete(child)) onShared();
      return unref();
    };
  }

  /**
   * Terminates the threads, and sends the subprocesses SIGTERM and then SIGKILL once `isOverdue` is true.
   * Cleanup is left alone until then. With `step`, it ends only the children of that step.
   * Resolves to true if it had to send SIGKILL, before a handler that waits for one of them can resume.
   */
  async stop(isOverdue: () => boolean, step?: number): Promise<boolean> {
    // Reading /proc blocks the event loop, so it is left until the direct children have exited.
    const isDone = () =>
      ![...this.#running].some(matching(true, step)) &&
      findProcesses(this.#select([], true, step)).length === 0;
    if (isDone()) return false;
    this.#kill('SIGTERM', step);
    while (!isOverdue()) {
      await sleep(POLL_INTERVAL);
      if (isDone()) return false;
    }
    this.#kill('SIGKILL', step);
    return true;
  }

  /** Call this after `stop` if the attempt continues, because other processes may get the same ids. */
  forgetSignalled(): void {
    this.#signalled.clear();
  }

  #select(children: Child[], withCleanup: boolean, step: number | undefined): Selection {
    const threads = [...this.#threadMarkers].filter(([, it]) => matching(withCleanup, step)(it));
    const kinds = withCleanup ? ['work', 'cleanup'] : ['work'];
    const own = kinds.map((kind) => `${this.#id}${kind}.${step === undefined ? '' : `${step}.`}`);
    return {
      session: sessionOf(process.pid),
      markers: [...own, ...threads.map(([marker]) => marker)],
      births: new Map(threads.map(([marker, { birth }]) => [marker, birth])),
      roots: [
        ...pidsOf(children),
        ...children.flatMap((it) => childrenOfThread(it.kernelId)),
        ...this.#signalled,
      ],
      spared: this.#spared,
    };
  }

  /** Signals the children, their descendants and the attempt's orphans, and logs each of them once. */
  #kill(how: 'SIGTERM' | 'SIGKILL', step: number | undefined): void {
    const children = [...this.#running].filter(matching(how === 'SIGKILL', step));
    const selection = this.#select(children, how === 'SIGKILL', step);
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
      `killing ${names.join(', ')}; if other tasks use a subprocess or thread, start it inside shared(() => ...)`,
    );
  }
}

function matching(withCleanup: boolean, step: number | undefined) {
  return (child: Pick<Child, 'isCleanup' | 'step'>) =>
    (withCleanup || !child.isCleanup) && (step === undefined || child.step === step);
}

function pidsOf(children: Child[]): number[] {
  return children.flatMap(({ handle }) => (handle instanceof ChildProcess ? [handle.pid!] : []));
}
