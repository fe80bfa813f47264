// Carries a connection's submits and their pushed results on one `SubmitWithResults` stream.
//
// The submits of one turn of the event loop share a message. The stream makes only the first try of a
// request: after any failure, `Calls` sends each one again by itself.
import { timedOut, type Connection, type Limits } from './connection.js';
import { DTaskError, refusalOf } from './errors.js';
import { CODES, CallError, type Call } from './grpc.js';
import { Push, type Demand } from './pushed.js';
import { clearTimeout, performance, setImmediate, setTimeout } from './timers.js';
import { TaskService, type SubmitResult } from './wire/schema.js';

const METHOD = TaskService.submitWithResults;
const PUSH_RESULTS = METHOD.ask.encode({ pushResults: true });
/** The limits of a shared message. A node shortens the errors of a batch's tasks after the first 100. */
const SHARED_TASKS_MAX = 100;
const SHARED_BYTES_MAX = 1 << 20;
/** A node forgets the oldest results that it owes beyond this number. */
const OWED_MAX = 100_000;
/** Milliseconds without a message after which the stream is closed, so that the node can evict the connection. */
const IDLE = 2_000;
/** Milliseconds for which submits go without a stream after the node has refused one. */
const REFUSED_PAUSE = 2_000;

/** The results of a request's tasks. An accepted task has a `push` if the node is to send its result. */
export type Results = (SubmitResult & { accepted: { push?: Push } | null })[];

interface Request {
  /** An encoded `SubmitTaskRequest` with only a task, or a `SubmitTasksRequest`. Both are valid messages here. */
  message: Buffer;
  /** The number of tasks of a batch, which needs a message of its own. */
  batch: number | undefined;
  limits: Limits;
  resolve(results: Results | undefined): void;
  reject(error: unknown): void;
  sent?: Sent;
}

interface Sent {
  requests: Request[];
  isPushed: boolean;
  timer: NodeJS.Timeout;
}

export class SubmitStream {
  #queued: Request[] = [];
  readonly #sent: Sent[] = [];
  readonly #owed = new Map<number, Push>();
  #call: Call | undefined;
  #idle: NodeJS.Timeout | undefined;
  #pausedUntil = 0;

  constructor(
    readonly connection: Connection,
    readonly demand: Demand,
  ) {}

  /** Returns `undefined` if the node has certainly not applied the request, which must then be sent by itself. */
  send(message: Buffer, batch: number | undefined, limits: Limits): Promise<Results | undefined> {
    const { signal } = limits;
    let abort = (): void => {};
    const answer = new Promise<Results | undefined>((resolve, reject) => {
      signal?.throwIfAborted();
      if (performance.now() < this.#pausedUntil) return resolve(undefined);
      const request: Request = { message, batch, limits, resolve, reject };
      if (this.#queued.push(request) === 1) setImmediate(() => this.#flush());
      abort = () => {
        // The timer keeps the process alive, which a message that nobody waits for must not do.
        if (request.sent?.requests.every((it) => it.limits.signal?.aborted)) request.sent.timer.unref();
        reject(signal?.reason);
      };
      signal?.addEventListener('abort', abort);
    });
    return signal ? answer.finally(() => signal.removeEventListener('abort', abort)) : answer;
  }

  #flush(): void {
    const queued = this.#queued.filter(({ limits }) => !limits.signal?.aborted);
    this.#queued = [];
    const call = this.connection.isUsable && (this.#call ?? this.#open());
    if (!call) return queued.forEach(({ resolve }) => resolve(undefined));
    let [requests, bytes] = [[] as Request[], 0];
    for (const [at, request] of queued.entries()) {
      requests.push(request);
      bytes += request.message.length;
      const next = queued[at + 1];
      const isFull = requests.length === SHARED_TASKS_MAX || bytes >= SHARED_BYTES_MAX;
      if (next && !next.batch && !request.batch && !isFull) continue;
      const isPushed = this.demand.add(request.batch ?? requests.length);
      const timer = setTimeout(() => call.cancel(timedOut()), requests[0]!.limits.within);
      const sent = { requests, isPushed, timer };
      this.#sent.push(sent);
      for (const it of requests) it.sent = sent;
      call.write(...requests.map(({ message }) => message), ...(isPushed ? [PUSH_RESULTS] : []));
      [requests, bytes] = [[], 0];
    }
  }

  #open(): Call | undefined {
    let isOpen = false;
    const listener = {
      opened: () => void (isOpen = true),
      message: (bytes: Buffer) => this.#receive(bytes),
      ended: (error: CallError | undefined) => this.#end(error, isOpen),
    };
    try {
      const call = this.connection.start(METHOD.path, listener, { isBackground: true });
      this.#idle = setTimeout(
        () => (this.#sent.length > 0 ? this.#idle?.refresh() : call.cancel()),
        IDLE,
      ).unref();
      return (this.#call = call);
    } catch {
      // The same error occurs when the request is sent by itself, and is handled there.
      return undefined;
    }
  }

  #receive(bytes: Buffer): void {
    const { batch, pushed } = METHOD.answer.decode(bytes);
    this.#idle?.refresh();
    for (const { incarnation, hasOutput, output } of pushed) {
      // The copy does not keep the rest of the message in memory.
      this.#owed.get(incarnation)?.settle(hasOutput ? Buffer.from(output) : undefined);
      this.#owed.delete(incarnation);
    }
    if (!batch) return;
    const results: Results = batch.results;
    const tasks = this.#sent[0]?.requests.reduce((sum, request) => sum + (request.batch ?? 1), 0);
    if (results.length !== tasks) throw new RangeError(`${results.length} results for ${tasks ?? 0} tasks`);
    const { requests, isPushed, timer } = this.#sent.shift()!;
    clearTimeout(timer);
    if (this.#owed.size >= OWED_MAX) this.#forget();
    for (const { accepted } of isPushed ? results : []) {
      if (accepted?.created && accepted.incarnation)
        this.#owed.set(accepted.incarnation, (accepted.push = new Push()));
    }
    for (const [at, { batch, resolve }] of requests.entries()) resolve(batch ? results : [results[at]!]);
  }

  #end(error: CallError | undefined, wasOpen: boolean): void {
    clearTimeout(this.#idle);
    this.#call = undefined;
    this.#forget();
    const refusal = error && refusalOf(error);
    if (refusal)
      this.#pausedUntil = error.code === CODES.UNIMPLEMENTED ? Infinity : performance.now() + REFUSED_PAUSE;
    // A proxy's limit applies to the whole stream, so it may have passed on the first of several messages.
    const isTooLarge = !refusal && !wasOpen && error?.code === CODES.OUT_OF_RANGE && this.#sent.length === 1;
    for (const [at, { requests, timer }] of this.#sent.splice(0).entries()) {
      clearTimeout(timer);
      // A refusal concerns the whole stream or its oldest batch. Later batches may have been accepted.
      const isRefused = refusal && refusal.reason !== 'OUTCOME_UNKNOWN' && (!wasOpen || at === 0);
      for (const { resolve, reject } of requests) {
        if (isRefused || isTooLarge) resolve(undefined);
        else if (refusal) reject(new DTaskError('OUTCOME_UNKNOWN', refusal.detail, [], 0));
        else reject(new CallError(CODES.UNAVAILABLE, error?.details || 'the stream was closed'));
      }
    }
  }

  #forget(): void {
    for (const push of this.#owed.values()) push.settle();
    this.#owed.clear();
  }
}
