// What a worker is told at its start. What the program leaves out comes from the variables of `dtask work`.
import { hostname } from 'node:os';
import { CONNECT, OF_SCHEDULER, type Connect } from '../access.js';
import type { Store } from '../blobs/store.js';
import type { Middleware } from '../middleware.js';
import { checkOptions, type Known } from '../options.js';
import { Outbox } from '../outbox/outbox.js';
import type { Runnable } from '../task.js';
import { millis, type Duration } from '../times.js';
import type { CaptureOptions } from './capture.js';

export interface WorkerOptions extends Connect, CaptureOptions {
  /** The tasks whose functions it runs. */
  tasks: Runnable[];
  /** What executions show. Default: `DTASK_NAME`, else the host's name. */
  name?: string;
  /** How many functions run at once. Default: `DTASK_SLOTS`, else 16. */
  slots?: number;
  /** Queues that it serves. Default: `DTASK_QUEUE`, else all. */
  queues?: string[];
  /** "k=v" pairs that a task's `require` and `prefer` match. Default: `DTASK_LABEL`. */
  labels?: string[];
  /** For how long its silence is borne, 15 s to an hour. Default: `DTASK_LEASE`, else 90 s. */
  lease?: Duration;
  /** How long running functions have once it is to stop. Default: `DTASK_DRAIN_TIMEOUT`, else 30 s. */
  drainTimeout?: Duration;
  /** Gets the worker's log messages, including each failed attempt with its stack. Default: they go to stderr. */
  notify?: (line: string) => void;
  /** Wraps each attempt, inside the middleware of `use`. The first entry is the outermost. */
  middleware?: Middleware[];
  /** Keeps values of more than 60 KiB. Default: a `FolderStore` at `DTASK_STORE`, if that is set. */
  store?: Store | null | undefined;
  /** Relays the committed rows of this outbox to the cluster while the worker runs. */
  outbox?: Outbox | undefined;
}

const WORKER: Known<WorkerOptions> = {
  tasks: '[resize]',
  name: true,
  slots: true,
  queues: '["images"]',
  labels: '["gpu=a100"]',
  lease: true,
  drainTimeout: true,
  notify: true,
  middleware: '[tracing()]',
  store: true,
  outbox: true,
  captureConsole: true,
  catchUnhandled: true,
  ...CONNECT,
};

export interface Settings {
  name: string;
  slots: number;
  queues: string[];
  labels: string[];
  leaseMs: number;
  drainTimeout: number;
  notify: (line: string) => void;
}

export function settingsOf(options: WorkerOptions): Settings {
  checkOptions('Worker', options, WORKER, OF_SCHEDULER);
  const { name, slots, queues, labels, lease, drainTimeout, notify, outbox } = options;
  if (outbox && !(outbox instanceof Outbox))
    throw new TypeError('Worker: the option outbox is not an Outbox; pass new Outbox({ database })');
  const list = (variable: string) => process.env[variable]?.split(',').filter(Boolean) ?? [];
  const settings = {
    name: name ?? (process.env['DTASK_NAME'] || hostname()),
    slots: slots ?? Number(process.env['DTASK_SLOTS'] || 16),
    queues: queues ?? list('DTASK_QUEUE'),
    labels: labels ?? list('DTASK_LABEL'),
    leaseMs: millis(lease ?? (process.env['DTASK_LEASE'] || '90s')),
    drainTimeout: millis(drainTimeout ?? (process.env['DTASK_DRAIN_TIMEOUT'] || '30s')),
    notify: notify ?? ((line) => console.error(`dtask: ${line}`)),
  };
  if (!Number.isInteger(settings.slots) || settings.slots < 1 || settings.slots > 10_000) {
    throw new RangeError(`slots must be an integer from 1 to 10,000, got ${settings.slots}`);
  }
  if (settings.leaseMs < 15_000 || settings.leaseMs > 3_600_000) {
    throw new RangeError(`lease must be between 15s and 1h, got ${settings.leaseMs}ms`);
  }
  return settings;
}
