// Reads and controls queues, and lists workers.
import { act, type BulkOptions, type BulkResult } from './bulk.js';
import { CALL, type CallOptions, type Calls } from './calls.js';
import { checkOptions, defined, snakeCase, type Known } from './options.js';
import { date } from './times.js';
import { QueueService as service, type Queue as StoredQueue } from './wire/schema.js';

/** The limits of a queue, which apply across all workers. */
export interface QueueLimits {
  /** The most attempts that run at the same time. */
  concurrency?: number;
  /** The highest rate at which attempts start, such as `100/1m`. */
  rate?: string;
  /** The most runs with the same concurrency key that run at the same time. Initially 1. */
  perKey?: number;
  /** The highest rate at which attempts with the same concurrency key start, such as `10/1m`. */
  keyRate?: string;
  /** The number of attempts that `rate` and `keyRate` let start at once after an idle time. Initially 1. */
  burst?: number;
  /** Whether a run keeps its concurrency key between attempts, so that runs with one key finish in order. */
  ordered?: boolean;
}

/** `null` removes a limit, and a limit that is left out keeps its value. */
export type LimitChanges = { [Name in keyof QueueLimits]?: QueueLimits[Name] | null | undefined };

export interface QueueInfo {
  name: string;
  paused?: { since: Date; note: string };
  limits: QueueLimits;
  /** When the run that has waited longest for a worker became ready. */
  oldestReadyAt?: Date;
}

/** The numbers of a queue's unfinished runs. */
export interface LiveCounts {
  /** Delayed, paused, or waiting for a retry, for another task or for their concurrency key. */
  waiting: number;
  /** Due, and waiting for a worker. */
  ready: number;
  running: number;
}

/** Also has the numbers of finished tasks that have not been deleted or expired. */
export interface QueueCounts extends LiveCounts {
  succeeded: number;
  failed: number;
  cancelled: number;
  skipped: number;
}

/** A worker process. */
export interface WorkerInfo {
  name: string;
  /** The id of the process, which changes when the worker restarts. */
  instance: string;
  slots: number;
  usedSlots: number;
  /** The number of attempts that it runs. */
  running: number;
  types: string[];
  /** Empty if it serves all queues. */
  queues: string[];
  labels: Record<string, string>;
  draining: boolean;
  /** A disconnected worker is listed until the leases of its attempts expire. */
  connected: boolean;
  /** It is connected, but has stopped sending heartbeats. */
  unresponsive: boolean;
  /** The milliseconds since its last heartbeat. */
  silent: number;
}

const LIMITS: Known<QueueLimits> = {
  concurrency: true,
  rate: true,
  perKey: true,
  keyRate: true,
  burst: true,
  ordered: true,
};

/** A queue by its name. It needs no creation. Get one from `client.queue`. */
export class Queue {
  readonly #calls: Calls;

  constructor(
    calls: Calls,
    readonly name: string,
  ) {
    // As the filter of a purge, these names would select other queues.
    if (typeof name !== 'string' || !name || name.endsWith('*')) {
      throw new TypeError(`queue: expected the name of one queue, got ${JSON.stringify(name)}`);
    }
    this.#calls = calls;
  }

  /** Returns the queue's pause and limits. */
  async get(options?: CallOptions): Promise<QueueInfo> {
    checkOptions('get', options, CALL);
    return queueInfo(await this.#read(false, options));
  }

  /** Counts tasks by status. With `finished: false`, it does not read the history database. */
  counts(options?: CallOptions & { finished?: true }): Promise<QueueCounts>;
  counts(options: CallOptions & { finished: boolean }): Promise<LiveCounts>;
  async counts(options: CallOptions & { finished?: boolean } = {}): Promise<LiveCounts> {
    checkOptions('counts', options, { finished: true, ...CALL });
    const { finished: countFinished = true, signal } = options;
    const { waiting, behind, ready, running, finished } = await this.#read(countFinished, { signal });
    return { waiting: waiting! + behind, ready, running, ...finished };
  }

  #read(countFinished: boolean, options: CallOptions | undefined): Promise<StoredQueue> {
    return this.#calls.ask(service.getQueue, { name: this.name, countFinished }, options);
  }

  /** Starts no further attempts until `resume`. Running attempts continue, and submits are accepted. */
  async pause(options: CallOptions & { note?: string } = {}): Promise<QueueInfo> {
    checkOptions('pause', options, { note: true, ...CALL });
    const { note, signal } = options;
    return queueInfo(await this.#calls.ask(service.pauseQueue, { name: this.name, note }, { signal }));
  }

  async resume(options?: CallOptions): Promise<QueueInfo> {
    checkOptions('resume', options, CALL);
    return queueInfo(await this.#calls.ask(service.resumeQueue, { name: this.name }, options));
  }

  /** Sets or removes limits. Lowering one does not stop running attempts. */
  async limit(changes: LimitChanges & CallOptions): Promise<QueueInfo> {
    checkOptions('limit', changes, { ...LIMITS, ...CALL });
    const { signal, ...limits } = changes;
    const reset = Object.entries(limits).flatMap(([name, value]) => (value === null ? snakeCase(name) : []));
    const request = { ...(limits as QueueLimits), name: this.name, reset };
    return queueInfo(await this.#calls.ask(service.limitQueue, request, { signal }));
  }

  /** Cancels the one-off tasks that are not running, including delayed ones. Schedules and hooks stay. */
  purge(options: Pick<BulkOptions, 'dryRun' | 'signal'> = {}): Promise<BulkResult> {
    return act(this.#calls, 'cancel', { queue: this.name, status: 'pending', recurring: false }, options);
  }
}

export function queueInfo(queue: StoredQueue): QueueInfo {
  const { name, paused, oldestReadyAt, concurrency, rate, perKey, keyRate, burst, ordered } = queue;
  return {
    name,
    ...(paused && { paused: { since: date(paused.since), note: paused.note } }),
    limits: defined({
      concurrency,
      rate,
      perKey,
      keyRate,
      burst,
      ordered: ordered || undefined,
    }) as QueueLimits,
    ...(oldestReadyAt !== undefined && { oldestReadyAt: date(oldestReadyAt) }),
  };
}
