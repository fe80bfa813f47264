// Attributes console output and unhandled errors to the attempt whose code caused them.
//
// AsyncLocalStorage follows a handler through its promises, timers and callbacks. The console is wrapped and
// the process is watched only while a `Capture` is open. Code outside an attempt is not affected.
import { AsyncLocalStorage } from 'node:async_hooks';
import { formatWithOptions, inspect, stripVTControlCharacters, type InspectOptions } from 'node:util';

/** The other methods of the console, such as `table` and `trace`, call these. */
const METHODS = ['log', 'info', 'debug', 'warn', 'error', 'dir'] as const;
type Print = (...values: unknown[]) => void;

export interface CaptureOptions {
  /** Whether a handler's `console` output is also written to its attempt's log. Default: true. */
  captureConsole?: boolean;
  /**
   * Whether an unhandled rejection of a handler fails its attempt instead of the process. Default: true.
   * `'all'` includes uncaught exceptions. Avoid it if handlers share a connection that one of them opened,
   * because an exception in its callbacks is attributed to the attempt that opened it.
   */
  catchUnhandled?: boolean | 'all';
}

/** The attempt that code belongs to. */
export interface Owner {
  readonly capture: Capture;
  print(text: string): void;
  unhandled(error: unknown, origin: NodeJS.UncaughtExceptionOrigin): void;
}

const owners = new AsyncLocalStorage<Owner>();
const opened = new Set<Capture>();
let restorers: (() => void)[] = [];
/** True while a wrapped method prints, because an application's own wrapper may call another method. */
let isPrinting = false;

/** What one worker captures. */
export class Capture {
  readonly console: boolean;
  readonly errors: boolean | 'all';

  constructor({ captureConsole = true, catchUnhandled = true }: CaptureOptions) {
    this.console = captureConsole;
    this.errors = catchUnhandled;
  }

  open(): void {
    if (!this.console && !this.errors) return;
    if (opened.size === 0) process.on('uncaughtExceptionMonitor', intercept);
    if (this.console && restorers.length === 0) restorers = METHODS.map(wrap);
    opened.add(this);
  }

  close(): void {
    if (!opened.delete(this) || opened.size > 0) return;
    process.off('uncaughtExceptionMonitor', intercept);
    for (const restore of restorers.splice(0)) restore();
    // Before Node.js 24, an enabled storage slows down every promise of the process.
    owners.disable();
  }

  /** Calls `work`, and attributes it and everything that it starts to `owner`. */
  run<Result>(owner: Owner, work: () => Result): Result {
    return opened.has(this) ? owners.run(owner, work) : work();
  }
}

/**
 * Node calls this before it looks for an `uncaughtException` listener, also for a rejection that has no
 * `unhandledRejection` listener. It therefore takes only the errors that would end the process.
 */
function intercept(error: unknown, origin: NodeJS.UncaughtExceptionOrigin): void {
  const owner = owners.getStore();
  if (!owner?.capture.errors || !opened.has(owner.capture)) return;
  if (origin === 'uncaughtException' && owner.capture.errors !== 'all') return;
  if (process.listenerCount('uncaughtException') > 0 || process.hasUncaughtExceptionCaptureCallback()) return;
  process.once('uncaughtException', () => owner.unhandled(error, origin));
}

/** Wraps a method of the console. Returns a function that undoes this, unless it has been wrapped again. */
function wrap(method: (typeof METHODS)[number]): () => void {
  const original = console[method] as Print;
  const wrapper: Print = (...values) => {
    const owner = owners.getStore();
    if (isPrinting || !owner?.capture.console) return original.apply(console, values);
    isPrinting = true;
    try {
      original.apply(console, values);
      const text =
        method === 'dir'
          ? inspect(values[0], { ...(values[1] as InspectOptions) })
          : formatWithOptions({}, ...values);
      owner.print(`${stripVTControlCharacters(text)}\n`);
    } finally {
      isPrinting = false;
    }
  };
  console[method] = wrapper;
  return () => {
    if (console[method] === wrapper) console[method] = original;
  };
}
