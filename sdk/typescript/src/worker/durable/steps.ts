// Replays a step, and the timers between its tries.
import { stepErrorText } from '../../error-class.js';
import { Stopped } from '../../task.js';
import { encode } from '../../values.js';
import { describeThrown } from '../thrown.js';
import { ERROR_MAX } from '../timings.js';
import { accept, type Accepted } from './bodies.js';
import type { Engine } from './engine.js';
import { NOTHING, placeOf, read, STARTED, type Entry } from './entries.js';
import { earlierOfStep, matches } from './fingerprint.js';
import type { Options } from './options.js';
import { StepTimeout, withTimeout } from './step-timeout.js';
import { newWait } from './waits.js';

const RETRY_DELAY = 1_000;
/** The delay between two tries stops doubling here. */
const RETRY_DELAY_MAX = 300_000;

/** `others` are the arguments from the body on. */
export async function step(engine: Engine, given: string, others: unknown[]): Promise<unknown> {
  const { task, scope, calls, halts, reader, writer } = engine;
  const name = reader.name(given);
  const call = accept(engine, { kind: 'step', name, given: others });
  const { fingerprint, options } = call;
  const earlier = () => earlierOfStep(call.input);
  // The receiver may answer for the input that it first got with this step's key.
  reader.compare(reader.takeStarted(name), fingerprint, earlier);
  let failures = readTimers(engine, name);
  const recorded = reader.take(name, 'step');
  reader.compare(recorded, fingerprint, earlier);
  if (recorded) return read(recorded);
  reader.checkIsNext('step', name);
  if (halts.refusals) throw halts.interrupt(`the check ends at \`${name}\``, { againAfter: 0 });
  const kept = reader.keptKey(name);
  const keyRun =
    kept && matches(fingerprint, kept.fingerprint, earlier) ? Buffer.from(kept.value) : undefined;
  const place = placeOf(task, 'steps', given);
  for (;;) {
    writer.checkMayStart(name);
    calls.runningStep = name;
    if (hasContext(call) || writer.heldCount > 0) {
      const value = Buffer.from(name);
      await writer.write({ name: STARTED, kind: 'change', state: 'succeeded', value, fingerprint });
      halts.checkOpen();
    }
    let ended: { value: unknown } | { error: unknown };
    try {
      ended = { value: await runBody(engine, name, call, keyRun?.toString()) };
    } catch (error) {
      ended = { error };
    }
    calls.runningStep = undefined;
    // A body that was aborted may have returned a partial result.
    halts.checkOpen();
    call.checkUnchanged();
    let entry: Entry | undefined;
    if ('value' in ended) {
      const { value } = ended;
      const encoded = halts.orFail(() => encode(value, place));
      entry = { name, kind: 'step', state: 'succeeded', value: encoded, fingerprint };
    } else {
      entry = await afterFailure(engine, name, ended.error, ++failures, options);
      entry &&= { ...entry, fingerprint };
      halts.checkOpen();
    }
    entry &&= await writer.write(entry);
    // The try is recorded, but the next call must wait. The worker reports the attempt once the body has ended.
    if (scope.isBusy) throw halts.interrupt(`the step \`${name}\` is still running`, { againAfter: 0 });
    if (entry) return read(entry);
  }
}

/**
 * Whether the body may read its idempotency key. `length` omits a rest parameter, so a body that gets an input
 * without having a parameter counts too. That is usually a wrapper around another function.
 */
function hasContext({ body, isBare, input }: Accepted): boolean {
  return body.length > (isBare ? 0 : 1) || (body.length === 0 && input !== undefined);
}

/** Returns the number of tries that have failed, or suspends until the next one is due. */
function readTimers({ calls, reader }: Engine, name: string): number {
  for (let failures = 0; ; failures++) {
    const timer = reader.isReplaying && reader.take(`${name}/retry-${failures + 1}`, 'timer');
    if (!timer) return failures;
    if (timer.state === 'pending') throw calls.suspend(timer.name);
  }
}

/** Its getters are own properties, so that a spread copies them. V8 is slow to create them in an object literal. */
class StepContext {
  static readonly #KEY = {
    enumerable: true,
    get(this: StepContext) {
      return this.#key();
    },
  };
  static readonly #SIGNAL = {
    enumerable: true,
    get(this: StepContext) {
      return this.#signal();
    },
  };
  readonly #key: () => string;
  readonly #signal: () => AbortSignal;

  constructor(key: () => string, signal: () => AbortSignal) {
    this.#key = key;
    this.#signal = signal;
    Object.defineProperty(this, 'idempotencyKey', StepContext.#KEY);
    Object.defineProperty(this, 'signal', StepContext.#SIGNAL);
  }
}

async function runBody(engine: Engine, name: string, call: Accepted, keyRun?: string): Promise<unknown> {
  const { scope, halts } = engine;
  const { body, isBare, input } = call;
  const { timeout } = call.options;
  const { taskId, run, journal, scheduledForUs } = scope.attempt.assignment;
  let abort = timeout === undefined ? undefined : scope.attempt.newStepAbort();
  const key = () => {
    if (hasContext(call)) return `${taskId}:${keyRun ?? (journal?.keyRun || run)}:${name}@${scheduledForUs}`;
    // The start is not committed. A divergence would repeat whatever the body has done so far.
    throw halts.fail(
      `the step \`${name}\` reads its idempotency key through a default or rest parameter, which the worker ` +
        'cannot see before the step starts; name both parameters, as in step((input, context) => …)',
    );
  };
  const context = new StepContext(key, () => (abort ??= scope.attempt.newStepAbort()).signal);
  const start = () => scope.hold(Promise.resolve(isBare ? body(context) : body(input, context)));
  if (scope.hasChildren) scope.children.beginStep();
  try {
    return await (timeout === undefined ? start() : withTimeout(engine, name, timeout, abort!, start));
  } catch (error) {
    // This stops the calls that have got the signal, such as the rest of a `Promise.all`.
    abort?.abort(new Stopped('unhandled error'));
    throw error;
  }
}

/** Returns the entry of a failure that is permanent, or nothing if the next try is due. Otherwise it halts. */
async function afterFailure(
  { task, scope, calls, halts, reader, writer }: Engine,
  name: string,
  error: unknown,
  failures: number,
  { retries, retryDelay = RETRY_DELAY }: Options,
): Promise<Entry | undefined> {
  // The task's retry rules cannot make a timeout permanent.
  const isTimeout = error instanceof StepTimeout;
  const thrown = describeThrown(error, isTimeout ? {} : task.retryRules);
  const { message, details, errorClass, isFinal, againAfter, retryAfter } = thrown;
  if (!isFinal && (retries === undefined || againAfter !== undefined))
    throw halts.halt(error, isTimeout ? { output: NOTHING, error: message, errorClass, isFinal } : undefined);
  scope.print(isFinal ? `${details}\n` : `try ${failures} of the step \`${name}\` failed: ${details}\n`);
  // The next try or a compensation must not run beside the work of this try.
  if (!isTimeout) await scope.stopTry();
  if (isFinal || failures > retries!) {
    const value = Buffer.from(stepErrorText(message.slice(0, ERROR_MAX), errorClass));
    return { name, kind: 'step', state: 'failed', value, errorClass };
  }
  const doubled = retryDelay && retryDelay * 2 ** (failures - 1);
  const delay = retryAfter ?? Math.min(doubled, Math.max(RETRY_DELAY_MAX, retryDelay));
  const timer = reader.checkLength(`${name}/retry-${failures}`);
  const { state } = await writer.write(newWait(halts, timer, 'timer', delay));
  if (state === 'pending') throw calls.suspend(timer);
  return undefined;
}
