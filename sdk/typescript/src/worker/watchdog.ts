// The worker's side of its watchdog: another process that kills this one when its leases are over and it
// cannot see to that itself (frozen, or blocked by a function), and speaks for it when it has died.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { Worker as Thread } from 'node:worker_threads';
import { setTimeout } from '../timers.js';
import type { Draft } from '../wire/message.js';
import { AttemptReport } from '../wire/schema.js';
import { MARKER } from './children.js';
import { now } from './clock.js';
import type * as Programs from './generated/programs.js';
import type { Heir } from './heir.js';

/** How long a last word may take before the process ends without it. */
const LAST_WORD_MAX = 200;
/** `process.exit` waits for threads that are blocked in native code, so the watchdog limits it to this. */
const EXIT_MAX = 2_000;

/** One line of the pipe between the two. */
export interface Word {
  /** Whom it speaks for; the first word. */
  heir?: Heir;
  /** The process is dead by then, by `clock.now()`. Null: nothing runs. */
  until?: number | null;
  /** A report to deliver once the worker has exited: a serialized `AttemptReport` in base64. */
  report?: string;
  /** The worker leaves nothing behind. */
  isSettled?: boolean;
}

export class Watchdog {
  #pipe: Socket | undefined;
  #until: number | null = null;
  #isSettled = false;

  /** A copy of `#until` that the thread reads, with 0 for `null`. */
  readonly #deadline = new BigInt64Array(new SharedArrayBuffer(8));
  #thread: Thread | undefined;

  constructor(readonly heir: Heir) {}

  /** Resolves when it watches. */
  async start(): Promise<void> {
    process.env[MARKER] ??= '0';
    await Promise.all([this.#startProcess(), process.pid === 1 && this.#startThread()]);
  }

  async #startThread(): Promise<void> {
    try {
      const options = { eval: true, workerData: this.#deadline, execArgv: [], env: {} };
      this.#thread = new Thread(programs().WATCHDOG_THREAD, options);
      await once(this.#thread, 'message');
      this.#thread.unref();
    } catch (error) {
      throw new Error(
        `cannot start the watchdog thread (${String(error)}), without which a blocked handler could outlive ` +
          'its lease; run the worker under an init program such as tini instead of as PID 1',
        { cause: error },
      );
    }
  }

  async #startProcess(): Promise<void> {
    const child = spawn(process.execPath, ['-', MARKER], {
      // A session of its own: whoever signals the worker's group does not reach it.
      detached: true,
      cwd: '/',
      env: {},
      stdio: ['pipe', 'ignore', 'ignore', 'pipe'],
    });
    // Writes fail once the child has exited, which the `exit` event reports.
    child.stdin?.on('error', () => {}).end(programs().WATCHDOG_PROCESS);
    const pipe = (child.stdio?.[3] as Socket | undefined)?.on('error', () => {});
    const died = once(child, 'exit').then(() =>
      Promise.reject(new Error('the watchdog process failed to start')),
    );
    await Promise.race([new Promise((resolve) => pipe?.once('data', resolve)), died]);
    died.catch(() => this.#replace());
    child.unref();
    this.#pipe = pipe?.unref();
    this.#say({ heir: this.heir, until: this.#until });
  }

  /** By when this process must be dead unless it says otherwise; `null` while nothing runs. */
  guard(until: number | null): void {
    if (until === this.#until) return;
    this.#until = until;
    Atomics.store(this.#deadline, 0, BigInt(Math.ceil(until ?? 0)));
    this.#say({ until });
  }

  get isGuarding(): boolean {
    return this.#until !== null;
  }

  /** The process is about to end, and functions with it. Resolves when that is told. */
  async bequeath(reports: Draft<AttemptReport>[]): Promise<void> {
    await new Promise<void>((resolve) => {
      setTimeout(resolve, LAST_WORD_MAX);
      for (const report of reports) this.#say({ report: AttemptReport.encode(report).toString('base64') });
      this.#say({}, resolve);
    });
    this.guard(Math.min(this.#until ?? Infinity, now() + EXIT_MAX));
  }

  /** The worker has ended, and leaves nothing behind. */
  settle(): void {
    this.#isSettled = true;
    this.guard(null);
    void this.#thread?.terminate();
    this.#say({ isSettled: true });
    this.#pipe?.end();
  }

  #say(word: Word, said?: () => void): void {
    this.#pipe?.write(`${JSON.stringify(word)}\n`, () => said?.());
  }

  #replace(): void {
    this.#pipe = undefined;
    if (!this.#isSettled) this.#startProcess().catch(() => setTimeout(() => this.#replace(), 1_000).unref());
  }
}

/** Loads the watchdog's source on first use, because it is large and a client does not need it. */
function programs(): typeof Programs {
  return require('./generated/programs.js');
}
