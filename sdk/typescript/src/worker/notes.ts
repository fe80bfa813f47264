// What a function says while it runs, and how much of that the leader has been told.
import { Fail } from '../errors.js';
import { encode } from '../values.js';
import type { Progress } from '../views.js';

const SAVED_MAX = 16 << 10;
const NOTE_MAX = 1_000;
const PROGRESS_DATA_MAX = 4 << 10;
/** Each save is written to the log of the cluster. */
const SAVE_PERIOD = 10_000;

/** The task types whose progress data has been dropped. Each gets one warning. */
const warned = new Set<string>();

export class Notes {
  /** The last that was saved in this attempt. */
  saved: Buffer | undefined;
  #isSaveSent = false;
  #saveAt = -Infinity;
  /** The last progress that was reported in this attempt. */
  progress: Required<Progress<Buffer>> | undefined;
  #isProgressSent = false;
  /** Set by the test kit, so that progress data that a worker would drop fails the test. */
  isStrict = false;

  save(value: unknown, type: string): void {
    const data = encode(value, { type, name: 'saved' });
    if (data.length > SAVED_MAX) {
      throw new Fail(
        `SAVED_TOO_LARGE: the saved data exceeds ${SAVED_MAX} bytes; store it elsewhere and save a reference to it`,
      );
    }
    this.#isSaveSent &&= data.equals(this.saved!);
    this.saved = data;
  }

  setProgress(percent: number, note: string, value: unknown, type: string): void {
    if (Number.isNaN(Number(percent || 0))) {
      throw new TypeError('progress: the first argument must be a percentage; pass other data as the third');
    }
    const data = this.#progressData(value, type);
    const next = {
      percent: Math.floor(Math.min(100, Math.max(0, percent || 0))),
      note: String(note ?? '').slice(0, NOTE_MAX),
      data,
    };
    const last = this.progress;
    this.#isProgressSent &&=
      next.percent === last?.percent && next.note === last.note && data.equals(last.data);
    this.progress = next;
  }

  /** Progress is only information, so data that cannot be sent must not fail or repeat the work. */
  #progressData(value: unknown, type: string): Buffer {
    try {
      const data = encode(value, { type, name: 'progress' });
      if (data.length <= PROGRESS_DATA_MAX) return data;
      throw new Fail(
        `the progress data has ${data.length} bytes, but the limit is ${PROGRESS_DATA_MAX}; report less`,
      );
    } catch (error) {
      if (this.isStrict) throw error;
      if (!warned.has(type)) {
        const message = `the progress of task ${type} is sent without its data: ${(error as Error).message}`;
        process.emitWarning(message, { code: 'DTASK_PROGRESS_DROPPED' });
      }
      warned.add(type);
      return Buffer.alloc(0);
    }
  }

  /** The newest save, if it is news and may leave by now. */
  takeSave(now: number): Buffer | undefined {
    if (!this.saved || this.#isSaveSent || now < this.#saveAt) return undefined;
    this.#isSaveSent = true;
    this.#saveAt = now + SAVE_PERIOD;
    return this.saved;
  }

  /** How far it has come, if that is news. */
  takeProgress(): Progress<Buffer> | undefined {
    if (this.#isProgressSent) return undefined;
    this.#isProgressSent = true;
    return this.progress;
  }

  /** A new session: all is news again. */
  joined(): void {
    this.#isSaveSent = this.#isProgressSent = false;
  }
}
