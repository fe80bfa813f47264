// Finds the entry of a call by its name, and checks that the same call has recorded it.
import { inspect } from 'node:util';
import { CallSites } from './call-sites.js';
import { STARTED, type Entry, type Kind } from './entries.js';
import { difference } from './fingerprint.js';
import type { Halts } from './halts.js';
import { escapeName } from './names.js';
import { UNKNOWN_SITE, type Warn } from './warnings.js';

const FULL_NAME_BYTES_MAX = 512;
const INPUT_ADVICE =
  'take the input from a step, or pass { anyInput: true } to the call if the difference does not matter';

/** The calls that have one name and one kind in one level. */
interface Namesakes {
  count: number;
  /** One of them has taken an entry with another input. */
  isMismatched?: true;
  /** They are inside a loop statement, even if there is only one of them. */
  isInLoop: boolean;
}

/** A call that has been given its full name. */
export interface Named {
  given: string;
  /** The escaped name, without loops or a number. */
  own: string;
  full: string;
  kind: Kind;
  namesakes: Namesakes;
}

/** The function outside its loops, or one iteration of a loop. */
export class Level {
  /** How often each name has been used, in all and by kind. */
  readonly uses = new Map<string, { count: number } & { [Key in Kind]?: Namesakes }>();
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
  readonly #warn: Warn;
  readonly #sites: CallSites;
  #hasUnknownSite = false;

  /** `code` is the durable function. */
  constructor(entries: Entry[], halts: Halts, warn: Warn, code: object | undefined) {
    [this.#halts, this.#warn, this.#sites] = [halts, warn, code ? CallSites.of(code) : new CallSites()];
    for (const entry of entries) {
      const isGuard = entry.kind === 'change' && !/#released(#\d+)?$/.test(entry.name);
      (isGuard ? this.#guards : this.#unread).set(entry.name, entry);
    }
  }

  get isReplaying(): boolean {
    return this.#unread.size > 0;
  }

  /** The step that an earlier attempt has started, until this one reaches it or a new step. */
  get startedStep(): string | undefined {
    const value = this.#guards.get(STARTED)?.value;
    return value && Buffer.from(value).toString();
  }

  /** If this is the started step, returns a pending entry with the input that it had. */
  takeStarted(name: string): Entry | undefined {
    if (this.#guards.size === 0) return undefined;
    const key = this.startedStep === name ? STARTED : `${name}#tried`;
    const started = this.#guards.get(key);
    this.#guards.delete(key);
    return started && { ...started, name, kind: 'step', state: 'pending' };
  }

  /** The run whose idempotency key this step keeps after a compensation, if its input is the same. */
  keptKeyRun(name: string, fingerprint: number): string | undefined {
    const kept = this.#guards.size > 0 ? this.#guards.get(`${name}#key`) : undefined;
    const isSame = kept?.value && (kept.fingerprint ?? 0) === fingerprint;
    return isSame ? Buffer.from(kept.value!).toString() : undefined;
  }

  /** Call this before a step runs. */
  abandonStarted({ own, full }: Named): void {
    const other = this.startedStep;
    if (other === undefined) return;
    if (!this.#guards.has(`${other}#tried`)) this.#guards.set(`${other}#tried`, this.#guards.get(STARTED)!);
    this.#guards.delete(STARTED);
    this.#warn(
      `started ${own}`,
      `the step \`${other}\` has started and may have had its effect, but the code now runs \`${full}\`, ` +
        'with another idempotency key; guard such a change with `changed`',
    );
  }

  /** Names the next call. No other kind of call can have a `suffix`, so adding such a call renumbers none. */
  name(given: string, kind: Kind, suffix = ''): Named {
    const { prefix, uses } = this.level;
    const own = this.escaped(given) + suffix;
    let used = uses.get(own);
    if (!used) uses.set(own, (used = { count: 0 }));
    const namesakes = (used[kind] ??= { count: 0, isInLoop: this.#sites.looped.has(given) });
    if (namesakes.isMismatched) throw this.#otherInput(kind, prefix + own);
    namesakes.count++;
    const full = this.checkLength(++used.count > 1 ? `${prefix}${own}#${used.count}` : prefix + own);
    return { given, own, full, kind, namesakes };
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

  /** A function may do something new only after it has read its whole journal. */
  checkAllRead(action: string): void {
    if (this.#unread.size === 0) return;
    const { name, kind } = [...this.#unread.values()].reduce((a, b) => (a.name < b.name ? a : b));
    throw this.#halts.diverge(`${action} without reaching the recorded ${kind} \`${name}\``);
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

  /**
   * Checks that `call` has recorded `entry`. The input of a single call may contain a timestamp, so it only gets
   * a warning until a second call shows that they are told apart by their order.
   */
  compare(call: Named, fingerprint: number, entry: Entry): void {
    const differs = difference(fingerprint, entry.fingerprint ?? 0);
    if (!differs || entry.state === 'reset') return;
    if (differs === 'type' && entry.kind === 'child')
      throw this.#halts.diverge(`gave the child \`${entry.name}\` another type than before`);
    if (
      call.namesakes.count > 1 ||
      call.namesakes.isInLoop ||
      this.#unread.get(`${call.full}#2`)?.kind === call.kind
    )
      throw this.#otherInput(call.kind, call.full);
    call.namesakes.isMismatched = true;
    const isStarted = entry.kind === 'step' && entry.state === 'pending';
    const outcome = isStarted
      ? 'first started, but keeps its idempotency key'
      : 'was recorded, but does not run again';
    this.#warn(
      `other input ${call.kind} ${call.own}`,
      `the ${entry.kind} \`${entry.name}\` has another input than when it ${outcome}; ${INPUT_ADVICE}`,
    );
  }

  /** Warns if the source shows that a step's input cannot tell the items of its loop apart. */
  checkFixedInput({ given, own }: Named): void {
    if (!this.#sites.withFixedInput.has(given)) return;
    this.#warn(
      `fixed input ${own}`,
      `the input of the step \`${own}\` does not depend on the item of its loop, so a replay gives it another ` +
        `item's result if the list has changed; add the item to { input }, or pass { anyInput: true }`,
    );
  }

  /**
   * Warns if the body of a step or a loop may work on an item that a replay does not compare. `isKnown` says that
   * an earlier attempt has recorded or started the call.
   */
  checkUncompared({ given, own, kind, namesakes }: Named, body: unknown, isKnown: boolean): void {
    const isRepeated = kind === 'step' && (namesakes.count === 2 || (isKnown && namesakes.isInLoop));
    if (!isRepeated && (!isKnown || this.#hasUnknownSite || this.#sites.isDistinct(given, body))) return;
    const item = kind === 'step' ? 'as plain data in { input }' : "in the loop's state";
    const advice = `pass each item ${item}, or pass { anyInput: true } if the order is fixed`;
    if (isRepeated) {
      const problem = `the steps named \`${own}\` are matched by order only, so they take each other's results`;
      return this.#warn(`order ${own}`, `${problem} if their items change between replays; ${advice}`);
    }
    if (kind === 'step' && namesakes.count > 1) return;
    // One warning is enough, because the names may be made at run time.
    this.#hasUnknownSite = true;
    this.#warn(
      UNKNOWN_SITE,
      `the ${kind} \`${own}\` may be one of several in a loop, and a replay cannot compare the values that it ` +
        `captures, so it gets another item's result if the list has changed; ${advice}`,
    );
  }

  /** Warns if the source of a step or a loop changes a variable of the function. */
  checkChanges({ own, kind }: Named, body: unknown): void {
    const variable = this.#sites.changedBy(body);
    if (variable === undefined) return;
    const advice = kind === 'step' ? 'return the new value' : "keep the value in the loop's state";
    this.#warn(
      `changed variable ${variable}`,
      `the ${kind} \`${own}\` changes the variable \`${variable}\`, but a replay loses that change; ${advice}`,
    );
  }

  #otherInput(kind: Kind, name: string): unknown {
    return this.#halts.diverge(
      `gave the ${kind} \`${name}\` another input than before, and uses that name more than once, so it could get another call's result`,
      INPUT_ADVICE,
    );
  }
}
