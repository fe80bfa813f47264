// Asks the cluster: finds a node that answers, and repeats what may be repeated.
//
// Every node answers every call. Each change carries an id under which the cluster does it once, so a
// request whose answer was lost is sent again, marked as such.
import type { Cluster } from './access.js';
import type { Blobs } from './blobs/blobs.js';
import { Unreachable, type Connection, type Limits } from './connection.js';
import { testing, type Substitute } from './diversion.js';
import { DTaskError, advised, errorOf, refusalOf } from './errors.js';
import { CODES, CallError, MESSAGE_BYTES_MAX } from './grpc.js';
import { BYTES_PER_MS, Nodes } from './nodes.js';
import type { Known } from './options.js';
import { Demand, outdatePushes, type Push } from './pushed.js';
import { SubmitStream, type Results } from './submit-stream.js';
import { performance, sleep } from './timers.js';
import type { Draft, Method } from './wire/message.js';
import { TaskService, type TaskSpec } from './wire/schema.js';

/** How long a call may take altogether, in milliseconds: several elections. */
export const PATIENCE = 30_000;
/** How long one node may take to answer, beyond what it was asked to wait. */
const TRY = 10_000;
/** Rounds over nodes that refuse connections: a second or two. */
const ROUNDS_MAX = 6;
const PAUSE_MIN = 50;
const PAUSE_MAX = 1_000;
/** The longest wait that a busy node may ask for. */
const BUSY_MAX = 5_000;
/** A call that breaks after this many milliseconds may have met a proxy's limit for silence. */
const HELD = 500;

/** Calls that change nothing. */
const READS = /\/(Get|List|Wait|Stream)\w+$/;
/** Calls after which a finished task may have another result. */
const RERUNS = /\/(Retry|Trigger|Delete|ActOn)Tasks?$/;
/** A larger request would hold up the submits behind it in a stream. */
const STREAMED_BYTES_MAX = 256 << 10;

/** An accepted task, and the place for its result if the node is to push that. */
export interface Accepted {
  id: string;
  created: boolean;
  push?: Push;
}

/** Makes the first try of a request. If it returns `undefined`, it has changed nothing, and the usual way is taken. */
type FirstTry<Answer> = (
  connection: Connection,
  message: Buffer,
  limits: Limits,
) => Promise<Answer | undefined>;

/** For one call. */
export interface CallOptions {
  /** Ends the call. What it asked for may be done all the same. */
  signal?: AbortSignal | undefined;
}

export const CALL: Known<CallOptions> = { signal: true };

/** Closes the connections of a client that was dropped without `close`. */
const dropped = new FinalizationRegistry((nodes: Nodes) => nodes.close());

export class Calls {
  readonly demand = new Demand();
  readonly #nodes: Nodes;
  readonly #streams = new WeakMap<Connection, SubmitStream>();
  /** Whether a node has ever responded, which shows that a rejection is not due to a wrong address. */
  #hasReached = false;

  constructor(
    readonly cluster: Cluster,
    readonly blobs: Blobs,
  ) {
    this.#nodes = new Nodes(cluster);
    dropped.register(this, this.#nodes);
  }

  /** `delay` is the time in milliseconds from which the task's `at` was computed. */
  submit(task: Draft<TaskSpec>, delay: number | undefined, { signal }: CallOptions): Promise<Accepted> {
    const first = async (connection: Connection, message: Buffer, limits: Limits) => {
      const [result] = (await this.#stream(connection, message, undefined, limits)) ?? [];
      if (result?.error) throw errorOf(result.error);
      return result?.accepted ?? undefined;
    };
    const isStreamed = delay === undefined && isQuick(task);
    const sent = this.ask(TaskService.submitTask, { task, delay }, { signal }, isStreamed && first);
    if (!this.blobs.store) return sent;
    return sent.catch(
      async (error) => (await this.#repeatInline(error, task, delay, signal)) ?? Promise.reject(error),
    );
  }

  /** A conflicting id may have been submitted before the store was configured. The task is then a repeat. */
  async #repeatInline(
    error: { reason?: string } | null | undefined,
    task: Draft<TaskSpec>,
    delay: number | undefined,
    signal: AbortSignal | undefined,
  ) {
    if (error?.reason !== 'ID_CONFLICT') return undefined;
    return this.ask(TaskService.submitTask, { task, delay }, { signal, isInline: true }).catch(
      (refused: DTaskError) =>
        ['ID_CONFLICT', 'PAYLOAD_TOO_LARGE', 'FIELD_INVALID'].includes(refused?.reason)
          ? undefined
          : Promise.reject(refused),
    );
  }

  async submitBatch(tasks: Draft<TaskSpec>[], requestId: string, { signal }: CallOptions): Promise<Results> {
    const first = async (connection: Connection, message: Buffer, limits: Limits) => {
      const results = await this.#stream(connection, message, tasks.length, limits);
      return results && { results };
    };
    const isStreamed = tasks.length > 0 && tasks.every(isQuick);
    const { results } = await this.ask(
      TaskService.submitTasks,
      { tasks, requestId },
      { signal },
      isStreamed && first,
    );
    for (const [at, { error }] of this.blobs.store ? results.entries() : []) {
      const accepted = tasks[at]!.id && (await this.#repeatInline(error, tasks[at]!, undefined, signal));
      if (accepted) results[at] = { accepted, error: null };
    }
    return results;
  }

  #stream(
    connection: Connection,
    message: Buffer,
    batch: number | undefined,
    limits: Limits,
  ): Promise<Results | undefined> | undefined {
    if (message.length > STREAMED_BYTES_MAX) return undefined;
    if (!this.#streams.has(connection))
      this.#streams.set(connection, new SubmitStream(connection, this.demand));
    return this.#streams.get(connection)!.send(message, batch, limits);
  }

  /** Asks until a node answers; its answer may take `wait` milliseconds by its own nature. */
  async ask<Ask, Answer>(
    method: Method<Ask, Answer>,
    ask: Draft<Ask>,
    { signal, wait = 0, isInline }: CallOptions & { wait?: number; isInline?: boolean } = {},
    first?: FirstTry<Answer> | false,
  ): Promise<Answer> {
    const nodes = this.#target();
    if (this.blobs.store && typeof nodes !== 'function' && !isInline) {
      // An update or a retry has a payload, but does not name the type of its task.
      const typeOf = ({ id, payload }: Draft<TaskSpec>) =>
        payload && id ? this.ask(TaskService.getTask, { id }, { signal }).then((it) => it.type) : undefined;
      ask = (await this.blobs.offload(ask as object, signal, typeOf)) as Draft<Ask>;
    }
    const began = performance.now();
    const until = began + PATIENCE + wait;
    const isWait = method.path === TaskService.waitTask.path;
    let message = method.ask.encode(ask);
    if (typeof nodes === 'function') {
      signal?.throwIfAborted();
      return method.answer.decode(await nodes(method, message, Boolean(this.blobs.store)));
    }
    if (message.length > MESSAGE_BYTES_MAX)
      throw tooLarge(method, message, `the limit is ${MESSAGE_BYTES_MAX}`);
    if (RERUNS.test(method.path)) outdatePushes();
    /** An earlier sending may have been done. */
    let again = false;
    let pauses = 0;
    let unreached = 0;
    let rejections = 0;
    for (;;) {
      signal?.throwIfAborted();
      const server = nodes.current;
      let pause = Math.min(PAUSE_MIN * 2 ** pauses, PAUSE_MAX) * (0.5 + Math.random() / 2);
      let refusal: DTaskError;
      const use = isWait ? nodes.useToWait(server, message.length) : nodes.use(server, message.length);
      try {
        const connection = await use.connection;
        const within = Math.min(TRY + wait + message.length / BYTES_PER_MS, until - performance.now());
        const limits = { signal, within };
        const streamed = first && pauses === 0 ? await first(connection, message, limits) : undefined;
        const answer = streamed ?? (await connection.ask(method, message, limits));
        use.end(true);
        this.#hasReached = true;
        return answer;
      } catch (error) {
        use.end(false);
        signal?.throwIfAborted();
        // A wait is resent without its timeout. The response shows that the node works, and the caller waits again.
        if (isWait && performance.now() - began > HELD)
          message = method.ask.encode(Object.assign({}, ask, { timeout: 0 }));
        const told = error instanceof DTaskError ? error : refusalOf(error as CallError);
        if (told) this.#hasReached = true;
        const isRejected = !told && error instanceof CallError && error.isRejected;
        if (isRejected && error.code === CODES.OUT_OF_RANGE) {
          refusal = tooLarge(method, message, `the server or a proxy allows fewer: ${error.details}`);
          throw Object.assign(refusal, { cause: error, isRepeat: again });
        }
        if (error instanceof Unreachable) {
          use.avoid();
          unreached += 1;
          // A whole round is tried before the first wait: one dead node costs nothing.
          if (unreached % nodes.cluster.servers.length !== 0 && performance.now() < until) continue;
          refusal = unreachable(nodes, error);
          if (unreached >= ROUNDS_MAX * nodes.cluster.servers.length)
            throw again ? unknown(refusal) : refusal;
        } else {
          unreached = 0;
          refusal = told ?? unreachable(nodes, error as Error);
          refusal.isRepeat = again;
          if ((!told || told.reason === 'OUTCOME_UNKNOWN') && !READS.test(method.path)) {
            again = true;
            message = method.ask.encode(Object.assign({}, ask, { retry: true }));
          }
          if (!told || told.reason === 'NO_LEADER') use.avoid();
          if (told && !isPassing(told)) throw told;
          if (isRejected && !this.#hasReached && ++rejections >= ROUNDS_MAX + nodes.cluster.servers.length)
            throw again ? unknown(refusal) : refusal;
          if (told && (told.reason === 'UNAVAILABLE' || told.reason === 'QUEUE_FULL')) {
            pause = Math.min(told.retryAfter ?? pause, BUSY_MAX);
          }
        }
      }
      pauses += 1;
      if (performance.now() + pause >= until) throw again ? unknown(refusal) : refusal;
      await sleep(pause, undefined, signal ? { signal } : {}).catch(() => signal?.throwIfAborted());
    }
  }

  /**
   * Many answers to one question. When a node is lost, another one is asked what `ask` says by then; for as
   * long as a call may take.
   */
  async *read<Ask, Answer>(
    method: Method<Ask, Answer>,
    ask: () => Draft<Ask>,
    { signal }: CallOptions = {},
  ): AsyncGenerator<Answer, void> {
    const nodes = this.#target();
    if (typeof nodes === 'function') return yield await this.ask(method, ask(), { signal });
    /** The time of the first failure since a node last worked. */
    let lostAt: number | undefined;
    let wasOpen = false;
    for (;;) {
      signal?.throwIfAborted();
      const server = nodes.current;
      let openedAt = Infinity;
      const opened = () => void (openedAt = performance.now());
      const use = nodes.useToWait(server, 0);
      try {
        const connection = await use.connection;
        for await (const answer of connection.read(method, method.ask.encode(ask()), { signal, opened })) {
          lostAt = undefined;
          yield answer;
        }
        return;
      } catch (error) {
        signal?.throwIfAborted();
        const now = performance.now();
        wasOpen ||= openedAt < Infinity;
        // Some proxies respond with 404 while their node restarts.
        const isMissing = wasOpen && (error as CallError).code === CODES.UNIMPLEMENTED;
        const told = isMissing ? undefined : refusalOf(error as CallError);
        if (told && !isPassing(told)) throw told;
        // A stream that was open but quiet has not used up the time for reconnecting.
        if (lostAt === undefined || now - openedAt > PAUSE_MAX) lostAt = now;
        if (now - lostAt > PATIENCE) throw told ?? unreachable(nodes, error as Error);
        use.avoid();
      } finally {
        use.end(false);
      }
      await sleep(PAUSE_MIN);
    }
  }

  close(): void {
    this.#nodes.close();
  }

  /** The client's own cluster, unless a test has replaced it. */
  #target(): Nodes | Substitute {
    return testing.substitute ?? testing.divert?.(this.cluster) ?? this.#nodes;
  }
}

function unreachable({ cluster }: Nodes, error: Error): DTaskError {
  const servers = cluster.servers.join(', ');
  const advice = `check that a scheduler is running at ${servers}; start one with \`dtask dev\`, or set DTASK_SERVER`;
  const detail = 'details' in error ? `connection lost: ${error.details}` : error.message;
  let refusal = advised('UNREACHABLE', detail, advice);
  if (error instanceof CallError && error.isRejected) {
    const reason = error.code === CODES.RESOURCE_EXHAUSTED ? 'QUEUE_FULL' : 'UNREACHABLE';
    const check = `check the server or proxy at ${servers}`;
    refusal = advised(reason, `the request was rejected with ${error.message}`, check);
  }
  return Object.assign(refusal, { cause: error });
}

/** Whether a node accepts this task without work that would hold up the submits behind it in a stream. */
function isQuick({ steps, afterTask }: Draft<TaskSpec>): boolean {
  return !steps?.length && !afterTask?.length;
}

/** Whether the same call may fare better in a moment. */
function isPassing({ reason, retryAfter }: DTaskError): boolean {
  if (reason === 'OUTCOME_UNKNOWN') return retryAfter !== undefined;
  return reason === 'NO_LEADER' || reason === 'UNAVAILABLE' || reason === 'QUEUE_FULL';
}

function tooLarge({ path }: { path: string }, { length }: Buffer, limit: string): DTaskError {
  const reason = path === TaskService.submitTasks.path ? 'BATCH_TOO_LARGE' : 'PAYLOAD_TOO_LARGE';
  return new DTaskError(reason, `the request has ${length} bytes, but ${limit}`);
}

function unknown(cause: DTaskError): DTaskError {
  const isRejected = cause.cause instanceof CallError && cause.cause.isRejected;
  const detail = isRejected
    ? cause.detail
    : `no scheduler node responded in time; the last error was: ${cause.detail}`;
  return Object.assign(new DTaskError('OUTCOME_UNKNOWN', detail), { cause });
}
