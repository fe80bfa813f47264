// Replays a durable function against its journal, by the rules in docs/internals/durable-functions.md.
//
// After a halt, the promises of the function's calls never settle. The function therefore runs no `catch` or
// `finally` block, and the garbage collector frees it.
import { createHash } from 'node:crypto';
import { inspect } from 'node:util';
import {
  ChildTask,
  type Candidate,
  type ChildHandle,
  type ChildOptions,
  type ChildType,
  type Race,
} from '../child.js';
import { Done, type DurableRun, type Flow, type StepContext } from '../durable.js';
import { joinError, splitStepError } from '../error-class.js';
import { Again, ChildFailed, Fail, TimedOut } from '../errors.js';
import { checkOptions } from '../options.js';
import { pathText } from '../paths.js';
import type { Context, Runnable } from '../task.js';
import { nextTurn } from '../timers.js';
import { millis, optional, type Duration } from '../times.js';
import { encode, type Place } from '../values.js';
import { resultOf, valueOf } from '../views.js';
import type * as wire from '../wire/schema.js';
import { now } from './clock.js';
import type { Ending } from './invoke.js';
import type { Scope } from './scope.js';
import { describeThrown } from './thrown.js';
import { ERROR_MAX } from './timings.js';
import type { Writes } from './writes.js';

const NAME_BYTES_MAX = 100;
const FULL_NAME_BYTES_MAX = 512;
/** The limit for the values of one write, and separately for its tasks. */
const VALUE_BYTES_MAX = 4 << 20;
const WAIT_MAX = 3_650 * 86_400_000;
const MAP_ITEMS_MAX = 100_000;
const CANDIDATES_MAX = 99;
/** A write of a `map` has at most this many entries, and ends once it has this many bytes. */
const BATCH_ENTRIES_MAX = 1_000;
const BATCH_BYTES = 1 << 20;
/** A `map` yields to the event loop after this many milliseconds, so that the worker can send heartbeats. */
const SLICE = 10;
const NOTHING = Buffer.alloc(0);

/** The error that middleware receives when the code does not match the journal. */
export class Diverged extends Error {}

/** Only a failed entry needs an error class. */
type JournalEntry = Omit<wire.JournalEntry, 'errorClass'> & { errorClass?: string };

/** The arguments that describe one child or compensation. */
type ChildArguments = [type: ChildType, input: unknown, options?: ChildOptions | undefined];

/** The content of one write. */
type Changes = { forget?: string | undefined; entries: JournalEntry[]; tasks?: Buffer[] };

/** The function outside its loops, or one iteration of a loop. */
class Level {
  /** How often each name has been used. */
  readonly uses = new Map<string, number>();

  constructor(readonly prefix: string) {}
}

/** The promise of a call. It notices a missing `await`, which would otherwise hide a failure. */
class Call<Result> extends Promise<Result> {
  static override readonly [Symbol.species] = Promise;
  isAwaited = false;

  constructor(executor: ConstructorParameters<typeof Promise<Result>>[0]) {
    super(executor);
    void super.then(undefined, () => {});
  }

  // oxlint-disable-next-line unicorn/no-thenable -- `await` calls this method of a subclass of Promise.
  override then<Value = Result, Caught = never>(
    resolved?: ((result: Result) => Value | PromiseLike<Value>) | null,
    rejected?: ((error: unknown) => Caught | PromiseLike<Caught>) | null,
  ): Promise<Value | Caught> {
    this.isAwaited = true;
    return super.then(resolved, rejected);
  }
}

export class Replay {
  /** How a halt ends the attempt, whatever middleware does with its error. */
  ending: Ending | undefined;
  readonly #task: Runnable;
  readonly #scope: Scope;
  readonly #writes: Writes;
  /** The recorded entries that no call has reached yet, except those of the kind `change`. */
  readonly #unread = new Map<string, JournalEntry>();
  readonly #changes = new Map<string, JournalEntry>();
  /** The children of `start` and `first` that no loop has forgotten. */
  readonly #children = new Map<ChildHandle, { entry: JournalEntry; type: string }>();
  #level = new Level('');
  #sequence = 0;
  /** Whether a call is in progress. The body of a loop does not count. */
  #isBusy = false;
  /** The full name of the step whose body is running. */
  #running: string | undefined;
  #lastSettled: Call<unknown> | undefined;
  #isClosed = false;
  #outcome: Promise<unknown> | undefined;
  #reject: ((error: unknown) => void) | undefined;

  constructor(task: Runnable, scope: Scope, writes: Writes) {
    [this.#task, this.#scope, this.#writes] = [task, scope, writes];
    const { assignment, signal, token } = scope.attempt;
    for (const entry of assignment.journal?.entries ?? []) {
      (entry.kind === 'change' ? this.#changes : this.#unread).set(entry.name, entry);
    }
    // The answer may never come. If the function's own code is running instead, its next call halts.
    signal.addEventListener('abort', () => writes.has(token) && this.#halt(scope.failure ?? signal.reason));
  }

  /** Settles as `handler` does, or rejects at a halt. If middleware calls it again, it gets the same outcome. */
  untilHalt(handler: () => Promise<unknown>): Promise<unknown> {
    return (this.#outcome ??= new Promise((resolve, reject) => {
      this.#reject = reject;
      handler().then(resolve, reject);
    }));
  }

  /** Calls the function, and checks that it has ended where its journal allows that. */
  async run(run: DurableRun<unknown, unknown>, input: unknown, context: Context): Promise<unknown> {
    const top = this.#level;
    const flow: Flow = {
      context,
      step: (name, body) => this.#call(() => this.#step(name, body, context)),
      sleep: (name, duration) => this.#call(() => this.#wait(name, 'timer', () => millis(duration))),
      event: (name, options) => this.#call(() => this.#wait(name, 'event', () => timeoutOf(options))),
      call: (name, ...child) => this.#call(async () => this.#join(await this.#start(name, child))),
      start: (name, ...child) => this.#call(() => this.#start(name, child)),
      join: (handle) => this.#call(async () => this.#join(handle)),
      map: (name, type, inputs, options) => this.#call(() => this.#map(name, type, inputs, options)),
      first: (name, race) => this.#call(() => this.#first(name, race as never)),
      undo: (name, ...child) => this.#call(() => this.#undo(name, child)),
      changed: (name) => this.#call(() => this.#changed(name)),
      loop: (name, initial, body) => this.#call(() => this.#loop(name, initial, body as never)),
      done: (result) => new Done(result!),
    };
    try {
      const result = await run(input, flow);
      this.#checkOpen();
      if (this.#isBusy || this.#level !== top || this.#lastSettled?.isAwaited === false) {
        throw this.#fail('the function returned while a call was in progress; await each call of the flow');
      }
      this.#checkAllRead('returned');
      return result;
    } catch (error) {
      // A replay that is cut short has unread entries, although its code may match.
      if (this.#isClosed || this.#scope.attempt.signal.aborted) throw error;
      const failed = `failed (${describeThrown(error).message.split('\n')[0]})`;
      // A retry would run the step beside this body.
      if (this.#running !== undefined) {
        const advice = 'await each call, and put a timeout inside the step';
        throw this.#fail(`the function ${failed} while the step \`${this.#running}\` was running; ${advice}`);
      }
      this.#checkAllRead(failed);
      throw error;
    } finally {
      this.close();
    }
  }

  /** From now on, no step starts, nothing is written and no call settles. */
  close(): void {
    this.#isClosed = true;
    this.#writes.drop(this.#scope.attempt.token);
    if (this.#running !== undefined) this.#scope.attempt.abort('unhandled error');
  }

  #call<Result>(work: () => Promise<unknown>): Promise<Result> {
    const perform = async () => {
      this.#begin();
      return await work();
    };
    const call: Call<unknown> = new Call((resolve, reject) => {
      const settle = (how: (outcome: unknown) => void) => (outcome: unknown) => {
        if (this.#isClosed) return;
        [this.#isBusy, this.#lastSettled] = [false, call];
        how(outcome);
      };
      perform().then(settle(resolve), settle(reject));
    });
    return call as Promise<Result>;
  }

  /** Starts a call, or the end of an iteration that has this level. */
  #begin(level = this.#level): void {
    this.#checkOpen();
    if (this.#isBusy || this.#level !== level || this.#lastSettled?.isAwaited === false) {
      const other = this.#running === undefined ? 'another call' : `the step \`${this.#running}\``;
      throw this.#fail(
        `a call was made while ${other} was in progress; calls must not overlap or occur inside a step, so ` +
          'await each one; for parallel work, run children with flow.start or flow.map, or use Promise.all inside one step',
      );
    }
    this.#isBusy = true;
  }

  async #step(given: string, body: (step: StepContext) => unknown, context: Context): Promise<unknown> {
    const name = this.#fullName(given);
    const place = this.#place('steps', given);
    const recorded = this.#take(name, 'step');
    if (recorded) return read(recorded, place);
    this.#checkAllRead(`reached the new step \`${name}\``);
    this.#checkBody(name, body);
    const { taskId, run, scheduledForUs } = this.#scope.attempt.assignment;
    const idempotencyKey = `${taskId}:${run}:${name}@${scheduledForUs}`;
    this.#running = name;
    const [ended] = await Promise.allSettled([
      (async () => body({ idempotencyKey, signal: context.signal }))(),
    ]);
    this.#running = undefined;
    // A body that was aborted may have returned a partial result.
    this.#checkOpen();
    if (ended.status === 'fulfilled') {
      const value = this.#orFail(() => encode(ended.value, place));
      return read(await this.#write({ name, kind: 'step', state: 'succeeded', value }), place);
    }
    const thrown = describeThrown(ended.reason, this.#task.retryRules, this.#task.type);
    if (!thrown.isFinal) throw this.#halt(ended.reason);
    context.log(thrown.details);
    const value = Buffer.from(joinError(thrown.message.slice(0, ERROR_MAX), thrown.errorClass));
    // The value keeps its suffix for workers of 0.3.0. This pass must read only what a replay will get.
    const errorClass = this.#scope.attempt.assignment.storesErrorClass ? thrown.errorClass : '';
    return read(await this.#write({ name, kind: 'step', state: 'failed', value, errorClass }), place);
  }

  async #wait(given: string, kind: 'timer' | 'event', duration: () => number | undefined): Promise<unknown> {
    const name = this.#fullName(given);
    let entry = this.#take(name, kind);
    if (!entry) {
      entry = await this.#write(this.#newWait(name, kind, this.#orFail(duration)));
    }
    if (entry.state !== 'pending') return read(entry, this.#place('events', given));
    throw this.#suspend(name);
  }

  #newWait(name: string, kind: JournalEntry['kind'], ms?: number): JournalEntry {
    if (Number.isNaN(ms)) throw this.#fail(`the wait \`${name}\` has the duration NaN; pass a valid one`);
    if (ms && ms > WAIT_MAX)
      throw this.#fail(`the wait \`${name}\` is longer than 10 years; use a shorter one`);
    return {
      name,
      kind,
      state: 'pending',
      value: NOTHING,
      ...(ms !== undefined && { afterMs: Math.max(0, ms) }),
    };
  }

  /** Halts until no entry is pending at or below this name. */
  #suspend(name: string): unknown {
    this.#checkAllRead(`reached the wait \`${name}\``);
    // Middleware already knows that `Again` is not a failure.
    const suspended = Object.assign(new Again(0), { message: `the run is waiting for \`${name}\`` });
    return this.#halt(suspended, { output: NOTHING, isFinal: false, awaits: [name] });
  }

  async #start(given: string, [type, input, options]: ChildArguments): Promise<ChildHandle> {
    const name = this.#fullName(given);
    let entry = this.#take(name, 'child');
    if (!entry) this.#checkAllRead(`reached the new child \`${name}\``);
    const task = this.#childTask(name, type, options);
    if (!entry || entry.state === 'reset') {
      await this.#commit({ entries: [await this.#newChild(name, task, input)], tasks: [this.#spec(task)] });
      entry = { name, kind: 'child', state: 'pending', value: NOTHING };
    }
    const handle = { name };
    this.#children.set(handle, { entry, type: task.type });
    return handle;
  }

  #join(handle: ChildHandle): unknown {
    const child = this.#children.get(handle);
    if (child) return this.#resultOf(child.entry, child.type);
    throw this.#fail(
      `the handle ${inspect(handle, { depth: 0 })} is invalid; pass the result of \`await flow.start(…)\` to join, ` +
        'and join the children of a loop before their iteration ends',
    );
  }

  async #undo(given: string, [type, input, options]: ChildArguments): Promise<void> {
    const name = this.#fullName(given);
    if (this.#take(name, 'undo')) return;
    this.#checkAllRead(`reached the new undo \`${name}\``);
    const task = this.#childTask(name, type, options);
    const entry = await this.#newChild(name, task, input);
    await this.#commit({
      entries: [{ ...entry, kind: 'undo', state: 'succeeded' }],
      tasks: [this.#spec(task)],
    });
  }

  async #map(
    given: string,
    type: ChildType,
    list: readonly unknown[],
    options?: ChildOptions,
  ): Promise<unknown[]> {
    const name = this.#fullName(given);
    const recorded = this.#take(name, 'map');
    if (!recorded) this.#checkAllRead(`reached the new map \`${name}\``);
    if (!Array.isArray(list)) throw this.#fail(`the inputs of \`${name}\` are not an array; use Array.from`);
    if (list.length > MAP_ITEMS_MAX) {
      const advice = 'give each child several items, or use a loop';
      throw this.#fail(
        `the map \`${name}\` has ${list.length} items, but the limit is ${MAP_ITEMS_MAX}; ${advice}`,
      );
    }
    this.#checkLength(`${name}/${Math.max(0, list.length - 1)}`);
    const task = this.#childTask(name, type, options);
    const hash = createHash('sha256');
    const items = await this.#paced([...list], (input, at) => {
      const payload = this.#orFail(() => task.payload(`${name}/${at}`, input));
      hash.update(`${task.type.length}:${task.type}${payload.length}:`).update(payload);
      return { name: `${name}/${at}`, input, payload, entry: this.#take(`${name}/${at}`, 'child') };
    });
    const value = Buffer.from(`${items.length}:${hash.digest('hex').slice(0, 32)}`);
    if (recorded && !value.equals(recorded.value))
      throw this.#diverge(`reached the map \`${name}\` with other inputs or another task type than before`);
    const missing = items.filter(({ entry }) => !entry);
    if (missing.length > 0) this.#checkAllRead(`reached a new child of the map \`${name}\``);
    const entries = await this.#paced(missing, (it) => this.#newChild(it.name, task, it.input, it.payload));
    if (!recorded) entries.unshift({ name, kind: 'map', state: 'succeeded', value });
    const spec = entries.length > 0 ? this.#spec(task) : NOTHING;
    for (const batch of batchesOf(entries, spec.length)) {
      await this.#commit({ entries: batch, tasks: missing.length > 0 ? [spec] : [] });
    }
    if (missing.length > 0 || items.some(({ entry }) => entry!.state === 'pending'))
      throw this.#suspend(name);
    return this.#paced(items, ({ entry }) => this.#resultOf(entry!, task.type));
  }

  async #first(given: string, race: Race<Record<string, ChildType>, string>): Promise<unknown> {
    const name = this.#fullName(given);
    const recorded = this.#take(name, 'first');
    if (!recorded) this.#checkAllRead(`reached the new race \`${name}\``);
    const { children, events } = this.#candidates(name, race);
    let entries: JournalEntry[];
    if (recorded) {
      const take = (key: string, kind: 'child' | 'event') => {
        const entry = this.#take(`${name}/${key}`, kind);
        if (!entry) throw this.#diverge(`reached the race \`${name}\` with the new candidate \`${key}\``);
        return entry;
      };
      entries = [
        recorded,
        ...events.map((key) => take(key, 'event')),
        ...children.map(({ key }) => take(key, 'child')),
      ];
    } else {
      const timeout = this.#orFail(() => optional(millis, race.timeout));
      entries = [
        this.#newWait(name, 'first', timeout),
        ...events.map((key) => this.#newWait(`${name}/${key}`, 'event')),
      ];
      for (const [at, { key, task, input }] of children.entries()) {
        entries.push({ ...(await this.#newChild(`${name}/${key}`, task, input)), task: at });
      }
      const waits = await this.#commit({ entries, tasks: children.map(({ task }) => this.#spec(task)) });
      entries.splice(0, waits.length, ...waits);
    }
    const [decision, ...candidates] = entries as [JournalEntry, ...JournalEntry[]];
    for (const [at, { task }] of children.entries()) {
      const entry = candidates[events.length + at]!;
      this.#children.set({ name: entry.name }, { entry, type: task.type });
    }
    if (decision.state === 'pending') throw this.#suspend(name);
    if (decision.state === 'timed_out') throw new TimedOut(`timed out waiting for the race \`${name}\``);
    const key = Buffer.from(decision.value).toString();
    const winner = candidates.find((it) => it.name === `${name}/${key}`);
    if (!winner) throw this.#diverge(`reached the race \`${name}\` without its recorded winner \`${key}\``);
    if (winner.state === 'pending') throw this.#suspend(name);
    const child = children.find((it) => it.key === key);
    return {
      key,
      value: child ? this.#resultOf(winner, child.task.type) : read(winner, this.#place('events', key)),
    };
  }

  /** Checks the argument of `first`. */
  #candidates(name: string, race: Race<Record<string, ChildType>, string>) {
    const known = { tasks: '{ key: { type, input } }', events: '["approval"]', timeout: true } as const;
    this.#orFail(() => checkOptions('first', race, known));
    const events = [...(race?.events ?? [])];
    const children = Object.entries<Candidate>(race?.tasks ?? {}).map(([key, candidate]) => {
      if (!candidate?.type || 'policies' in candidate)
        throw this.#fail(`the candidate \`${key}\` of \`${name}\` is invalid; pass { type, input }`);
      const { type, input, ...options } = candidate;
      return { key, input, task: this.#childTask(`${name}/${key}`, type, options) };
    });
    const keys = [...events, ...children.map(({ key }) => key)];
    for (const key of keys) this.#checkLength(`${name}/${this.#checkName(key)}`);
    if (keys.length === 0 || keys.length > CANDIDATES_MAX)
      throw this.#fail(
        `the race \`${name}\` has ${keys.length} candidates; pass 1 to ${CANDIDATES_MAX} tasks and events`,
      );
    const repeated = keys.find((key, at) => keys.indexOf(key) !== at);
    if (repeated)
      throw this.#fail(`the race \`${name}\` has the key \`${repeated}\` twice; use distinct keys`);
    return { children, events };
  }

  #childTask(name: string, type: ChildType, options: ChildOptions | undefined): ChildTask {
    return this.#orFail(() => new ChildTask(name, type, options));
  }

  #spec(task: ChildTask): Buffer {
    return this.#orFail(() => task.spec());
  }

  /** The entry that creates a child. */
  async #newChild(name: string, task: ChildTask, input: unknown, payload?: Buffer): Promise<JournalEntry> {
    const value = payload ?? this.#orFail(() => task.payload(name, input));
    await task.check(name, input, value).catch((error: unknown) => Promise.reject(this.#refuse(error)));
    return { name, kind: 'child', state: 'pending', value };
  }

  /** Returns or throws what `Submitted.result` would for a child of this type, or suspends. */
  #resultOf({ name, state, value, errorClass }: JournalEntry, type: string): unknown {
    if (state === 'succeeded') return resultOf(value, type);
    if (state === 'failed' || state === 'cancelled') {
      const [id = '', ...lines] = Buffer.from(value).toString().split('\n');
      throw new ChildFailed(id, 1, state, lines.join('\n'), errorClass);
    }
    if (state !== 'oversized') throw this.#suspend(name);
    throw this.#fail(
      `JOURNAL_FULL: the child \`${name}\` succeeded, but the journal has no room for its result; ` +
        'store large results elsewhere and return references to them, or use a loop',
    );
  }

  /** Converts the items one at a time, without blocking the event loop for long. */
  async #paced<Item, Result>(
    items: Item[],
    convert: (item: Item, at: number) => Result,
  ): Promise<Awaited<Result>[]> {
    const results: Awaited<Result>[] = [];
    for (let due = now() + SLICE; results.length < items.length;) {
      results.push(await convert(items[results.length]!, results.length));
      if (now() < due) continue;
      await nextTurn();
      this.#checkOpen();
      due = now() + SLICE;
    }
    return results;
  }

  async #changed(given: string): Promise<boolean> {
    // No other call can have this name, so adding or removing a guard renumbers none.
    const name = this.#fullName(given, '#changed');
    if (this.#take(name, 'change')) return true;
    // With unread entries, the run has passed this point with the old code.
    if (this.#unread.size > 0) return false;
    await this.#write({ name, kind: 'change', state: 'succeeded', value: NOTHING });
    return true;
  }

  async #loop(given: string, initial: unknown, body: (state: unknown) => unknown): Promise<unknown> {
    const name = this.#fullName(given);
    const place = this.#place('loops', given);
    const recorded = this.#take(name, 'loop');
    if (recorded) return read(recorded, place);
    this.#checkBody(name, body);
    const start = [...this.#unread.keys()].find(
      (it) => it.startsWith(`${name}/`) && /^\d+$/.test(it.slice(name.length + 1)),
    );
    let state = start ? this.#take(start, 'loop')!.value : this.#orFail(() => encode(initial, place));
    const outer = this.#level;
    // A call that is made right beside this one must overlap it, instead of becoming part of its body.
    await Promise.resolve();
    for (let number = start ? Number(start.slice(name.length + 1)) : 1; ; number++) {
      this.#checkOpen();
      const level = (this.#level = new Level(`${name}/${number}/`));
      this.#isBusy = false;
      let next: unknown;
      try {
        next = await body(valueOf(state, place));
      } finally {
        this.#begin(level);
        this.#level = outer;
      }
      for (const [handle, { entry }] of this.#children) {
        if (!entry.name.startsWith(level.prefix)) continue;
        if (entry.state === 'pending') throw this.#suspend(name);
        this.#children.delete(handle);
      }
      const [entry, value] = next instanceof Done ? [name, next.result] : [`${name}/${number + 1}`, next];
      state = this.#orFail(() => encode(value, place));
      await this.#write({ name: entry, kind: 'loop', state: 'succeeded', value: state }, name);
      if (next instanceof Done) return valueOf(state, place);
    }
  }

  /** The entry name of the next call with this name. */
  #fullName(name: string, suffix = ''): string {
    const { prefix, uses } = this.#level;
    const used = this.#checkName(name) + suffix;
    const count = (uses.get(used) ?? 0) + 1;
    uses.set(used, count);
    return this.#checkLength(count > 1 ? `${prefix}${used}#${count}` : prefix + used);
  }

  #checkName(name: string): string {
    const isValid = typeof name === 'string' && /^[^/#\p{Cc}\p{Cs}]+$/u.test(name);
    if (isValid && Buffer.byteLength(name) <= NAME_BYTES_MAX) return name;
    throw this.#fail(
      `the name ${inspect(name, { maxStringLength: NAME_BYTES_MAX })} is invalid; use 1 to ` +
        `${NAME_BYTES_MAX} bytes without \`/\`, \`#\` or control characters`,
    );
  }

  #checkLength(full: string): string {
    if (Buffer.byteLength(full) <= FULL_NAME_BYTES_MAX) return full;
    throw this.#fail(
      `the name \`${full}\` and its loops exceed ${FULL_NAME_BYTES_MAX} bytes; use shorter names`,
    );
  }

  #place(root: string, name: string): Place {
    return { type: this.#task.type, name: pathText(root, [name]) };
  }

  /** Reads the recorded entry with this name, which must be of this kind. */
  #take(name: string, kind: JournalEntry['kind']): JournalEntry | undefined {
    const entry = this.#unread.get(name) ?? this.#changes.get(name);
    this.#unread.delete(name);
    if (!entry || entry.kind === kind) return entry;
    throw this.#diverge(`reached the ${kind} \`${name}\`, which is recorded with the kind ${entry.kind}`);
  }

  /** Commits an entry, after forgetting those inside the loop `forget`. Returns the entry as it is recorded. */
  async #write(entry: JournalEntry, forget?: string): Promise<JournalEntry> {
    this.#checkOpen();
    this.#checkAllRead(`reached the new ${entry.kind} \`${entry.name}\``);
    return (await this.#commit({ forget, entries: [entry] }))[0] ?? entry;
  }

  /** Returns the current state of each wait that the write has added. */
  async #commit(changes: Changes): Promise<JournalEntry[]> {
    this.#checkOpen();
    this.#checkSize(changes);
    const { error, notRetryable, waits } = await this.#writes
      .send({ token: this.#scope.attempt.token, sequence: ++this.#sequence, ...changes })
      // The test kit ends an attempt by rejecting its write.
      .catch((error: unknown) => Promise.reject(this.#halt(error)));
    if (error) throw this.#fail(error, notRetryable);
    return waits;
  }

  /** The leader cannot refuse a write that exceeds a frame: it would break the session each time it is sent. */
  #checkSize({ entries, tasks = [] }: Changes): void {
    const { name, kind } = entries[0]!;
    const check = (parts: Uint8Array[], what: string, advice: string) => {
      const bytes = parts.reduce((sum, { length }) => sum + length, 0);
      if (bytes <= VALUE_BYTES_MAX) return;
      throw this.#fail(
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

  #checkOpen(): void {
    const { failure, attempt } = this.#scope;
    if (this.#isClosed || attempt.signal.aborted) throw this.#halt(failure ?? attempt.signal.reason);
  }

  #checkBody(name: string, body: unknown): void {
    if (typeof body === 'function') return;
    throw this.#fail(`the body of \`${name}\` is not a function; pass () => work() instead of work()`);
  }

  /** A function may do something new only after it has read its whole journal. */
  #checkAllRead(action: string): void {
    if (this.#unread.size === 0) return;
    const { name, kind } = [...this.#unread.values()].reduce((a, b) => (a.name < b.name ? a : b));
    throw this.#diverge(`${action} without reaching the recorded ${kind} \`${name}\``);
  }

  /** Halts if the function has passed a value that `convert` refuses. */
  #orFail<Result>(convert: () => Result): Result {
    try {
      return convert();
    } catch (error) {
      throw this.#refuse(error);
    }
  }

  #refuse(error: unknown): unknown {
    const { message, errorClass, stack } = describeThrown(error);
    return this.#halt(error, { output: NOTHING, error: message, errorClass, stack, isFinal: true });
  }

  #fail(message: string, isFinal = true): unknown {
    const error = isFinal ? new Fail(message) : new Error(message);
    return this.#halt(error, { output: NOTHING, error: message, isFinal });
  }

  #diverge(how: string): unknown {
    const error =
      `DIVERGED: the code ${how}; deploy the earlier code again, or guard the change with \`changed\`; ` +
      'if the code is unchanged, move whatever varies between attempts into a step';
    return this.#halt(new Diverged(error), { output: NOTHING, error, isFinal: false, diverged: true });
  }

  /** Returns `error`, which middleware receives. Without `ending`, it counts as thrown by a plain handler. */
  #halt(error: unknown, ending?: Ending): unknown {
    if (this.#isClosed) return error;
    this.ending = ending;
    this.#reject?.(error);
    this.close();
    return error;
  }
}

/** Returns or throws what a settled entry holds. */
function read({ name, state, value, errorClass: stored }: JournalEntry, place: Place): unknown {
  if (state === 'timed_out') throw new TimedOut(`timed out waiting for the event \`${name}\``);
  if (state !== 'failed') return valueOf(value, place);
  const { error, errorClass = 'Fail' } = splitStepError(Buffer.from(value).toString(), stored);
  throw Object.assign(new Fail(error), { name: errorClass });
}

/** Splits the entries of a `map` into writes, each of which also carries a task of `taskBytes`. */
function* batchesOf(entries: JournalEntry[], taskBytes: number): Generator<JournalEntry[]> {
  let [start, bytes] = [0, taskBytes];
  for (const [at, { kind, value }] of entries.entries()) {
    if (kind === 'child') bytes += value.length;
    if (at + 1 - start < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES && at + 1 < entries.length) continue;
    yield entries.slice(start, at + 1);
    [start, bytes] = [at + 1, taskBytes];
  }
}

function timeoutOf(options: { timeout?: Duration | undefined } | undefined): number | undefined {
  checkOptions('event', options, { timeout: true });
  return optional(millis, options?.timeout);
}
