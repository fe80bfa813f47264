// Replays a step, and the timers between its tries.
import type { StepContext } from '../../durable/index.js';
import { stepErrorText } from '../../error-class.js';
import { Stopped } from '../../task.js';
import { encode } from '../../values.js';
import { describeThrown } from '../thrown.js';
import { ERROR_MAX } from '../timings.js';
import type { Engine } from './engine.js';
import { NOTHING, placeOf, read, STARTED, type Entry } from './entries.js';
import { ofStepInput } from './fingerprint.js';
import { optionsOf, type Options } from './options.js';
import type { Named } from './reader.js';
import { StepTimeout, withTimeout } from './step-timeout.js';
import { newWait } from './waits.js';

const RETRY_DELAY = 1_000;
/** The delay between two tries stops doubling here. */
const RETRY_DELAY_MAX = 300_000;

type Body = (step: StepContext) => unknown;

export async function step(engine: Engine, given: string, body: Body, extra: unknown): Promise<unknown> {
  const { task, scope, calls, halts, reader, writer, warn } = engine;
  const call = reader.name(given, 'step');
  const name = call.full;
  const place = placeOf(task, 'steps', given);
  const options = optionsOf(call, extra, warn);
  const fingerprint = options.anyInput ? 0 : ofStepInput(options.input);
  let failures = readTimers(engine, name);
  const started = reader.takeStarted(name);
  const recorded = reader.take(name, 'step');
  if (fingerprint) reader.checkFixedInput(call);
  if (!fingerprint && !options.anyInput) {
    reader.checkUncompared(call, body, Boolean(recorded ?? started ?? reader.keptKeyRun(name, 0)));
  }
  if (recorded) {
    reader.compare(call, fingerprint, recorded);
    return read(recorded);
  }
  if (started) reader.compare(call, fingerprint, started);
  // The receiver may answer for the input that it first got with this key.
  const identity = fingerprint ? { fingerprint: started?.fingerprint || fingerprint } : undefined;
  reader.checkAllRead(`reached the new step \`${name}\``);
  halts.checkBody(name, body);
  reader.checkChanges(call, body);
  for (;;) {
    writer.checkMayStart(name);
    reader.abandonStarted(call);
    calls.runningStep = name;
    if (mayReadKey(body)) {
      await writer.write({
        name: STARTED,
        kind: 'change',
        state: 'succeeded',
        value: Buffer.from(name),
        ...identity,
      });
      halts.checkOpen();
    }
    let ended: { value: unknown } | { error: unknown };
    try {
      ended = { value: await runBody(engine, call, body, options.timeout, identity?.fingerprint ?? 0) };
    } catch (error) {
      ended = { error };
    }
    calls.runningStep = undefined;
    // A body that was aborted may have returned a partial result.
    halts.checkOpen();
    if (fingerprint && typeof options.input === 'object' && ofStepInput(options.input) !== fingerprint) {
      warn(
        `changed input ${call.own}`,
        `the step \`${name}\` has changed its input, but a replay restores only its result; return the new value`,
      );
    }
    let entry: Entry | undefined;
    if ('value' in ended) {
      const { value } = ended;
      entry = { name, kind: 'step', state: 'succeeded', value: halts.orFail(() => encode(value, place)) };
    } else {
      entry = await afterFailure(engine, name, ended.error, ++failures, options);
      halts.checkOpen();
    }
    entry &&= await writer.write(identity ? { ...entry, ...identity } : entry);
    // The try is recorded, but the next call must wait. The worker reports the attempt once the body has ended.
    if (scope.isBusy) throw halts.interrupt(`the step \`${name}\` is still running`, { againAfter: 0 });
    if (entry) return read(entry);
  }
}

/** False for a body without parameters, or one that takes only `{ signal }`. `length` omits a rest parameter. */
function mayReadKey(body: Body): boolean {
  const source = Function.prototype.toString.call(body);
  if (/\barguments\b|\[native code]/.test(source)) return true;
  return !(body.length === 0 ? /^[^(]*\(\s*\)/ : /^[\w\s]*\(\s*\{\s*signal\s*\}\s*\)/).test(source);
}

/** Returns the number of tries that have failed, or suspends until the next one is due. */
function readTimers({ calls, reader }: Engine, name: string): number {
  for (let failures = 0; ; failures++) {
    const timer = reader.isReplaying && reader.take(`${name}/retry-${failures + 1}`, 'timer');
    if (!timer) return failures;
    if (timer.state === 'pending') throw calls.suspend(timer.name);
  }
}

async function runBody(
  engine: Engine,
  call: Named,
  body: Body,
  timeout: number | undefined,
  fingerprint: number,
): Promise<unknown> {
  const { scope } = engine;
  const { assignment } = scope.attempt;
  const { taskId, run, journal, scheduledForUs } = assignment;
  const keyRun = engine.reader.keptKeyRun(call.full, fingerprint) ?? (journal?.keyRun || run);
  const idempotencyKey = `${taskId}:${keyRun}:${call.full}@${scheduledForUs}`;
  let abort = timeout === undefined ? undefined : scope.attempt.newStepAbort();
  const context = {
    idempotencyKey,
    get signal() {
      return (abort ??= scope.attempt.newStepAbort()).signal;
    },
  };
  const start = () => scope.hold((async () => body(context))());
  if (scope.hasChildren) scope.children.beginStep();
  try {
    return await (timeout === undefined ? start() : withTimeout(engine, call, timeout, abort!, start));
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
  const thrown = describeThrown(error, isTimeout ? {} : task.retryRules, task.type);
  const { message, details, errorClass, isFinal, againAfter, retryAfter } = thrown;
  if (!isFinal && (retries === undefined || againAfter !== undefined))
    throw halts.halt(error, isTimeout ? { output: NOTHING, error: message, errorClass, isFinal } : undefined);
  scope.print(isFinal ? `${details}\n` : `try ${failures} of the step \`${name}\` failed: ${details}\n`);
  // The next try or a compensation must not run beside a subprocess of this try.
  if (!isTimeout && scope.hasChildren) await scope.stopStep({ step: scope.children.step });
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
