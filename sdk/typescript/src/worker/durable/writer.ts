// Commits the entries of one attempt, and obeys the leader's answers.
import type { Blobs } from '../../blobs/blobs.js';
import { checkLoaded, referenceIn } from '../../blobs/references.js';
import { USE_STORE } from '../../errors.js';
import { TaskSpec, type JournalWritten } from '../../wire/schema.js';
import type { Attempt } from '../attempt.js';
import type { Writes } from './writes.js';
import type { Entry } from './entries.js';
import type { Halts } from './halts.js';
import type { Reader } from './reader.js';

/** The limit for the values of one write, and separately for its tasks. */
const VALUE_BYTES_MAX = 4 << 20;
/** A write has room for this many guards beside a race with the most candidates. */
const HELD_MAX = 100;

/** The content of one write. */
type Changes = { forget?: string | undefined; entries: Entry[]; tasks?: Buffer[] };

export class Writer {
  readonly #attempt: Attempt;
  readonly #writes: Writes;
  readonly #reader: Reader;
  readonly #halts: Halts;
  #sequence = 0;
  #shouldYield = false;
  /** The entries of guards that the next write commits. */
  #held: Entry[] = [];

  constructor(
    attempt: Attempt,
    writes: Writes,
    reader: Reader,
    halts: Halts,
    readonly blobs: Blobs,
  ) {
    [this.#attempt, this.#writes, this.#reader, this.#halts] = [attempt, writes, reader, halts];
  }

  /** Call this before new work. It ends the attempt if the leader has asked for that, as in a drain or a pause. */
  checkMayStart(name: string): void {
    if (!this.#shouldYield) return;
    throw this.#halts.interrupt(`the run continues with \`${name}\` in another attempt`, { againAfter: 0 });
  }

  get heldCount(): number {
    return this.#held.length;
  }

  /** Keeps a guard for the next write. Alone in a journal, it would not stop old code from taking its branch. */
  async hold(guard: Entry): Promise<void> {
    const isAccepted = this.#attempt.assignment.journal?.acceptsHeldEntries;
    if (isAccepted && this.#held.length + 1 < HELD_MAX) this.#held.push(guard);
    else await this.write(guard);
  }

  /** Commits an entry, after forgetting those inside the loop `forget`. Returns the entry as it is recorded. */
  async write(entry: Entry, forget?: string): Promise<Entry> {
    this.#halts.checkOpen();
    this.#reader.checkIsNext(entry.kind, entry.name);
    return (await this.commit({ forget, entries: [entry] })).waits[0] ?? entry;
  }

  /** Callers keep the values themselves, so a fingerprint never depends on whether a value was stored. */
  async commit(changes: Changes): Promise<JournalWritten> {
    this.#halts.checkOpen();
    const { token, signal } = this.#attempt;
    // The test kit also ends an attempt by rejecting its write.
    const halt = (error: unknown) => Promise.reject(this.#halts.halt(error));
    if (this.blobs.store) {
      const { tasks } = changes;
      const typeOf = ({ task = 0 }: Entry) => tasks?.[task] && TaskSpec.decode(tasks[task]).type;
      changes = await Promise.resolve(this.blobs.offload(changes, signal, typeOf)).catch(halt);
      this.#halts.checkOpen();
    }
    this.#checkSize(changes);
    if (this.heldCount > 0) {
      const { forget, entries } = changes;
      const held = this.#held.splice(0).filter(({ name }) => !forget || !name.startsWith(`${forget}/`));
      changes = { ...changes, entries: [...held, ...entries] };
    }
    const { forget, entries, tasks } = changes;
    const written = await this.#writes
      .send({ token, sequence: ++this.#sequence, forget, entries, tasks })
      .catch(halt);
    if (written.diverged) this.#halts.refuse(written.error);
    if (written.error) throw this.#halts.fail(written.error, written.notRetryable);
    this.#shouldYield = written.shouldYield;
    // An event that was buffered arrives with the answer.
    for (const wait of written.waits.filter(({ value }) => referenceIn(value))) {
      const load = async () => checkLoaded((wait.value = await this.blobs.load(wait.value, signal)));
      await load().catch(halt);
    }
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
    const what =
      kind === 'first' ? `the inputs of the tasks of \`${name}\` have` : `the result of \`${name}\` has`;
    check(values, what, USE_STORE);
    check(tasks, `the options of the tasks of \`${name}\` have`, 'use smaller ones');
  }
}
