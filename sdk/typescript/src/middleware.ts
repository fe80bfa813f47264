// Middleware: code that runs around each submit and around each attempt.
import type { SubmitOptions } from './client.js';
import type { DTaskError } from './errors.js';
import type { Submitted } from './submitted.js';
import type { Context } from './task.js';

/** One call of `submit`, `submitMany` or `submitBatch`, as middleware sees it. */
export interface Submission {
  /** The task type, `steps` for a workflow, or `batch` for `submitBatch`, whose `options` are the shared ones. */
  readonly type: string;
  /** The task's id, which is generated unless `options.id` is set. It is `undefined` for a batch. */
  readonly id: string | undefined;
  /** `options.queue`, or `default`. */
  readonly queue: string;
  readonly isBatch: boolean;
  /** The input of each task. */
  readonly inputs: readonly unknown[];
  /** A copy of the task's defaults and the caller's options. Change it before you call `next`. */
  options: SubmitOptions & { tags: Record<string, string> };
}

/** A handle, or the outcome of each task of a batch. A batch with a refusal rejects after all middleware. */
export type SubmitResult = Submitted | (Submitted | DTaskError)[];

/** Each method must call `next` to continue, and return its result or a replacement. */
export interface Middleware {
  /** Wraps each submit of a task, a batch or a workflow. It does not wrap `schedule`. */
  submit?(submission: Submission, next: () => Promise<SubmitResult>): Promise<SubmitResult>;
  /**
   * Wraps each attempt. `next` resolves to the handler's return value, which you can convert before it is
   * written, or rejects with its error. When a durable function suspends, it rejects with `Again`.
   */
  execute?(context: Context, next: () => Promise<unknown>): unknown;
}

let registered: readonly Middleware[] = [];

/**
 * Adds middleware to every client and worker of this process, outside their own `middleware` option. The
 * first one added is the outermost. Returns a function that removes it again.
 */
export function use(middleware: Middleware): () => void {
  checkMiddleware([middleware]);
  if (!registered.includes(middleware)) registered = [...registered, middleware];
  return () => {
    registered = registered.filter((it) => it !== middleware);
  };
}

/** Refuses a plain function or a misspelled method, which would otherwise never be called. */
export function checkMiddleware(list: readonly Middleware[] = []): readonly Middleware[] {
  if (list.some((it) => typeof it?.submit !== 'function' && typeof it?.execute !== 'function')) {
    throw new TypeError('middleware must be an object with a `submit` method, an `execute` method or both');
  }
  return [...list];
}

/** The middleware of the process followed by `own`, outermost first. */
export function withRegistered(own: readonly Middleware[]): readonly Middleware[] {
  return registered.length === 0 ? own : [...registered, ...own];
}

/** Calls `handler` through the `execute` methods of `list`. */
export function execute(
  list: readonly Middleware[],
  context: Context,
  handler: () => Promise<unknown>,
): unknown {
  if (list.length === 0) return handler();
  const from = async (index: number): Promise<unknown> => {
    const layer = list[index];
    if (!layer) return handler();
    return layer.execute ? layer.execute(context, () => from(index + 1)) : from(index + 1);
  };
  return from(0);
}

/** What a client is about to submit. `generatedId` is absent for a batch. */
interface Request {
  type: string;
  inputs: readonly unknown[];
  options: SubmitOptions;
  generatedId?: string;
}

/** Calls `send` through the `submit` methods of `list`, with the options as they leave them. */
export function submit<Result extends SubmitResult>(
  list: readonly Middleware[],
  { type, inputs, options, generatedId }: Request,
  send: (options: SubmitOptions) => Promise<Result>,
): Promise<Result> {
  if (list.length === 0) return send(options);
  const copy = Object.fromEntries(Object.entries(options).map(([name, value]) => [name, shallowCopy(value)]));
  const submission: Submission = {
    type,
    inputs,
    isBatch: generatedId === undefined,
    options: { ...copy, tags: (copy['tags'] ?? {}) as Record<string, string> },
    get id() {
      return this.options.id ?? generatedId;
    },
    get queue() {
      return this.options.queue || 'default';
    },
  };
  const from = async (index: number): Promise<SubmitResult> => {
    const layer = list[index];
    if (!layer) return send(submission.options);
    const result = await (layer.submit ? layer.submit(submission, () => from(index + 1)) : from(index + 1));
    if (!result) throw new TypeError('submit middleware returned nothing; return the result of next()');
    return result;
  };
  return from(0) as Promise<Result>;
}

/** Keeps middleware from changing a task's defaults or the caller's objects. */
function shallowCopy(value: unknown): unknown {
  if (Array.isArray(value)) return [...value];
  return Object.prototype.toString.call(value) === '[object Object]' ? { ...(value as object) } : value;
}
