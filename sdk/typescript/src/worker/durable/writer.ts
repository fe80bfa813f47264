// Commits the entries of one attempt, and obeys the leader's answers.
import type { JournalWritten } from '../../wire/schema.js';
import type { Writes } from './writes.js';
import type { Entry } from './entries.js';
import type { Halts } from './halts.js';
import type { Reader } from './reader.js';

/** The limit for the values of one write, and separately for its tasks. */
const VALUE_BYTES_MAX = 4 << 20;

/** The content of one write. */
type Changes = { forget?: string | undefined; entries: Entry[]; tasks?: Buffer[] };

export class Writer {
  readonly #token: number;
  readonly #writes: Writes;
  readonly #reader: Reader;
  readonly #halts: Halts;
  #sequence = 0;
  #shouldYield = false;

  constructor(token: number, writes: Writes, reader: Reader, halts: Halts) {
    [this.#token, this.#writes, this.#reader, this.#halts] = [token, writes, reader, halts];
  }

  /** Call this before new work. It ends the attempt if the leader has asked for that, as in a drain or a pause. */
  checkMayStart(name: string): void {
    if (!this.#shouldYield) return;
    throw this.#halts.interrupt(`the run continues with \`${name}\` in another attempt`, { againAfter: 0 });
  }

  /** Commits an entry, after forgetting those inside the loop `forget`. Returns the entry as it is recorded. */
  async write(entry: Entry, forget?: string): Promise<Entry> {
    this.#halts.checkOpen();
    this.#reader.checkAllRead(`reached the new ${entry.kind} \`${entry.name}\``);
    return (await this.commit({ forget, entries: [entry] })).waits[0] ?? entry;
  }

  async commit(changes: Changes): Promise<JournalWritten> {
    this.#halts.checkOpen();
    this.#checkSize(changes);
    const written = await this.#writes
      .send({ token: this.#token, sequence: ++this.#sequence, ...changes })
      // The test kit ends an attempt by rejecting its write.
      .catch((error: unknown) => Promise.reject(this.#halts.halt(error)));
    if (written.error) throw this.#halts.fail(written.error, written.notRetryable);
    this.#shouldYield = written.shouldYield;
    return written;
  }

  /** The leader cannot refuse a write that exceeds a frame: it would break the session each time it is sent. */
  #checkSize({ entries, tasks = [] }: Changes): void {
    const { name, kind } = entries[0]!;
    const check = (parts: Uint8Array[], what: string, advice: string) => {
      const bytes = parts.reduce((sum, { length }) => sum + length, 0);
      if (bytes <= VALUE_BYTES_MAX) return;
      throw this.#halts.fail(
        `RESULT_TOO_LARGE: ${what} ${bytes} bytes, but the limit is ${VALUE_BYTES_MAX}; ${advice}`,
      );
    };
    const values = entries.map(({ value }) => value);
    if (kind === 'first')
      check(
        values,
        `the inputs of the tasks of \`${name}\` have`,
        'store them elsewhere and pass references',
      );
    else check(values, `the result of \`${name}\` has`, 'store it elsewhere and return a reference to it');
    check(tasks, `the options of the tasks of \`${name}\` have`, 'use smaller ones');
  }
}
