// The loop in a worker that moves committed rows from the outbox table to the cluster.
import { setMaxListeners } from 'node:events';
import type { Calls } from '../calls.js';
import { clearTimeout, nextTurn, performance, setTimeout, sleep, wallClock } from '../timers.js';
import { Delivery, describe } from './delivery.js';
import { isFull, isSqlite, type Table } from './table.js';

/** The first and the longest delay, in milliseconds, before a row or the database is tried again. */
const [RETRY_MIN, RETRY_MAX] = [250, 30_000];
/** A worker that stops gives its last claim this many milliseconds. After that, the claim expires by itself. */
const STOP_WAIT = 2_000;
/** Problems that may pass are logged at most once in this many milliseconds. */
const REPORT_PERIOD = 10_000;

export interface RelaySettings {
  table: Table;
  calls: () => Calls;
  /** In milliseconds. */
  lease: number;
  poll: number;
}

export class Relay {
  readonly #settings: RelaySettings;
  readonly #notify: (line: string) => void;
  readonly #stop = new AbortController();
  readonly #running: Promise<void>;
  /** Gives up the claim that is in progress. */
  #abandon = (): void => {};
  #reportedAt = -Infinity;
  /** The `seq` after which the next batch starts, so that rows which stay due cannot starve later rows. */
  #after = 0n;
  #hasHistory = true;

  constructor(settings: RelaySettings, notify: (line: string) => void) {
    [this.#settings, this.#notify] = [settings, notify];
    this.#running = this.#run();
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    const timer = setTimeout(() => this.#abandon(), STOP_WAIT);
    await this.#running.finally(() => clearTimeout(timer));
  }

  async #run(): Promise<void> {
    const { table, poll } = this.#settings;
    const { signal } = this.#stop;
    const pool = isSqlite(table.database) ? undefined : table.database;
    const failed = (error: unknown) => this.#report(`cannot use the database: ${describe(error)}`);
    // Without a listener, an idle connection that breaks would end the process.
    pool?.on('error', failed);
    while (!signal.aborted) {
      const pause = await this.#relayBatch().catch((error: unknown) => {
        if (!signal.aborted) failed(error);
        return Math.max(poll, RETRY_MIN);
      });
      await (pause > 0 ? sleep(pause, undefined, { signal }).catch(() => {}) : nextTurn());
    }
    pool?.off('error', failed);
  }

  /** Returns the pause in milliseconds before the next batch. */
  async #relayBatch(): Promise<number> {
    const { table, calls, lease, poll } = this.#settings;
    const after = this.#after;
    this.#after = 0n;
    // Sending gets half of the lease, which leaves time to record the outcomes.
    const [sending, recording] = [new AbortController(), new AbortController()];
    setMaxListeners(0, sending.signal);
    const endSending = () =>
      sending.abort(new Error(`the cluster did not take the row within ${lease / 2} ms`));
    this.#abandon = () => (endSending(), recording.abort(new Error(`it was busy or silent for ${lease} ms`)));
    const timers = [setTimeout(endSending, lease / 2), setTimeout(this.#abandon, lease)];
    // Only the wall clock advances while the machine is suspended.
    const [began, beganAt] = [performance.now(), wallClock()];
    const checkLease = () => {
      if (Math.max(performance.now() - began, wallClock() - beganAt) >= lease / 2) endSending();
      sending.signal.throwIfAborted();
    };
    try {
      const rows = await table.due(after, recording.signal);
      if (rows.length === 0) return poll;
      const delivery = new Delivery(calls(), table, lease, sending.signal, checkLease);
      // A lookup takes seconds while history is unavailable, so each pass through the table tries only once.
      delivery.hasHistory = after === 0n || this.#hasHistory;
      await delivery.run(rows);
      this.#hasHistory = delivery.hasHistory;
      const accepted = rows.filter(({ seq }) => delivery.outcomes.get(seq) === 'accepted');
      await table.delete(accepted, recording.signal);
      for (const row of rows) {
        const [problem, isClaimed] = [delivery.outcomes.get(row.seq), delivery.claimed.has(row.seq)];
        if (typeof problem !== 'object') continue;
        const name = `row ${row.seq} (task ${row.taskId})`;
        if (problem.isPermanent) {
          await table.refuse(row, problem.text, isClaimed, recording.signal);
          this.#notify(`outbox: ${name} was refused and stays in the table: ${problem.text}`);
        } else {
          if (isClaimed)
            await table.postpone(row, Math.min(RETRY_MIN * 2 ** row.tries, RETRY_MAX), recording.signal);
          this.#report(`${name} will be tried again: ${problem.text}`);
        }
      }
      // After a failure, the next batch begins with the same rows, whose review shows whether the cluster is back.
      if (delivery.hasFailed) return Math.max(poll, RETRY_MIN);
      if (isFull(rows)) this.#after = rows.at(-1)!.seq;
      return isFull(rows) || delivery.claimed.size > 0 ? 0 : poll;
    } finally {
      timers.forEach(clearTimeout);
    }
  }

  #report(line: string): void {
    if (performance.now() - this.#reportedAt < REPORT_PERIOD) return;
    this.#reportedAt = performance.now();
    this.#notify(`outbox: ${line}`);
  }
}
