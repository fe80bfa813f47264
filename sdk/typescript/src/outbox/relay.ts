// The loop in a worker that moves committed rows from the outbox table to the cluster.
import { setMaxListeners } from 'node:events';
import type { Calls } from '../calls.js';
import { clearTimeout, nextTurn, performance, setTimeout, sleep, wallClock } from '../timers.js';
import { Delivery, describe } from './delivery.js';
import { isSqlite, type Table } from './table.js';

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
      const pause = await this.#relayClaim().then(
        (rows) => (rows > 0 ? 0 : poll),
        (error: unknown) => (signal.aborted || failed(error), Math.max(poll, RETRY_MIN)),
      );
      await (pause > 0 ? sleep(pause, undefined, { signal }).catch(() => {}) : nextTurn());
    }
    pool?.off('error', failed);
  }

  /** Returns the number of rows that it has claimed. */
  async #relayClaim(): Promise<number> {
    const { table, calls, lease } = this.#settings;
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
      const rows = await table.claim(lease, recording.signal);
      if (rows.length === 0) return 0;
      const delivery = new Delivery(calls(), table, sending.signal, checkLease);
      await delivery.run(rows);
      const accepted = rows.filter(({ seq }) => !delivery.outcomes.get(seq));
      await table.delete(accepted, recording.signal);
      for (const row of rows) {
        const problem = delivery.outcomes.get(row.seq);
        if (!problem) continue;
        const delay = problem.isPermanent ? 0 : Math.min(RETRY_MIN * 2 ** (row.tries - 1), RETRY_MAX);
        await table.release(row, delay, problem.isPermanent ? problem.text : null, recording.signal);
        const name = `row ${row.seq} (task ${row.taskId})`;
        if (problem.isPermanent)
          this.#notify(`outbox: ${name} was refused and stays in the table: ${problem.text}`);
        else this.#report(`${name} will be sent again: ${problem.text}`);
      }
      return rows.length;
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
