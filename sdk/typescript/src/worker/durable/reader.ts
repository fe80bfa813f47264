// Finds the entry of a call by its name, and checks that the same call has recorded it.
import { inspect } from 'node:util';
import { isAnnotation, STARTED, type Entry, type Kind } from './entries.js';
import { matches } from './fingerprint.js';
import type { Halts } from './halts.js';
import { escapeName } from './names.js';

const FULL_NAME_BYTES_MAX = 512;
/** The number of unread entries that a divergence names. */
const NAMED_ENTRIES_MAX = 3;
const INPUT_ADVICE =
  'after a deploy, deploy the earlier code again; ' +
  'otherwise take whatever varies between attempts from a step, then cancel this run and submit a new task; ' +
  'only if the difference does not matter, set the option { anyInput: true } on the call';

/** The function outside its loops, or one iteration of a loop. */
export class Level {
  /** How often each name has been used. */
  readonly uses = new Map<string, number>();
  /** The latest answer of each guard. */
  readonly guards = new Map<string, boolean>();

  constructor(
    readonly prefix: string,
    readonly outer?: Level,
  ) {}

  previousAnswer(guard: string): boolean | undefined {
    return this.guards.get(guard) ?? this.outer?.previousAnswer(guard);
  }
}

export class Reader {
  level = new Level('');
  /** The recorded entries that no call has reached yet, except those of guards. */
  readonly #unread = new Map<string, Entry>();
  readonly #guards = new Map<string, Entry>();
  /** The names of the recorded entries by the part before their last `/`. It is built on demand. */
  #byParent: Map<string, string[]> | undefined;
  readonly #halts: Halts;
  /** The step that an earlier attempt has started, until this one reaches it. */
  #started: Entry | undefined;

  constructor(entries: Entry[], halts: Halts) {
    this.#halts = halts;
    for (const entry of entries) (isAnnotation(entry) ? this.#guards : this.#unread).set(entry.name, entry);
    const started = this.#guards.get(STARTED) ?? this.#guards.get(`${STARTED}#maybe`);
    this.#started = started && { ...started, name: Buffer.from(started.value).toString(), kind: 'step' };
  }

  get isReplaying(): boolean {
    return this.#unread.size > 0;
  }

  /** Whether an earlier attempt has come further than this one. */
  get isBehind(): boolean {
    return this.isReplaying || this.#started !== undefined;
  }

  /** If an earlier attempt has started this step, returns an entry with the input that it had. */
  takeStarted(name: string): Entry | undefined {
    if (this.#guards.size === 0) return undefined;
    const isStarted = this.#started?.name === name;
    const entry = isStarted ? this.#started : this.#guards.get(`${name}#tried`);
    if (isStarted) this.#started = undefined;
    return entry && { ...entry, name, kind: 'step' };
  }

  /** The entry with the run whose idempotency key this step keeps after a compensation. */
  keptKey(name: string): Entry | undefined {
    return this.#guards.size > 0 ? this.#guards.get(`${name}#key`) : undefined;
  }

  /** The full name of the next call. No other kind of call can have a `suffix`, so adding one renumbers none. */
  name(given: string, suffix = ''): string {
    const { prefix, uses } = this.level;
    const own = this.escaped(given) + suffix;
    const count = (uses.get(own) ?? 0) + 1;
    uses.set(own, count);
    return this.checkLength(count > 1 ? `${prefix}${own}#${count}` : prefix + own);
  }

  escaped(name: string): string {
    if (typeof name === 'string' && name !== '') return escapeName(name);
    throw this.#halts.fail(`the name ${inspect(name)} is invalid; use a string of at least 1 character`);
  }

  checkLength(full: string): string {
    if (Buffer.byteLength(full) <= FULL_NAME_BYTES_MAX) return full;
    throw this.#halts.fail(
      `the name \`${full}\` and its loops exceed ${FULL_NAME_BYTES_MAX} bytes; use shorter names`,
    );
  }

  /** Reads the recorded entry with this name, which must be of this kind. */
  take(name: string, kind: Kind): Entry | undefined {
    const entry = this.#unread.get(name) ?? this.#guards.get(name);
    this.#unread.delete(name);
    if (!entry || entry.kind === kind) return entry;
    throw this.#halts.diverge(
      `reached the ${kind} \`${name}\`, which is recorded with the kind ${entry.kind}`,
    );
  }

  /** A function may make a new call only after it has read its whole journal. */
  checkIsNext(kind: Kind, name: string): void {
    if (this.isBehind) this.checkAllRead(`reached the new ${kind} \`${name}\``, kind);
  }

  /** A journal has no order, so the error first names the entries that a call of this kind may have replaced. */
  checkAllRead(action: string, kind?: Kind): void {
    if (!this.isBehind) return;
    const unread = [...this.#unread.values()]
      .sort((a, b) => Number(b.kind === kind) - Number(a.kind === kind) || (a.name < b.name ? -1 : 1))
      .map((it) => `the recorded ${it.kind} \`${it.name}\``);
    const started = this.#started?.name;
    if (started !== undefined && !this.#unread.has(started))
      unread.unshift(`the started step \`${started}\``);
    const more = unread.splice(NAMED_ENTRIES_MAX).length;
    throw this.#halts.diverge(
      `${action} without reaching ${unread.join(', ')}${more ? ` and ${more} more` : ''}`,
    );
  }

  /** The unread entries directly below a loop or a race. */
  unreadBelow(parent: string): string[] {
    if (!this.#byParent) {
      this.#byParent = new Map();
      for (const name of this.#unread.keys()) {
        const key = name.slice(0, name.lastIndexOf('/') + 1);
        if (!this.#byParent.has(key)) this.#byParent.set(key, []);
        this.#byParent.get(key)!.push(name);
      }
    }
    return this.#byParent.get(`${parent}/`)?.filter((it) => this.#unread.has(it)) ?? [];
  }

  /** Diverges unless a call with this fingerprint may take the entry. See `matches` for `earlier`. */
  compare(entry: Entry | undefined, fingerprint: number, earlier?: () => number): void {
    if (!entry || entry.state === 'reset' || matches(fingerprint, entry.fingerprint, earlier)) return;
    throw this.#halts.diverge(
      `gave the ${entry.kind} \`${entry.name}\` another input${earlier ? '' : ' or type'} than before, ` +
        "so it could get another call's result",
      INPUT_ADVICE,
    );
  }
}
