// Replays a durable function against its journal, by the rules in docs/internals/durable-functions.md.
// This file runs the function and gives it its `flow`. The other files in this folder implement the calls.
import { randomUUID } from 'node:crypto';
import type { Blobs } from '../../blobs/blobs.js';
import { Done, type DurableFlow, type DurableRun } from '../../durable/index.js';
import type { Context, Runnable } from '../../task.js';
import { millis } from '../../times.js';
import type { Ending } from '../invoke.js';
import { Calls } from './calls.js';
import { changed, release } from './changes.js';
import type { Engine } from './engine.js';
import { Halts } from './halts.js';
import { loop } from './loops.js';
import { map } from './maps.js';
import { first } from './races.js';
import { Reader } from './reader.js';
import { step } from './steps.js';
import { Tasks } from './tasks.js';
import { timeoutOf, wait } from './waits.js';
import { logWarnings } from './warnings.js';
import { Writer } from './writer.js';
import type { Scope } from '../scope.js';
import { describeThrown } from '../thrown.js';
import type { Writes } from './writes.js';

export class Replay {
  readonly #engine: Engine;
  readonly #writes: Writes;
  #outcome: Promise<unknown> | undefined;
  #reject: ((error: unknown) => void) | undefined;

  constructor(task: Runnable, scope: Scope, writes: Writes, blobs: Blobs, warn = logWarnings(scope)) {
    const { assignment, signal, token } = scope.attempt;
    const halts = new Halts(scope, (error) => {
      this.#reject?.(error);
      this.close();
    });
    const reader = new Reader(assignment.journal?.entries ?? [], halts, warn, task.durable);
    const writer = new Writer(scope.attempt, writes, reader, halts, blobs);
    this.#engine = { task, scope, calls: new Calls(reader, halts, warn), halts, reader, writer, warn };
    this.#writes = writes;
    // The answer may never come. If the function's own code is running instead, its next call halts.
    signal.addEventListener('abort', () => writes.has(token) && halts.halt(scope.failure ?? signal.reason));
  }

  /** How a halt ends the attempt, whatever middleware does with its error. */
  get ending(): Ending | undefined {
    return this.#engine.halts.ending;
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
    const { scope, calls, halts, reader } = this.#engine;
    const top = reader.level;
    try {
      const result = await run(input, flowOf(this.#engine, context));
      halts.checkOpen();
      if (!calls.isIdleAt(top)) {
        throw halts.fail('the function returned while a call was in progress; await each call of the flow');
      }
      reader.checkAllRead('returned');
      return result;
    } catch (error) {
      // A replay that is cut short has unread entries, although its code may match.
      if (halts.isClosed || scope.attempt.signal.aborted) throw error;
      const failed = `failed (${describeThrown(error).message.split('\n')[0]})`;
      // A retry would run the step beside this body.
      if (calls.runningStep !== undefined) {
        const advice = 'await each call, and pass the step a `timeout` or put a timeout inside it';
        throw halts.fail(
          `the function ${failed} while the step \`${calls.runningStep}\` was running; ${advice}`,
        );
      }
      reader.checkAllRead(failed);
      throw error;
    } finally {
      calls.warnIfSuspended();
      this.close();
    }
  }

  /** From now on, no step starts, nothing is written and no call settles. */
  close(): void {
    const { scope, calls, halts } = this.#engine;
    halts.isClosed = true;
    this.#writes.drop(scope.attempt.token);
    if (calls.runningStep !== undefined) scope.attempt.abort('unhandled error');
  }
}

function flowOf(engine: Engine, context: Context): DurableFlow {
  const { calls, reader } = engine;
  const tasks = new Tasks(engine);
  const sample = (name: string, body: () => unknown) => step(engine, name, body, { anyInput: true });
  return {
    context,
    get isReplaying() {
      return reader.isReplaying;
    },
    step: (name, body, options) => calls.make(() => step(engine, name, body, options)),
    now: (name = 'now') => calls.make(async () => new Date((await sample(name, () => Date.now())) as number)),
    uuid: (name = 'uuid') => calls.make(() => sample(name, () => randomUUID())),
    sleep: (name, duration) => calls.makeWait(() => wait(engine, name, 'timer', () => millis(duration))),
    event: (name, options) => calls.makeWait(() => wait(engine, name, 'event', () => timeoutOf(options))),
    call: (name, type, input, options) =>
      calls.makeWait(async () => tasks.join(await tasks.start(name, { type, input, options }))),
    start: (name, type, input, options) => calls.make(() => tasks.start(name, { type, input, options })),
    join: (handle) => calls.makeWait(async () => tasks.join(handle)),
    map: (given, type, list, options) =>
      calls.makeWait(() => map(engine, tasks, { given, type, list, options })),
    first: (name, race) => calls.makeWait(() => first(engine, tasks, name, race as never)),
    undo: (name, type, input, options) => calls.make(() => tasks.undo(name, { type, input, options })),
    release: (name) => calls.make(() => release(engine, name)),
    changed: (name) => calls.make(() => changed(engine, name)),
    loop: (given, initial, body, options) =>
      calls.makeWait(() => loop(engine, tasks, { given, initial, body, options })),
    done: (result) => new Done(result!),
  };
}
