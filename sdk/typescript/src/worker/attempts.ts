// All attempts that the worker holds: those that run, and those that have ended and are not acknowledged.
//
// Knows nothing of connections and starts no function.
import { wallClock } from '../timers.js';
import type { Draft } from '../wire/message.js';
import type {
  AttemptAssignment,
  AttemptReport,
  StartedAttempt,
  StopReason,
  TokenRange,
} from '../wire/schema.js';
import { Attempt, type Halt } from './attempt.js';
import type { Ending } from './invoke.js';
import { KILL_GRACE, REPORTS_MAX, REPORT_BYTES_MAX, STOP_GRACE, type Fence } from './timings.js';
import { Tokens } from './tokens.js';

/** Stops of attempts that have not been opened: more than a leader has under way to one worker. */
const EARLY_STOPS_MAX = 1_024;

/** What an assignment meets on arrival. */
export interface Arrival {
  now: number;
  /** Its lease counts from here. */
  leaseFrom: number;
  /** The first heartbeat that will name it. */
  namedFrom: number;
  /** Set if the worker must not start the attempt: the outcome and error that it reports instead. */
  refusal: { outcome: Halt | 'failed'; why: string } | undefined;
}

/** An attempt that has ended and is not acknowledged. */
interface Ended {
  report: Draft<AttemptReport>;
  namedFrom: number;
  /** It was reported in this session. */
  isSent: boolean;
}

export class Attempts {
  readonly running = new Map<number, Attempt>();
  readonly #ended = new Map<number, Ended>();
  /** Ended ones whose report is not sent in this session. */
  #unsent: Ended[] = [];
  /** The running attempts whose start has been sent in this session. */
  #announced = new WeakSet<Attempt>();
  readonly #seen = new Tokens();
  readonly #early = new Map<number, Halt>();

  constructor(
    readonly slots: number,
    public fence: Fence,
  ) {}

  /** Every attempt that is held. */
  tokens(): number[] {
    return [...this.running.keys(), ...this.#ended.keys()];
  }

  /** How many results are not acknowledged. */
  get results(): number {
    return this.#ended.size;
  }

  /** The attempt whose function is to start; `undefined` when it is handed back, or was held before. */
  open(assignment: AttemptAssignment, arrival: Arrival): Attempt | undefined {
    const { token } = assignment;
    if (this.#seen.has(token)) return undefined;
    this.#seen.add(token);
    const declined = this.#decline(token, arrival);
    if (declined) {
      const { outcome, why } = declined;
      const notStarted = outcome === 'interrupted';
      const notRetryable = outcome === 'failed';
      const finishedAtUs = wallClock() * 1_000;
      const report = { token, outcome, notStarted, notRetryable, error: why, finishedAtUs };
      this.#keep({ report, namedFrom: arrival.namedFrom, isSent: false });
      return undefined;
    }
    const attempt = new Attempt(assignment, arrival.now, arrival.leaseFrom, arrival.namedFrom);
    this.running.set(token, attempt);
    return attempt;
  }

  #decline(token: number, { now, leaseFrom, refusal }: Arrival): Arrival['refusal'] {
    const early = this.#early.get(token);
    if (early) {
      this.#early.delete(token);
      return { outcome: early, why: 'stopped before the worker received the assignment' };
    }
    if (refusal) return refusal;
    if (this.running.size >= this.slots) return { outcome: 'interrupted', why: 'no free slot' };
    if (now < leaseFrom + this.fence.ask) return undefined;
    return { outcome: 'interrupted', why: 'the lease had already expired' };
  }

  /** The function of an attempt has ended. Returns its report. */
  end(attempt: Attempt, ending: Ending): Draft<AttemptReport> {
    const report = attempt.report(ending);
    this.running.delete(attempt.token);
    this.#keep({ report, namedFrom: attempt.namedFrom, isSent: false });
    return report;
  }

  /** The reports that become true once this process has exited, for the watchdog to deliver. */
  exitReports(): Draft<AttemptReport>[] {
    const running = [...this.running.values()].map((attempt) => attempt.exitReport());
    const ended = [...this.#ended.values()].map(({ report }) => report);
    // Only the worker itself may assert that a function was never invoked.
    return [...running, ...ended.filter(({ notStarted }) => !notStarted)];
  }

  #keep(ended: Ended): void {
    this.#ended.set(ended.report.token!, ended);
    this.#unsent.push(ended);
  }

  /** The leader wants an attempt stopped. */
  stop(token: number, reason: StopReason, now: number): void {
    const halt = reason === 'timed_out' ? 'timed_out' : 'cancelled';
    const attempt = this.running.get(token);
    if (attempt) {
      if (reason === 'terminated') attempt.mayCleanUp = false;
      attempt.stop(halt, now + (reason === 'terminated' ? KILL_GRACE : STOP_GRACE));
    } else if (!this.#seen.has(token)) {
      this.#early.set(token, halt);
      const [oldest] = this.#early.keys();
      if (this.#early.size > EARLY_STOPS_MAX) this.#early.delete(oldest!);
    }
  }

  /** Every running attempt is to end, at the latest at `killAt`. */
  stopAll(halt: Halt, killAt: number): void {
    for (const attempt of this.running.values()) attempt.stop(halt, killAt);
  }

  /** Does what time asks for. Returns those that must be dead. */
  expire(now: number): Attempt[] {
    return [...this.running.values()].filter((attempt) => attempt.expire(now, this.fence));
  }

  /** When time alone asks for something next. */
  due(): number {
    let due = Infinity;
    for (const attempt of this.running.values()) due = Math.min(due, attempt.due(this.fence));
    return due;
  }

  /** When the first lease of a running attempt began. */
  leaseFrom(): number | undefined {
    let first: number | undefined;
    for (const { leaseFrom } of this.running.values()) first = Math.min(first ?? leaseFrom, leaseFrom);
    return first;
  }

  /**
   * The leader has answered what was sent at `sent`: of the attempts named there (whose `namedFrom` is
   * at most `seq`) it extends some; the others are no longer this worker's.
   */
  extend(extends_: number[], seq: number, sent: number, now: number): void {
    const extended = new Set(extends_);
    for (const attempt of this.running.values()) {
      if (extended.has(attempt.token)) attempt.leaseFrom = Math.max(attempt.leaseFrom, sent);
      else if (attempt.namedFrom <= seq) attempt.stop('lost', now + STOP_GRACE);
    }
    for (const [token, { namedFrom, isSent, report }] of this.#ended) {
      // The leader stops extending a stopped attempt's lease, but keeps the attempt open until it is reported.
      const isAwaited = !isSent && (report.outcome === 'timed_out' || report.outcome === 'cancelled');
      if (!extended.has(token) && namedFrom <= seq && !isAwaited) this.#ended.delete(token);
    }
  }

  /** A new session: everything is told anew. */
  joined(): void {
    this.#announced = new WeakSet();
    for (const { notes } of this.running.values()) notes.joined();
    this.#unsent = [...this.#ended.values()];
    for (const ended of this.#unsent) ended.isSent = false;
  }

  /** Reports that were sent and lie in these ranges are done with. */
  acknowledge(ranges: TokenRange[]): void {
    for (const { first, last } of ranges) {
      // A range may span many tokens of other workers.
      const isWide = last - first > this.#ended.size;
      const tokens = isWide ? this.#ended.keys() : numbers(first, last);
      for (const token of tokens) {
        if (token >= first && token <= last && this.#ended.get(token)?.isSent) this.#ended.delete(token);
      }
    }
  }

  /** Starts that are to be told; of what has ended already the report says it. */
  takeStarted(): Draft<StartedAttempt>[] {
    const started = [...this.running.values()].filter((it) => !this.#announced.has(it));
    for (const attempt of started) this.#announced.add(attempt);
    return started.map(({ token, startedAtUs }) => ({ token, startedAtUs }));
  }

  /** Reports for one frame; none when all are sent. */
  takeReports(): Draft<AttemptReport>[] {
    const reports: Draft<AttemptReport>[] = [];
    let bytes = 0;
    let taken = 0;
    for (; taken < this.#unsent.length && reports.length < REPORTS_MAX && bytes < REPORT_BYTES_MAX; taken++) {
      const ended = this.#unsent[taken]!;
      // It may have been forgotten since.
      if (this.#ended.get(ended.report.token!) !== ended) continue;
      ended.isSent = true;
      reports.push(ended.report);
      const { output, tail, progress } = ended.report;
      for (const part of [output, tail, progress?.note, progress?.data]) bytes += part?.length ?? 0;
    }
    this.#unsent = this.#unsent.slice(taken);
    return reports;
  }
}

function* numbers(first: number, last: number): Generator<number> {
  for (let number = first; number <= last; number++) yield number;
}
