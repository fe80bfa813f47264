// A task type as a function: whoever has it can run it, submit it and schedule it.
import type { StandardSchemaV1 } from '@standard-schema/spec';
import type { CallOptions } from './calls.js';
import { brand } from './classes.js';
import type { ScheduleOptions, SubmitOptions } from './client.js';
import { Client, callsOf, sharedClient } from './client.js';
import { declare } from './declared.js';
import type { DurableRun } from './durable/index.js';
import { hookFields } from './hooks.js';
import { checkSchema } from './input.js';
import type { Json } from './json.js';
import { checkOptions } from './options.js';
import type { When } from './spec.js';
import type { Submitted } from './submitted.js';
import { POLICIES, type Policies } from './task-fields.js';

const TASK = {
  ...POLICIES,
  client: true,
  schema: true,
  retryOn: '[TypeError]',
  noRetryOn: '[TypeError]',
} as const;

/** What a function learns about the attempt that it is. */
export interface Context {
  taskId: string;
  taskName: string;
  /** The task type, which selected this handler. */
  type: string;
  queue: string;
  /** The task's tags. A workflow step has those of its workflow. */
  tags: Record<string, string>;
  /** The W3C trace context that was stored with the task; empty if there is none. */
  traceparent: string;
  tracestate: string;
  /** Which run of the task, from 1. */
  run: number;
  /** Which attempt of the run, from 1. */
  attempt: number;
  /** A number that rises with every attempt: let your stores refuse a smaller one than they have seen. */
  fencingToken: number;
  /** The fire time, or when the run was asked for. Retries keep it. */
  scheduledFor: Date;
  /** The run's original fire time, if calendars have moved it to `scheduledFor`. */
  movedFrom?: Date | undefined;
  /** The IANA time zone of the task's schedule, such as "Europe/Paris"; empty if it has none. */
  timezone: string;
  /** When its timeout will have passed. */
  deadline: Date | undefined;
  /** Aborted when the function shall end: its `reason` is a `Stopped`. Hand it to whatever waits. */
  signal: AbortSignal;
  /** Writes a line to the attempt's log; values are written as `console.log` does. */
  log(...values: unknown[]): void;
  /** The step's name, in a task that is made of steps; else empty. */
  step: string;
  /** What it waited for, by step name or task id. */
  upstreams: Record<string, Upstream>;
  /** What was saved last in this run; `undefined` at first. */
  saved: unknown;
  /** Keeps up to 16 KiB of JSON for the next attempt of this run. After a crash that may get one some 10 s older. */
  save(value: unknown): void;
  /**
   * Reports progress from 0 to 100, with up to 4 KiB of JSON in `data`. Clients see it within a second, and the
   * last value is kept when the attempt ends. It is cheap, because only the latest value is sent. A worker drops
   * larger or inexact data with a warning, and `attempt`, `run` and `inline` throw.
   */
  progress(percent: number, note?: string, data?: unknown): void;
}

/** How a step or a task ended that this one waited for. */
export interface Upstream {
  status: 'succeeded' | 'failed' | 'skipped' | 'cancelled';
  /** Its last attempt, if it ran. */
  execution: number | undefined;
  /** Set if it did not succeed. For a skipped step, it is the error of the step whose failure caused the skip. */
  error?: string;
  /** See `TaskFailed.errorClass`. */
  errorClass?: string;
  /** What it returned. Throws if that is inexact, or was too large to be handed on: `client.output` reads it then. */
  readonly value: unknown;
  /**
   * Like `value`, but for a workflow it is the result that `client.lastResult` returns, not the status of each
   * step. It uses `client` only to read that, or a result that was too large to be passed to this attempt.
   * Workers and the test kit always set it. It is optional so that a test can build a context without it.
   */
  result?<Output = unknown>(client: Client, options?: CallOptions): Promise<Output>;
}

/** Why a function is asked to end. */
export class Stopped extends Error {
  override readonly name = 'Stopped';

  constructor(
    readonly reason: 'cancelled' | 'timed out' | 'lease lost' | 'worker stops' | 'unhandled error',
  ) {
    super(`stopped: ${reason}`);
  }
}

brand({ Stopped });

/** The function of a task. `Fail` fails for good; after any other error the attempt is repeated. */
export type Run<Input, Output> = (input: Input, context: Context) => Output | Promise<Output>;

type ErrorClass = abstract new (...parameters: any[]) => unknown;

/**
 * Which of a handler's errors are retried. The rules also apply to the members of an `AggregateError`. `Fail`,
 * `Retry`, timeouts and lost attempts are not affected.
 */
export interface RetryRules {
  /** Only errors of these classes and their subclasses are retried. Default: all errors. */
  retryOn?: readonly ErrorClass[] | undefined;
  /** Errors of these classes and their subclasses are not retried, even if `retryOn` includes them. */
  noRetryOn?: readonly ErrorClass[] | undefined;
}

/** How a task type runs unless a submit says otherwise, and by which client it is submitted. */
export interface TaskOptions extends Policies, RetryRules {
  /** Default: one that the environment describes. */
  client?: Client;
}

/** A task type that a worker can run, whatever its function takes and returns. */
export interface Runnable {
  readonly type: string;
  readonly run: Run<any, unknown>;
  readonly schema?: StandardSchemaV1 | undefined;
  readonly retryRules?: RetryRules | undefined;
  /** A worker reads `delivery` from these, so that it also applies to a task that was submitted by name. */
  readonly policies?: Policies | undefined;
  /** For a hook, the client that fetches a large input or result. Default: the worker's cluster and access. */
  readonly client?: Client | undefined;
  /** Set by `durable`. A worker calls this function instead of `run`. */
  readonly durable?: DurableRun<any, unknown> | undefined;
}

/** A task type and its function. Callers pass `Input`, and a schema converts it to the handler's `Parsed`. */
export class Task<Input, Output, Parsed = Input> {
  /** Exists only as a type, so that a caller cannot pass less than `Input`. */
  declare readonly '~accepts'?: (input: Input) => void;
  /** The function of a task type that `durable` has made. */
  declare readonly durable?: DurableRun<any, unknown>;

  constructor(
    readonly type: string,
    readonly run: Run<Parsed, Output>,
    readonly policies: Policies,
    readonly client: Client | undefined,
    readonly schema?: StandardSchemaV1 | undefined,
    readonly retryRules?: RetryRules | undefined,
  ) {}

  /** Has the cluster run it: now, or as the options say. */
  submit(input: Input, options?: SubmitOptions): Promise<Submitted<Json<Output>>> {
    return (this.client ?? sharedClient()).submit(this, input, options);
  }

  /** Has the cluster run it by a schedule of this id; an older schedule of that id is changed to this one. */
  schedule(
    id: string,
    when: When,
    input: Input,
    options?: ScheduleOptions,
  ): Promise<Submitted<Json<Output>>> {
    return (this.client ?? sharedClient()).schedule(id, when, this, input, options);
  }
}

/**
 * Makes a function a task type whose input is validated at submit and in the worker. Callers pass the
 * schema's input type, and the handler gets its output type.
 */
export function task<Schema extends StandardSchemaV1, Output = void>(
  type: string,
  run: Run<StandardSchemaV1.InferOutput<Schema>, Output>,
  options: TaskOptions & { schema: Schema },
): Task<StandardSchemaV1.InferInput<Schema>, Output, StandardSchemaV1.InferOutput<Schema>>;
/** Makes a function a task type. Workers that know it run it; whoever has it can submit it. */
export function task<Input = void, Output = void>(
  type: string,
  run: Run<Input, Output>,
  options?: TaskOptions,
): Task<Input, Output>;
export function task(
  type: string,
  run: Run<unknown, unknown>,
  options: TaskOptions & { schema?: StandardSchemaV1 } = {},
): Task<unknown, unknown> {
  return define(type, run, options, false);
}

/** Checks and records the definition of a plain or a durable task type. */
export function define(
  type: string,
  run: Run<unknown, unknown>,
  options: TaskOptions & { schema?: StandardSchemaV1 },
  isDurable: boolean,
): Task<unknown, unknown> {
  checkOptions(`task ${type}`, options, TASK);
  const { client, schema, retryOn, noRetryOn, ...policies } = options;
  checkSchema(type, schema);
  hookFields(`task ${type}`, policies);
  for (const [name, classes] of Object.entries({ retryOn, noRetryOn })) {
    if (classes?.some((it) => typeof it !== 'function' || !it.prototype)) {
      throw new TypeError(`task ${type}: ${name} must list error classes, such as [TypeError]`);
    }
  }
  // A test may pass a fake client.
  const servers = client instanceof Client ? callsOf(client).cluster.servers : undefined;
  declare({ type, policies, schema, durable: isDurable }, servers);
  return new Task(type, run, policies, client, schema, { retryOn, noRetryOn });
}
