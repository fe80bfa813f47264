// Durable functions: tasks that record their steps in a journal, and wait without holding a slot.
import type { StandardSchemaV1 } from '@standard-schema/spec';
import type {
  ChildHandle,
  ChildOptions,
  ChildType,
  InputOptions,
  Race,
  StartedChild,
  Winner,
} from './child.js';
import type { DeclaredLoop, DeclaredStep, LoopBody, StepBody } from './declared.js';
import type { Json } from '../json.js';
import { define, type Context, type Task, type TaskOptions } from '../task.js';
import type { Duration } from '../times.js';

/**
 * The calls of a durable function. Await each one before you make the next, and make none inside a step. For
 * parallel work, use `start` or `map`. A name is any text that is not empty, and can be used more than once.
 * A function gets a `DurableFlow`, which has further calls.
 */
export interface Flow {
  /** The context of the current attempt. */
  readonly context: Context;
  /**
   * Runs `body` with `input` unless its result is recorded, and returns the recorded JSON, of at most 4 MiB. The
   * run diverges if a replay passes another input, and fails if `body` changes it. An error that forbids a retry
   * is recorded too, and the call rejects with a `Fail` that has its message and class name. Without `retries`,
   * any other error ends the attempt and cannot be caught, and the retry runs `body` again.
   */
  step<Input, Result>(
    name: string,
    body: DeclaredStep<Input, Result>,
    ...rest: InputAnd<Input, DurableStepOptions>
  ): Promise<Json<Result>>;
  /** Runs a closure as a step. A replay neither compares the values that it captures nor restores its changes. */
  step<Result>(
    name: string,
    body: (context: StepContext) => Result | PromiseLike<Result>,
    options: DurableStepOptions & AnyInput,
  ): Promise<Json<Result>>;
  step<Input, Result>(
    name: string,
    body: StepBody<Input, Result>,
    input: Input,
    options: DurableStepOptions & AnyInput,
  ): Promise<Json<Result>>;
  /** Ends the attempt, and continues the function in another one after `duration`. */
  sleep(name: string, duration: Duration): Promise<void>;
  /**
   * Returns the value of the oldest event with this name that `Client.send` has sent, and waits like `sleep`
   * if there is none. Rejects with `TimedOut` after `timeout`. Nothing checks that the value is a `Value`.
   */
  event<Value = unknown>(name: string, options?: { timeout?: Duration | undefined }): Promise<Json<Value>>;
  /** Runs a child task and returns its result. It is `start` followed by `join`. */
  call<Input, Output = unknown>(
    name: string,
    task: ChildType<Input, Output>,
    input: Input,
    options?: ChildOptions & InputOptions,
  ): Promise<Json<Output>>;
  /** Creates a child task without waiting for it. The run finishes only after its children. */
  start<Input, Output = unknown>(
    name: string,
    task: ChildType<Input, Output>,
    input: Input,
    options?: ChildOptions & InputOptions,
  ): Promise<ChildHandle<Json<Output>>>;
  /**
   * Returns the result of a child, and waits like `sleep` until it has one. Rejects with `TaskFailed` if the child
   * has failed or was cancelled. Unless the function catches that, the run fails without a retry.
   */
  join<Output>(child: ChildHandle<Output>): Promise<Output>;
  /**
   * Runs a child for each of up to 100,000 inputs, which must be the same in every replay, and waits for all of
   * them. Returns their results in order, or rejects like `join` for the first one that did not succeed.
   */
  map<Input, Output = unknown>(
    name: string,
    task: ChildType<Input, Output>,
    inputs: readonly Input[],
    options?: ChildOptions,
  ): Promise<Json<Output>[]>;
  /**
   * Waits for the first of several child tasks and events, and cancels the other tasks. Rejects like `join` if the
   * first task to finish did not succeed, and with `TimedOut` after `timeout`.
   */
  first<Types extends Record<string, ChildType> = {}, Event extends string = never>(
    name: string,
    race: Race<Types, Event>,
  ): Promise<Winner<Types, Event>>;
  /**
   * Registers a compensation: a task that the cluster runs if this run fails or is cancelled, newest first.
   * Register it before the work that it undoes, and let it tolerate that the work never happened.
   */
  undo<Input>(
    name: string,
    task: ChildType<Input>,
    input: Input,
    options?: ChildOptions & InputOptions,
  ): Promise<void>;
  /** Guards a change to the function's calls. It is false in a run that has passed this point with the old code. */
  changed(name: string): Promise<boolean>;
  /**
   * Calls `body` with `initial`, and then with each state that it returns, until it returns `done(result)`. Every
   * iteration also gets `input`. A replay compares `initial` and `input`, and skips the finished iterations.
   */
  loop<State, Result, Input>(
    name: string,
    initial: State,
    body: DeclaredLoop<State, Result, Input>,
    ...rest: InputAnd<Input, InputOptions>
  ): Promise<Json<Result>>;
  /** Loops with a closure. A replay neither compares the values that it captures nor restores its changes. */
  loop<State, Result = never>(
    name: string,
    initial: State,
    body: (state: Json<State>) => Next<State, Result> | PromiseLike<Next<State, Result>>,
    options: AnyInput,
  ): Promise<Json<Result>>;
  loop<State, Input, Result = never>(
    name: string,
    initial: State,
    body: LoopBody<State, Result, Input>,
    input: Input,
    options: AnyInput,
  ): Promise<Json<Result>>;
  /** Return this from the body of a loop to end the loop. */
  done<Result = undefined>(result?: Result): Done<Result>;
}

/** The flow that a durable function gets. Later releases may add members, so let a fake implement `Flow`. */
export interface DurableFlow extends Flow {
  /** Whether the function has yet to reach a recorded call. Use it to skip log lines, but never calls. */
  readonly isReplaying: boolean;
  /** A step that records the worker's time. Its default name is `now`. */
  now(name?: string): Promise<Date>;
  /** A step that records a random UUID. Its default name is `uuid`. */
  uuid(name?: string): Promise<string>;
  /** Creates a child task without waiting for it. The run finishes only after its children. */
  start<Input, Output = unknown>(
    name: string,
    task: ChildType<Input, Output>,
    input: Input,
    options?: ChildOptions & InputOptions,
  ): Promise<StartedChild<Json<Output>>>;
  /** Removes the newest compensation that `undo` has registered with this name. Without one, the run fails. */
  release(name: string): Promise<void>;
}

/** The options of `Flow.step`. */
export interface DurableStepOptions extends InputOptions {
  /** Further tries after the first. The last error is then recorded, and the function can catch it. */
  retries?: number | undefined;
  /** The delay after the first try, which doubles up to 5 minutes. It needs `retries`. Default: `1s`. */
  retryDelay?: Duration | undefined;
  /** Limits each try. It aborts the body's signal, and counts as an error with the name `StepTimeout`. */
  timeout?: Duration | undefined;
}

/** The second argument of a step's body. */
export interface StepContext {
  /** The same in every attempt of this step. A step can run twice, so pass it to the service that you call. */
  idempotencyKey: string;
  /** Aborted with the attempt, or at the step's timeout. A result that the body returns after that is not recorded. */
  signal: AbortSignal;
}

/** The result of `Flow.done`. */
export class Done<Result> {
  readonly #result: Result;

  constructor(result: Result) {
    this.#result = result;
  }

  get result(): Result {
    return this.#result;
  }
}

type AnyInput = { anyInput: true };
type InputAnd<Input, Options> = undefined extends Input
  ? [input?: Input, options?: Options]
  : [input: Input, options?: Options];
type Next<State, Result> = State | Json<State> | Done<Result>;

/** A durable function. Each attempt runs it from its start, so everything with an effect belongs in a step. */
export type DurableRun<Input, Output> = (input: Input, flow: Flow) => Output | Promise<Output>;

/** A durable function that can use all members of its flow. */
type FullRun<Input, Output> = (input: Input, flow: DurableFlow) => Output | Promise<Output>;

/** Makes a durable function a task type whose input is validated, like `task`. */
export function durable<Schema extends StandardSchemaV1, Output = void>(
  type: string,
  run: FullRun<StandardSchemaV1.InferOutput<Schema>, Output>,
  options: TaskOptions & { schema: Schema },
): Task<StandardSchemaV1.InferInput<Schema>, Output, StandardSchemaV1.InferOutput<Schema>>;
/** Makes a durable function a task type, with the options of `task`. `retries` defaults to 10 for each step. */
export function durable<Input = void, Output = void>(
  type: string,
  run: FullRun<Input, Output>,
  options?: TaskOptions,
): Task<Input, Output>;
export function durable(type: string, run: unknown, options?: TaskOptions): Task<unknown, unknown> {
  if (typeof run !== 'function') throw new TypeError(`durable ${type}: pass a function of (input, flow)`);
  const refuse = () => {
    throw needsScheduler(type);
  };
  return Object.assign(define(type, refuse, options ?? {}, true), { durable: run });
}

/** The error for running a durable function without a cluster. */
export function needsScheduler(type: string): TypeError {
  return new TypeError(
    `${type} is a durable function, whose journal needs a cluster; submit it, and use startScheduler() in a test`,
  );
}
