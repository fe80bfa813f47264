// Attributes console output, unhandled errors, exits and background work to the attempt that caused them.
//
// AsyncLocalStorage follows a handler through its promises, timers and callbacks. Node's functions are
// wrapped only while a `Capture` is open. Code outside an attempt is not affected.
import { AsyncLocalStorage, AsyncResource, createHook } from 'node:async_hooks';
import { ChildProcess } from 'node:child_process';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { formatWithOptions, inspect, stripVTControlCharacters, type InspectOptions } from 'node:util';
import type { Worker as Thread } from 'node:worker_threads';
import { tryTo } from '../try-to.js';
import type { Attempt } from './attempt.js';
import { factsOf, type Branches } from './branches.js';
import { MARKER, nextThreadMarker, type Children } from './children.js';
import type { Rivals } from './durable/rivals.js';
import { answered, type Leftovers, type Resource } from './leftovers.js';

/** The other methods of the console, such as `table` and `trace`, call these. */
const METHODS = ['log', 'info', 'debug', 'warn', 'error', 'dir'] as const;
type Method = (this: unknown, ...values: any[]) => unknown;
type SpawnOptions = { detached?: boolean; envPairs?: string[] };

export interface CaptureOptions {
  /** Whether a handler's `console` output is also written to its attempt's log. Default: true. */
  captureConsole?: boolean;
  /**
   * Which faults of a handler affect only its attempt. The default, `'all'`, covers unhandled rejections,
   * uncaught exceptions and `process.exit`, and ends the subprocesses and threads of a stopped attempt.
   * `false` covers nothing.
   */
  catchUnhandled?: false | 'all';
}

/** The attempt that code belongs to. */
export interface Owner {
  readonly capture: Capture;
  readonly attempt: Attempt;
  readonly children: Children;
  readonly leftovers: Leftovers;
  readonly branches: Branches;
  /** Whether the caller is a plain handler or the body of a step. */
  readonly isInWork: boolean;
  /** Present once a durable function has started. */
  readonly rivals: Rivals | undefined;
  /** The number of tasks whose end the attempt is waiting for. */
  awaitedTasks: number;
  /** The error of the latest `process.exit` after the handler's end. It only keeps that call from returning. */
  exit: Error | undefined;
  print(text: string): void;
  /** Receives the branches of a `Promise.all` that has been rejected. */
  abandoned(branches: Promise<unknown>[]): void;
  /** Handles a call of `process.exit`. Returns the error to throw from that call. */
  exited(code: unknown): Error;
  unhandled(error: unknown, origin: NodeJS.UncaughtExceptionOrigin): void;
}

const owners = new AsyncLocalStorage<Owner | undefined>();
const opened = new Set<Capture>();
/** The functions that undo each installed set of hooks. */
const installed = new Map<() => unknown, (() => void)[]>();
/** True while a wrapped method prints, because an application's own wrapper may call another method. */
let isPrinting = false;

/** What one worker captures. */
export class Capture {
  readonly console: boolean;
  readonly errors: boolean;
  /** The async context in which the worker was started. */
  #root: AsyncResource | undefined;

  constructor({ captureConsole = true, catchUnhandled = 'all' }: CaptureOptions) {
    if (catchUnhandled !== false && catchUnhandled !== 'all') {
      throw new TypeError(
        `catchUnhandled cannot be ${inspect(catchUnhandled)}; remove the option, because the default, 'all', ` +
          "catches a handler's unhandled errors and keeps its subprocesses from running beside its retry",
      );
    }
    this.console = captureConsole;
    this.errors = catchUnhandled === 'all';
  }

  open(): void {
    this.#root = new AsyncResource('DTaskWorker');
    if (!this.console && !this.errors) return;
    if (this.console) install(hookConsole);
    if (this.errors) [hookErrors, hookProcess, hookLeftovers].forEach(install);
    opened.add(this);
  }

  close(): void {
    if (!opened.delete(this) || opened.size > 0) return;
    for (const restore of [...installed.values()].flat()) restore();
    installed.clear();
    // Before Node.js 24, an enabled storage slows down every promise of the process.
    owners.disable();
  }

  /** Calls `work`, and attributes it and everything that it starts to `owner`. */
  run<Result>(owner: Owner, work: () => Result): Result {
    // In a shared async context, a handler's `enterWith` would reach later attempts.
    const fresh = this.#root!.runInAsyncScope(() => new AsyncResource('DTaskAttempt'));
    return fresh.runInAsyncScope(() => (opened.has(this) ? owners.run(owner, work) : work()));
  }
}

/** The attempt that the caller belongs to, unless its worker has `catchUnhandled: false`. */
function containing(): Owner | undefined {
  const owner = owners.getStore();
  return owner?.capture.errors && opened.has(owner.capture) ? owner : undefined;
}

/** The id of the task whose handler is calling, unless its worker captures nothing. */
export function currentTaskId(): string | undefined {
  return owners.getStore()?.attempt.assignment.taskId;
}

/** Awaits `wait`, and meanwhile counts the caller's attempt as waiting for another task. */
export async function waitingForTask<Result>(wait: Promise<Result>): Promise<Result> {
  const owner = owners.getStore();
  if (owner) owner.awaitedTasks++;
  try {
    return await wait;
  } finally {
    if (owner) owner.awaitedTasks--;
  }
}

/**
 * Calls `work` as code of no attempt, as if it ran at module level, and returns its result. The work that it
 * starts, also after an `await`, is neither stopped nor awaited when the calling attempt fails or is stopped.
 *
 * @example browser ??= shared(() => launchBrowser());
 */
export function shared<Result>(work: () => Result): Result {
  const result = owners.getStore() ? owners.run(undefined, work) : work();
  if (result instanceof Promise) factsOf(result).isShared = true;
  return result;
}

/** Ends the process, even if the caller runs as code of an attempt. */
export function exitProcess(code?: number): never {
  return owners.run(undefined, () => process.exit(code));
}

function install(hook: () => (() => void)[]): void {
  if (!installed.has(hook)) installed.set(hook, hook());
}

function hookErrors(): (() => void)[] {
  process.on('uncaughtExceptionMonitor', intercept);
  return [() => process.off('uncaughtExceptionMonitor', intercept)];
}

/**
 * Node calls this before it looks for an `uncaughtException` listener, also for a rejection that has no
 * `unhandledRejection` listener. It therefore takes only the errors that would end the process.
 */
function intercept(error: unknown, origin: NodeJS.UncaughtExceptionOrigin): void {
  const owner = containing();
  if (!owner) return;
  if (process.listenerCount('uncaughtException') > 0 || process.hasUncaughtExceptionCaptureCallback()) return;
  process.once('uncaughtException', () => {
    if (error !== undefined && error === owner.exit) return;
    owner.unhandled(error, origin);
  });
}

function hookConsole(): (() => void)[] {
  return METHODS.map((method) =>
    wrap(console, method, (original) => (...values) => {
      const owner = owners.getStore();
      if (isPrinting || !owner?.capture.console) return original.apply(console, values);
      isPrinting = true;
      try {
        original.apply(console, values);
        const text =
          method === 'dir'
            ? inspect(values[0], { ...(values[1] as InspectOptions) })
            : formatWithOptions({}, ...values);
        return owner.print(`${stripVTControlCharacters(text)}\n`);
      } finally {
        isPrinting = false;
      }
    }),
  );
}

function hookProcess(): (() => void)[] {
  const exit =
    (original: Method): Method =>
    (...values) => {
      const owner = containing();
      if (owner) throw owner.exited(values[0]);
      return original.apply(process, values);
    };
  // The application's listeners for unhandled errors are not code of the attempt, and may end the process.
  const emit = (original: Method): Method =>
    function (...values) {
      if (values[0] !== 'uncaughtException' && values[0] !== 'unhandledRejection')
        return original.apply(this, values);
      return owners.run(undefined, () => original.apply(this, values));
    };
  const parentOf = (options: SpawnOptions) => (options?.detached ? undefined : containing()?.children);
  // Every asynchronous function of `child_process` calls this method, however the function was imported.
  const spawn = (original: Method): Method =>
    function (options: SpawnOptions) {
      const children = parentOf(options);
      const result = original.call(this, marked(options, children));
      children?.addProcess(this as ChildProcess);
      return result;
    };
  const spawnSync = (original: Method): Method =>
    function (options: SpawnOptions) {
      return original.call(this, marked(options, parentOf(options)));
    };
  const started = ({ worker }: { worker: Thread }) => {
    const marker = nextThreadMarker();
    containing()?.children.addThread(worker, marker);
  };
  nextThreadMarker();
  return [
    wrap(process, 'exit', exit),
    wrap(process, 'emit', emit),
    wrap(ChildProcess.prototype, 'spawn', spawn),
    wrap(syncSpawner(), 'spawn', spawnSync),
    listen('worker_threads', started),
  ];
}

function hookLeftovers(): (() => void)[] {
  const init = (_id: number, type: string, _trigger: number, resource: Resource) => {
    if (type === 'Timeout') containing()?.rivals?.addTimer(resource);
    if (type === 'Timeout' || type === 'Immediate') containing()?.leftovers.add('timer', resource);
    else if (type === 'FSREQCALLBACK' || type === 'FSREQPROMISE')
      containing()?.leftovers.add('file', resource);
  };
  // Since Node.js 24, `AsyncLocalStorage` does not slow down promises, so this hook must not either.
  const options = { init, trackPromises: false };
  const hook = createHook(options).enable();
  const sent = ({ request }: { request: Resource }) => containing()?.leftovers.add('http', request);
  const ended = ({ request }: { request: Resource }) => void answered.add(request);
  const all = (original: Method): Method =>
    function (values: Iterable<unknown>) {
      const owner = this === Promise && containing();
      if (!owner) return original.call(this, values);
      const branches: Promise<unknown>[] = [];
      const result = original.call(this, recording(values, branches)) as Promise<unknown>;
      return result.catch((error: unknown) => {
        owner.abandoned(branches);
        throw error;
      });
    };
  const race =
    (method: 'race' | 'any') =>
    (original: Method): Method =>
      function (values: Iterable<unknown>) {
        const owner = containing();
        if (this !== Promise || !owner?.isInWork) {
          const result = original.call(this, values) as Promise<unknown>;
          return owner?.rivals?.addRace(result) ?? result;
        }
        const branches: Promise<unknown>[] = [];
        const result = original.call(this, recording(values, branches));
        if (branches.length > 1) owner.branches.addRace(method, values, branches);
        return result;
      };
  return [
    () => hook.disable(),
    listen('http.client.request.start', sent),
    listen('undici:request:create', sent),
    listen('undici:request:headers', ended),
    listen('undici:request:error', ended),
    wrap(Promise, 'all', all),
    wrap(Promise, 'race', race('race')),
    wrap(Promise, 'any', race('any')),
  ];
}

/** Makes a promise of each value only once, because a query builder runs its query at each call of `then`. */
function* recording(values: Iterable<unknown>, promises: Promise<unknown>[]): Generator<unknown> {
  for (const value of values) yield (promises[promises.length] = Promise.resolve(value));
}

/** Subscribes to a diagnostics channel. Returns a function that undoes this. */
function listen(channel: string, listener: (message: any) => void): () => void {
  subscribe(channel, listener);
  return () => unsubscribe(channel, listener);
}

/** Marks a subprocess as one of `children`. Any other must not inherit the marker of the next thread. */
function marked(options: SpawnOptions, children: Children | undefined): SpawnOptions {
  const others = options?.envPairs?.filter((pair) => !pair.startsWith(`${MARKER}=`));
  if (!children && others?.length === options?.envPairs?.length) return options;
  return { ...options, envPairs: [...(others ?? []), children?.marker ?? `${MARKER}=0`] };
}

/** The object whose `spawn` every synchronous function of `child_process` calls. No public API leads to it. */
function syncSpawner(): object {
  // Node's permission model forbids the call.
  return tryTo(() => (process as unknown as { binding(name: string): object }).binding('spawn_sync')) ?? {};
}

/** Replaces a method. Returns a function that undoes this, unless the method has been replaced again. */
function wrap(target: object, name: string, replace: (original: Method) => Method): () => void {
  const methods = target as Record<string, Method>;
  const original = methods[name]!;
  const wrapper = (methods[name] = replace(original));
  return () => {
    if (methods[name] === wrapper) methods[name] = original;
  };
}
