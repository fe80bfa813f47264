// The journal writes of a worker's attempts that the leader has not answered (P19.1).
import type { Draft } from '../../wire/message.js';
import type { JournalWrite, JournalWritten } from '../../wire/schema.js';
import { REPORTS_MAX, REPORT_BYTES_MAX } from '../timings.js';

export type Write = Draft<JournalWrite> & Pick<JournalWrite, 'token' | 'sequence'>;

export class Writes {
  /** By fencing token, because an attempt has at most one write in flight. */
  readonly #inFlight = new Map<number, { write: Write; resolve: (answer: JournalWritten) => void }>();
  /** The tokens whose write has not been sent in this session, oldest first. */
  readonly #unsent = new Set<number>();
  readonly #flushSoon: () => void;

  constructor(flushSoon: () => void) {
    this.#flushSoon = flushSoon;
  }

  /** Resolves to the leader's answer, unless the write is dropped first. */
  send(write: Write): Promise<JournalWritten> {
    this.#unsent.add(write.token);
    this.#flushSoon();
    return new Promise((resolve) => this.#inFlight.set(write.token, { write, resolve }));
  }

  has(token: number): boolean {
    return this.#inFlight.has(token);
  }

  drop(token: number): void {
    this.#inFlight.delete(token);
    this.#unsent.delete(token);
  }

  /** Ignores an answer that is a duplicate, or whose attempt has ended. */
  answer(written: JournalWritten): void {
    const waiting = this.#inFlight.get(written.token);
    if (waiting?.write.sequence !== written.sequence) return;
    this.drop(written.token);
    waiting.resolve(written);
  }

  /** Marks every write for resending, because the leader of a new session may have none of them. */
  joined(): void {
    for (const token of this.#inFlight.keys()) this.#unsent.add(token);
  }

  /** The writes for one frame, or none if all are sent. */
  take(): Write[] {
    const writes: Write[] = [];
    let bytes = 0;
    for (const token of this.#unsent) {
      if (writes.length === REPORTS_MAX || bytes >= REPORT_BYTES_MAX) break;
      const { write } = this.#inFlight.get(token)!;
      this.#unsent.delete(token);
      writes.push(write);
      for (const { value } of write.entries ?? []) bytes += value?.length ?? 0;
      for (const task of write.tasks ?? []) bytes += task.length;
    }
    return writes;
  }
}
