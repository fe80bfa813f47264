// Runs the function of a task as a worker would, without any scheduler: input and result go through JSON,
// and the context is the real one.
import { Blobs } from '../blobs/blobs.js';
import { withValue } from '../blobs/references.js';
import type { Store } from '../blobs/store.js';
import { callsOf, sharedClient } from '../client.js';
import { needsScheduler } from '../durable/index.js';
import { splitError } from '../error-class.js';
import { TaskFailed } from '../errors.js';
import { checkInput } from '../input.js';
import type { Json } from '../json.js';
import { checkMiddleware, type Middleware } from '../middleware.js';
import { checkOptions, type Known } from '../options.js';
import { pathText } from '../paths.js';
import { resultOf } from '../results.js';
import { POLICIES } from '../task-fields.js';
import type { Runnable, Task } from '../task.js';
import { sleep } from '../timers.js';
import { millis, type Duration } from '../times.js';
import { decode, encode, mayChange, serialize } from '../values.js';
import { progressInfo, type Progress } from '../views.js';
import type { Draft } from '../wire/message.js';
import { message, type AttemptAssignment, type AttemptOutcome, type AttemptReport } from '../wire/schema.js';
import { Attempt, AttemptContext, type Halt } from '../worker/attempt.js';
import { Capture, type CaptureOptions } from '../worker/capture.js';
import { invoke } from '../worker/invoke.js';
import { Replay } from '../worker/durable/replay.js';
import { Scope } from '../worker/scope.js';
import { STOP_GRACE } from '../worker/timings.js';
import type { Writes } from '../worker/durable/writes.js';
import { divertAll, isolated } from './isolation.js';
import { MemoryCluster } from './memory-cluster.js';

const ASSIGNMENT = message<AttemptAssignment>('AttemptAssignment');
/** Every attempt has a higher one, as in a cluster. */
let token = 0;
export const nextToken = (): number => ++token;
/** A test must end. */
export const AGAINS_MAX = 1_000;

export interface RunOptions extends CaptureOptions {
  taskId?: string;
  /** Default: the task's. */
  queue?: string;
  /** Default: the task's. */
  tags?: Record<string, string>;
  traceparent?: string;
  tracestate?: string;
  /** Wraps each attempt, inside the middleware of `use`. */
  middleware?: Middleware[];
  /** As for a `Worker`. Default: the store of the task's client, else `DTASK_STORE`. */
  store?: Store | null | undefined;
  /** Default: the task's. */
  timeout?: Duration;
  /** Aborted, it cancels the task. */
  signal?: AbortSignal;
  /** Further attempts after the first. Default: as on a cluster. They follow without a wait. */
  retries?: number;
  /** What an earlier attempt saved. */
  saved?: unknown;
  /** What the steps before it returned. */
  upstreams?: Record<string, unknown>;
}

export interface AttemptOptions extends Omit<RunOptions, 'retries'> {
  /** Which attempt of which run the function believes to be. */
  attempt?: number;
  run?: number;
  scheduledFor?: Date;
  timezone?: string;
}

const SHARED: Known<Omit<RunOptions, 'retries'>> = {
  taskId: true,
  queue: true,
  tags: POLICIES.tags,
  traceparent: true,
  tracestate: true,
  middleware: '[tracing()]',
  store: true,
  timeout: true,
  signal: true,
  saved: true,
  upstreams: '{ read: 120 }',
  captureConsole: true,
  catchUnhandled: true,
};
const RUN: Known<RunOptions> = { ...SHARED, retries: true };
const ATTEMPT: Known<AttemptOptions> = {
  ...SHARED,
  attempt: true,
  run: true,
  scheduledFor: true,
  timezone: true,
};

/** How one attempt ended. */
export interface Attempted<Output> {
  outcome: Exclude<AttemptOutcome, 'unspecified'>;
  /** What a caller would get; `undefined` unless it succeeded. Reading it throws if the result is inexact. */
  output: Json<Output> | undefined;
  error: string;
  /** The cluster would not try again. */
  isFinal: boolean;
  /** What it has logged. */
  log: string;
  /** What a further attempt would be given. */
  saved: unknown;
  /** The milliseconds of `Again`. */
  againAfter: number | undefined;
  /** The milliseconds of `Retry`. */
  retryAfter?: number;
  /** See `TaskFailed.errorClass`. */
  errorClass?: string;
  /** The last progress that it reported. */
  progress?: Progress;
}

/** One attempt. A function that does not end 5 s after it is asked to rejects: it would cost a worker's process. */
export async function attempt<Input, Output, Parsed = Input>(
  task: Task<Input, Output, Parsed>,
  input: Input,
  options: AttemptOptions = {},
): Promise<Attempted<Output>> {
  checkOptions('attempt', options, ATTEMPT);
  if (task.durable) throw needsScheduler(task.type);
  const place = { type: task.type, name: 'input' };
  const payload = serialize(input, place);
  // An input that does not fit the schema is not refused here, because it fails the attempt as in a worker.
  if (mayChange(input)) await checkInput(place, task.schema, input, payload);
  const { scheduledFor = new Date(), taskId = 'test' } = options;
  const timeout = millis(options.timeout ?? task.policies.timeout ?? '1d');
  const before = Object.entries(options.upstreams ?? {}).map(([name, value]) => [
    name,
    {
      status: 'succeeded',
      output: encode(value, { type: task.type, name: pathText('upstreams', [name]) }).toString(),
    },
  ]);
  const assignment = {
    taskId,
    taskName: task.policies.name ?? taskId,
    run: options.run ?? 1,
    attempt: options.attempt ?? 1,
    kind: task.type,
    payload,
    scheduledForUs: scheduledFor.getTime() * 1_000,
    runTimeoutMs: timeout,
    queue: options.queue ?? task.policies.queue ?? '',
    tags: { ...(options.tags ?? task.policies.tags) },
    traceparent: options.traceparent ?? '',
    tracestate: options.tracestate ?? '',
    timezone: options.timezone ?? '',
    saved: encode(options.saved, { type: task.type, name: 'saved' }),
    upstreams: Buffer.from(JSON.stringify(Object.fromEntries(before))),
  };
  const { report, saved } = await runAssignment(task, assignment, options);
  const { outcome, output, error, notRetryable, tail, againAfterMs, retryAfterMs, progress } = report;
  const rest = {
    outcome: outcome as Attempted<Output>['outcome'],
    ...splitError(error ?? '', report.errorClass),
    isFinal: outcome === 'succeeded' || notRetryable === true,
    log: tail ? Buffer.from(tail).toString() : '',
    saved: decode(saved),
    againAfter: againAfterMs,
    ...(retryAfterMs !== undefined && { retryAfter: retryAfterMs }),
    ...(progress && { progress: progressInfo(progress as Progress<Uint8Array>) }),
  };
  const read = () => output && resultOf(output, { id: taskId, type: task.type });
  return withValue(rest, 'output', read) as Attempted<Output>;
}

/** Runs one attempt as a worker does. Returns its report, and the checkpoint for the next attempt. */
export async function runAssignment(
  task: Runnable,
  /** The fields that are left out have their default values. */
  given: Partial<AttemptAssignment>,
  options: Pick<RunOptions, 'signal' | 'middleware' | 'store' | keyof CaptureOptions>,
  /** Receives the journal writes of a durable function. */
  writes?: Writes,
  /** Collects its refused calls. No step runs then. */
  refusals?: Set<string>,
): Promise<{ report: Draft<AttemptReport>; saved: Uint8Array }> {
  const { signal, store = task.client && callsOf(task.client).blobs.store } = options;
  const blobs = new Blobs(store, 'client');
  const capture = new Capture(options);
  const defaults = ASSIGNMENT.decode(Buffer.alloc(0));
  const assignment = { ...defaults, token: nextToken(), run: 1, storesErrorClass: true, ...given };
  const tried = new Attempt(assignment, 0, 0, 0);
  // `check` replays the runs of a real cluster, so it must not be stricter than their worker.
  tried.notes.isStrict = !writes;
  const done = new AbortController();
  const late = new Promise<never>((_, reject) => {
    const stop = async (halt: Halt) => {
      tried.stop(halt, Infinity);
      await sleep(STOP_GRACE, undefined, { signal: done.signal }).catch(() => {});
      reject(new Error(`${task.type} did not stop after its signal was aborted (${halt})`));
    };
    signal?.addEventListener('abort', () => void stop('cancelled'), { signal: done.signal });
    if (signal?.aborted) void stop('cancelled');
    // Node's timers reach no further than 24 days.
    const wait = sleep(Math.min(assignment.runTimeoutMs, 2 ** 31 - 1), undefined, { signal: done.signal });
    wait.then(
      () => stop('timed_out'),
      () => {},
    );
  });
  const cluster = new MemoryCluster('a test without a scheduler');
  const substitute = cluster.answer.bind(cluster);
  // `check` may run inside an application, whose other requests must reach its cluster.
  const restore = writes ? undefined : divertAll(substitute);
  try {
    // The handler inherits the async context in which its capture is opened.
    isolated(substitute, () => capture.open());
    const context = new AttemptContext(tried);
    const scope = new Scope(capture, tried, () => {}, console.error);
    const replay = writes && new Replay(task, scope, writes, blobs, refusals);
    const calls = () => callsOf(sharedClient());
    const invoked = invoke(task, context, scope, checkMiddleware(options.middleware), calls, blobs, replay);
    const ending = await Promise.race([invoked, late]);
    const report = tried.report(replay?.ending ?? ending);
    // The kit keeps values in memory, where no limit applies.
    report.output &&= await blobs.load(report.output);
    return { report, saved: tried.notes.saved ?? assignment.saved };
  } finally {
    restore?.();
    capture.close();
    done.abort();
    late.catch(() => {});
  }
}

/** A whole run: attempts until one succeeds or no further one would be made. Then `TaskFailed`. */
export async function run<Input, Output, Parsed = Input>(
  task: Task<Input, Output, Parsed>,
  input: Input,
  given: RunOptions = {},
): Promise<Json<Output>> {
  checkOptions('run', given, RUN);
  const isAtMostOnce = task.policies.delivery === 'at_most_once';
  const byDefault = isAtMostOnce ? 0 : 3;
  const { retries = task.policies.retries ?? byDefault, taskId = 'test', ...options } = given;
  for (let number = 1, agains = 0; ; number++) {
    const tried = await attempt(task, input, { ...options, taskId, attempt: number });
    if (tried.outcome === 'succeeded') return tried.output as Json<Output>;
    options.saved = tried.saved;
    if (tried.againAfter !== undefined) {
      if (++agains > AGAINS_MAX)
        throw new Error(`${task.type} keeps throwing Again; test a single attempt with attempt() instead`);
    } else if (
      tried.isFinal ||
      (isAtMostOnce && tried.outcome === 'timed_out') ||
      number - agains > retries
    ) {
      throw new TaskFailed(
        taskId,
        1,
        tried.outcome === 'cancelled' ? 'cancelled' : 'failed',
        tried.error,
        tried.errorClass ?? 'Error',
      );
    }
  }
}
