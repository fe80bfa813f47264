// Replays a durable function against its journal, by the rules in docs/internals/durable-functions.md.
//
// After a halt, the promises of the function's calls never settle. The function therefore runs no `catch` or
// `finally` block, and the garbage collector frees it.
import { inspect } from 'node:util';
import { Done, type DurableRun, type Flow, type StepContext } from '../durable.js';
import { joinError, splitError } from '../error-class.js';
import { Again, Fail, TimedOut } from '../errors.js';
import { checkOptions } from '../options.js';
import { pathText } from '../paths.js';
import type { Context, Runnable } from '../task.js';
import { millis, optional, type Duration } from '../times.js';
import { encode, type Place } from '../values.js';
import { valueOf } from '../views.js';
import type { JournalEntry } from '../wire/schema.js';
import type { Ending } from './invoke.js';
import type { Scope } from './scope.js';
import { describeThrown } from './thrown.js';
import { ERROR_MAX } from './timings.js';
import type { Writes } from './writes.js';

const NAME_BYTES_MAX = 100;
const FULL_NAME_BYTES_MAX = 512;
const VALUE_BYTES_MAX = 4 << 20;
const WAIT_MAX = 3_650 * 86_400_000;
const NOTHING = Buffer.alloc(0);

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
          'await each one, and do parallel work such as Promise.all inside one step',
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
    const thrown = describeThrown(ended.reason, this.#task.retryRules);
    if (!thrown.isFinal || thrown.againAfter !== undefined) throw this.#halt(ended.reason);
    context.log(thrown.details);
    const value = Buffer.from(joinError(thrown.message.slice(0, ERROR_MAX), thrown.errorClass));
    return read(await this.#write({ name, kind: 'step', state: 'failed', value }), place);
  }

  async #wait(given: string, kind: 'timer' | 'event', duration: () => number | undefined): Promise<unknown> {
    const name = this.#fullName(given);
    let entry = this.#take(name, kind);
    if (!entry) {
      const ms = this.#orFail(duration);
      if (Number.isNaN(ms)) throw this.#fail(`the wait \`${name}\` has the duration NaN; pass a valid one`);
      if (ms && ms > WAIT_MAX)
        throw this.#fail(`the wait \`${name}\` is longer than 10 years; use a shorter one`);
      const after = ms === undefined ? {} : { afterMs: Math.max(0, ms) };
      entry = await this.#write({ name, kind, state: 'pending', value: NOTHING, ...after });
    }
    if (entry.state !== 'pending') return read(entry, this.#place('events', given));
    this.#checkAllRead(`reached the wait \`${name}\``);
    // Middleware already knows that `Again` is not a failure.
    const suspended = Object.assign(new Again(0), { message: `the run is waiting for \`${name}\`` });
    throw this.#halt(suspended, { output: NOTHING, isFinal: false, awaits: [name] });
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
      const [entry, value] = next instanceof Done ? [name, next.result] : [`${name}/${number + 1}`, next];
      state = this.#orFail(() => encode(value, place));
      await this.#write({ name: entry, kind: 'loop', state: 'succeeded', value: state }, name);
      if (next instanceof Done) return valueOf(state, place);
    }
  }

  /** The entry name of the next call with this name. */
  #fullName(name: string, suffix = ''): string {
    const isValid = typeof name === 'string' && /^[^/#\p{Cc}\p{Cs}]+$/u.test(name);
    if (!isValid || Buffer.byteLength(name) > NAME_BYTES_MAX) {
      throw this.#fail(
        `the name ${inspect(name, { maxStringLength: NAME_BYTES_MAX })} is invalid; use 1 to ` +
          `${NAME_BYTES_MAX} bytes without \`/\`, \`#\` or control characters`,
      );
    }
    const { prefix, uses } = this.#level;
    const used = name + suffix;
    const count = (uses.get(used) ?? 0) + 1;
    uses.set(used, count);
    const full = count > 1 ? `${prefix}${used}#${count}` : prefix + used;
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
    const { name, kind, state, value } = entry;
    this.#checkOpen();
    this.#checkAllRead(`reached the new ${kind} \`${name}\``);
    if (value.length > VALUE_BYTES_MAX) {
      throw this.#fail(
        `RESULT_TOO_LARGE: the result of \`${name}\` has ${value.length} bytes, but the limit is ` +
          `${VALUE_BYTES_MAX}; store it elsewhere and return a reference to it`,
      );
    }
    const write = { token: this.#scope.attempt.token, sequence: ++this.#sequence, forget, entries: [entry] };
    const { error, notRetryable, waits } = await this.#writes.send(write);
    if (error) throw this.#fail(error, notRetryable);
    return state === 'pending' ? (waits[0] ?? entry) : entry;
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
      const { message, errorClass, stack } = describeThrown(error);
      throw this.#halt(error, { output: NOTHING, error: message, errorClass, stack, isFinal: true });
    }
  }

  #fail(message: string, isFinal = true): unknown {
    const error = isFinal ? new Fail(message) : new Error(message);
    return this.#halt(error, { output: NOTHING, error: message, isFinal });
  }

  #diverge(how: string): unknown {
    const error =
      `DIVERGED: the code ${how}; deploy the earlier code again, or guard the change with \`changed\`; ` +
      'if the code is unchanged, move whatever varies between attempts into a step';
    return this.#halt(new Error(error), { output: NOTHING, error, isFinal: false, diverged: true });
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
function read({ name, state, value }: JournalEntry, place: Place): unknown {
  if (state === 'timed_out') throw new TimedOut(`timed out waiting for the event \`${name}\``);
  if (state !== 'failed') return valueOf(value, place);
  const { error, errorClass = 'Fail' } = splitError(Buffer.from(value).toString());
  throw Object.assign(new Fail(error), { name: errorClass });
}

function timeoutOf(options: { timeout?: Duration | undefined } | undefined): number | undefined {
  checkOptions('event', options, { timeout: true });
  return optional(millis, options?.timeout);
}
