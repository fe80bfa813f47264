// What a function says while it runs, and how much of that the leader has been told.
import { Fail } from '../errors.js';
import { encode } from '../values.js';

const SAVED_MAX = 16 << 10;
const NOTE_MAX = 1_000;
/** Each save is written to the log of the cluster. */
const SAVE_PERIOD = 10_000;

export class Notes {
  /** The last that was saved in this attempt. */
  saved: Buffer | undefined;
  #isSaveSent = false;
  #saveAt = -Infinity;
  #progress: { percent: number; note: string } | undefined;
  #isProgressSent = false;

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

  progress(percent: number, note: string): void {
    const next = {
      percent: Math.floor(Math.min(100, Math.max(0, percent || 0))),
      note: note.slice(0, NOTE_MAX),
    };
    this.#isProgressSent &&= next.percent === this.#progress?.percent && next.note === this.#progress.note;
    this.#progress = next;
  }

  /** The newest save, if it is news and may leave by now. */
  takeSave(now: number): Buffer | undefined {
    if (!this.saved || this.#isSaveSent || now < this.#saveAt) return undefined;
    this.#isSaveSent = true;
    this.#saveAt = now + SAVE_PERIOD;
    return this.saved;
  }

  /** How far it has come, if that is news. */
  takeProgress(): { percent: number; note: string } | undefined {
    if (this.#isProgressSent) return undefined;
    this.#isProgressSent = true;
    return this.#progress;
  }

  /** A new session: all is news again. */
  joined(): void {
    this.#isSaveSent = this.#isProgressSent = false;
  }
}
