// One attempt that runs: when it is asked to end, when it must be dead, and what its function sees of it.
import { StringDecoder } from 'node:string_decoder';
import { inspect } from 'node:util';
import { USE_STORE } from '../errors.js';
import { Stopped, type Context, type Upstream } from '../task.js';
import { wallClock } from '../timers.js';
import { upstreamsOf } from '../upstreams.js';
import { decode } from '../values.js';
import type { Draft } from '../wire/message.js';
import type { AttemptAssignment, AttemptOutcome, AttemptReport } from '../wire/schema.js';
import type { Ending } from './invoke.js';
import { Notes } from './notes.js';
import { Output } from './output.js';
import type { Scope } from './scope.js';
import { ERROR_MAX, RESULT_MAX, STOP_GRACE, type Fence } from './timings.js';

/** Why an attempt is stopped, by the outcome that it then has. */
export type Halt = 'cancelled' | 'timed_out' | 'lost' | 'interrupted';

/** Of two reasons the one that permits less afterwards wins: nobody wants a cancelled run back. */
const STRENGTH: Record<Halt, number> = { cancelled: 4, timed_out: 3, lost: 2, interrupted: 1 };
const SAID = {
  cancelled: 'cancelled',
  timed_out: 'timed out',
  lost: 'lease lost',
  interrupted: 'worker stops',
} as const;

export class Attempt {
  readonly output = new Output();
  readonly notes = new Notes();
  readonly startedAtUs = wallClock() * 1_000;
  /** The start by the application's `Date`, which a test may have replaced. */
  readonly startedAt = Date.now();
  /** Set when the handler starts. */
  scope: Scope | undefined;
  /** Whether `allowCleanup` can still postpone the deadline. */
  mayCleanUp = true;
  /** Set by a kill, because a handler that ignores exit statuses may then save partial output. */
  ignoresSaves = false;
  /** Whether `signal` exists and is aborted. This is much cheaper to read than `signal.aborted`. */
  isAborted = false;
  readonly #timeoutAt: number;
  /** Without `halt`, the handler has ended by itself, and only the work that it has left is stopped. */
  #stop: { halt?: Halt; killAt: number } | undefined;
  /** How the handler has ended, while its work is being stopped. */
  #ending: Ending | undefined;
  #abort: AbortController | undefined;
  /** The controllers of its steps' signals. */
  #stepAborts: AbortController[] | undefined;
  /** The results of its upstreams that were loaded from the store, by name. */
  upstreams: Map<string, Uint8Array> | undefined;

  constructor(
    readonly assignment: AttemptAssignment,
    now: number,
    /** The sending of the newest answered Hello or heartbeat that covers it. */
    public leaseFrom: number,
    /** The first heartbeat that names it: an answer to an older one says nothing about it. */
    readonly namedFrom: number,
  ) {
    const { runTimeoutMs } = assignment;
    this.#timeoutAt = runTimeoutMs > 0 ? now + runTimeoutMs : Infinity;
  }

  get token(): number {
    return this.assignment.token;
  }

  /** Aborted when the function shall end. */
  get signal(): AbortSignal {
    if (!this.#abort) {
      this.#abort = new AbortController();
      this.isAborted = this.halt !== undefined;
      if (this.halt) this.#abort.abort(new Stopped(SAID[this.halt]));
    }
    return this.#abort.signal;
  }

  /** Aborts the signal, without a deadline for the handler. Its listeners run as code of this attempt. */
  abort(reason: Stopped['reason']): void {
    if (this.signal.aborted) return;
    this.isAborted = true;
    const stopped = new Stopped(reason);
    // Turning the stack into text releases the functions on it, which can keep a stranded handler reachable.
    void stopped.stack;
    const abort = () => [this.#abort, ...(this.#stepAborts ?? [])].forEach((it) => it?.abort(stopped));
    if (this.scope) this.scope.run(abort);
    else abort();
  }

  /** A controller for one try of a step. Its signal is also aborted with the attempt's. */
  newStepAbort(): AbortController {
    const abort = new AbortController();
    if (this.signal.aborted) abort.abort(this.signal.reason);
    else (this.#stepAborts ??= []).push(abort);
    return abort;
  }

  /** When time alone asks for something next. */
  due({ ask, kill }: Fence): number {
    if (this.#stop) return Math.min(this.#stop.killAt, this.leaseFrom + kill);
    return Math.min(this.#timeoutAt, this.leaseFrom + ask);
  }

  /** Does what time asks for. True when the function must be dead. */
  expire(now: number, { ask, kill }: Fence): boolean {
    const killAt = this.leaseFrom + kill;
    if (!this.#stop && now >= this.leaseFrom + ask) this.stop('lost', killAt);
    if (!this.#stop && now >= this.#timeoutAt) this.stop('timed_out', now + STOP_GRACE);
    return now >= killAt || (this.#stop !== undefined && now >= this.#stop.killAt);
  }

  /** The function has returned. One that blocked the event loop does so before `expire` notices its timeout. */
  returned(now: number): void {
    if (!this.#stop && now >= this.#timeoutAt) this.#stop = { halt: 'timed_out', killAt: now + STOP_GRACE };
  }

  /** The handler has ended, but has left work behind, which must be dead by `killAt`. */
  awaitWork(ending: Ending, killAt: number): void {
    this.#ending = ending;
    this.#stop ??= { killAt };
  }

  /** Names the attempt in a log line. */
  describe(): string {
    const { taskId, kind, run, attempt } = this.assignment;
    return `task ${taskId} (type ${kind}, run ${run}, attempt ${attempt})`;
  }

  /** It is to end for this reason, at the latest at `killAt`. */
  stop(halt: Halt, killAt: number): void {
    if (!this.#stop) {
      this.#stop = { halt, killAt };
      this.scope?.abandonIfUnreachable();
      if (this.#abort) this.abort(SAID[halt]);
      return;
    }
    this.#stop.killAt = Math.min(this.#stop.killAt, killAt);
    // A drain does not replace the outcome of a handler that has ended.
    if (STRENGTH[halt] > STRENGTH[this.#stop.halt ?? 'interrupted']) this.#stop.halt = halt;
  }

  /** Gives a handler that a kill may have freed one more grace period. `expire` still enforces the lease. */
  allowCleanup(now: number): void {
    this.ignoresSaves = true;
    if (!this.mayCleanUp || (this.#stop?.halt !== 'cancelled' && this.#stop?.halt !== 'timed_out')) return;
    this.mayCleanUp = false;
    this.#stop.killAt = now + STOP_GRACE;
  }

  /** Why it is stopped, if it is. */
  get halt(): Halt | undefined {
    return this.#stop?.halt;
  }

  /** What is reported: after a request to end that request decides, whatever the function says. */
  report(ending: Ending): Draft<AttemptReport> {
    const { againAfter, retryAfter, awaits, diverged } = ending;
    let { output, isFinal, errorClass } = ending;
    const error = diverged && this.halt ? undefined : ending.error;
    let outcome: AttemptOutcome = this.halt ?? (error === undefined ? 'succeeded' : 'failed');
    if ((againAfter !== undefined || awaits || diverged) && !this.halt) outcome = 'interrupted';
    let text = this.halt ? [SAID[this.halt], error].filter(Boolean).join('; ') : (error ?? '');
    if (output.length > RESULT_MAX && outcome === 'succeeded') {
      outcome = 'failed';
      text = `RESULT_TOO_LARGE: the result exceeds ${RESULT_MAX} bytes; ${USE_STORE}`;
      // The class `Fail` would tell a manual retry that the handler has had no effect.
      [output, isFinal, errorClass] = [Buffer.alloc(0), true, 'Error'];
    }
    errorClass = outcome === 'failed' ? errorClass || (isFinal ? 'Fail' : 'Error') : undefined;
    return {
      token: this.token,
      outcome,
      startedAtUs: this.startedAtUs,
      finishedAtUs: wallClock() * 1_000,
      notRetryable: this.halt ? this.halt === 'cancelled' : isFinal,
      output: outcome === 'succeeded' ? output : undefined,
      // The cluster's limit is in bytes. The decoder drops a character that is cut.
      error: text && new StringDecoder().write(Buffer.from(text.slice(0, ERROR_MAX)).subarray(0, ERROR_MAX)),
      errorClass,
      retryAfterMs: outcome === 'failed' ? retryAfter : undefined,
      retryExactly: (outcome === 'failed' && retryAfter !== undefined) || undefined,
      progress: this.notes.progress,
      againAfterMs: outcome === 'interrupted' ? againAfter : undefined,
      awaits: outcome === 'interrupted' ? awaits : undefined,
      diverged: this.halt ? undefined : diverged,
      saved: outcome === 'succeeded' ? undefined : this.notes.saved,
      tail: this.output.written > 0 ? this.output.tail() : undefined,
    };
  }

  /** The report that becomes true once the process has exited while this function was running. */
  exitReport(): Draft<AttemptReport> {
    if (this.#ending && !this.halt) return this.report(this.#ending);
    const error = this.halt
      ? `the worker process exited to stop the handler (${this.halt})`
      : 'the worker process exited because the handler of another task did not stop';
    const report = this.report({ output: Buffer.alloc(0), error, isFinal: false });
    return { ...report, outcome: this.halt ?? 'interrupted', error };
  }
}

/** What the function of an attempt gets. */
export class AttemptContext implements Context {
  readonly #attempt: Attempt;
  readonly #written: () => void;
  readonly #saving: () => void;
  readonly #progressing: () => void;

  constructor(attempt: Attempt, written = () => {}, saving = () => {}, progressing = () => {}) {
    this.#attempt = attempt;
    this.#written = written;
    this.#saving = saving;
    this.#progressing = progressing;
  }

  get taskId(): string {
    return this.#attempt.assignment.taskId;
  }
  get taskName(): string {
    return this.#attempt.assignment.taskName;
  }
  get type(): string {
    return this.#attempt.assignment.kind;
  }
  get queue(): string {
    return this.#attempt.assignment.queue || 'default';
  }
  get tags(): Record<string, string> {
    return this.#attempt.assignment.tags;
  }
  get traceparent(): string {
    return this.#attempt.assignment.traceparent;
  }
  get tracestate(): string {
    return this.#attempt.assignment.tracestate;
  }
  get run(): number {
    return this.#attempt.assignment.run;
  }
  get attempt(): number {
    return this.#attempt.assignment.attempt;
  }
  get fencingToken(): number {
    return this.#attempt.token;
  }
  get scheduledFor(): Date {
    return new Date(this.#attempt.assignment.scheduledForUs / 1_000);
  }
  get movedFrom(): Date | undefined {
    const { movedFromUs } = this.#attempt.assignment;
    return movedFromUs ? new Date(movedFromUs / 1_000) : undefined;
  }
  get timezone(): string {
    return this.#attempt.assignment.timezone;
  }
  get deadline(): Date | undefined {
    const { startedAt, assignment } = this.#attempt;
    return assignment.runTimeoutMs > 0 ? new Date(startedAt + assignment.runTimeoutMs) : undefined;
  }
  get signal(): AbortSignal {
    return this.#attempt.signal;
  }
  get step(): string {
    return this.#attempt.assignment.step;
  }
  get upstreams(): Record<string, Upstream> {
    return upstreamsOf(this.#attempt.assignment.upstreams, this.#attempt.upstreams);
  }
  get saved(): unknown {
    return decode(this.#attempt.notes.saved ?? this.#attempt.assignment.saved);
  }

  // Bound, so that each can be handed on by itself.
  readonly save = (value: unknown): void => {
    if (this.#attempt.ignoresSaves)
      return this.log(
        'not saved, because a subprocess was killed; the next attempt gets the previous checkpoint',
      );
    this.#attempt.notes.save(value, this.type);
    this.#saving();
  };
  readonly progress = (percent: number, note = '', data?: unknown): void => {
    this.#attempt.notes.setProgress(percent, note, data, this.type);
    this.#progressing();
  };
  readonly log = (...values: unknown[]): void => {
    const words = values.map((it) => (typeof it === 'string' ? it : inspect(it)));
    this.#attempt.output.write(`${words.join(' ')}\n`);
    this.#written();
  };
}
