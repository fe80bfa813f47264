// Replays a durable function against its journal, by the rules in docs/internals/durable-functions.md.
// This file runs the function and gives it its `flow`. The other files in this folder implement the calls.
import { randomUUID } from 'node:crypto';
import type { Blobs } from '../../blobs/blobs.js';
import type { ChildOptions, ChildType } from '../../durable/child.js';
import { declarations } from '../../durable/declared.js';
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
import { event, wait } from './waits.js';
import { Writer } from './writer.js';
import type { Scope } from '../scope.js';
import { describeThrown } from '../thrown.js';
import type { Writes } from './writes.js';

export class Replay {
  readonly #engine: Engine;
  readonly #writes: Writes;
  #outcome: Promise<unknown> | undefined;
  #reject: ((error: unknown) => void) | undefined;

  /** With `refusals`, the replay runs no step, and continues past the calls that it refuses. */
  constructor(task: Runnable, scope: Scope, writes: Writes, blobs: Blobs, refusals?: Set<string>) {
    const { assignment, signal, token } = scope.attempt;
    const onHalt = (error: unknown) => {
      this.#reject?.(error);
      this.close();
    };
    const halts = new Halts(scope, onHalt, refusals);
    const reader = new Reader(assignment.journal?.entries ?? [], halts);
    const writer = new Writer(scope.attempt, writes, reader, halts, blobs);
    const calls = new Calls(reader, halts);
    this.#engine = { task, scope, calls, halts, reader, writer, declaredBefore: declarations.count };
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
    // By then, middleware has set up its own race or timer around the whole attempt.
    await Promise.resolve();
    scope.rivals = calls.rivals;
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
  const { calls, halts, reader } = engine;
  const tasks = new Tasks(engine);
  /** Makes a call that takes at most `count` arguments. Any further one would be an option without an effect. */
  const method =
    (name: string, count: number, work: (...given: any[]) => Promise<unknown>, isWait = false) =>
    (...given: any[]): Promise<any> => {
      const checked = () => {
        if (given.findLastIndex((it) => it !== undefined) >= count)
          halts.refuse(
            `flow.${name} got ${given.length} arguments, but takes only ${count}; remove the others`,
          );
        return work(...given);
      };
      return isWait ? calls.makeWait(given[0]?.name ?? given[0], checked) : calls.make(checked);
    };
  const waiting: typeof method = (name, count, work) => method(name, count, work, true);
  const sample = (name: string, body: () => unknown) => step(engine, name, [body, { anyInput: true }]);
  const start = (name: string, type: ChildType, input: unknown, options?: ChildOptions) =>
    tasks.start(name, { type, input, options });
  const flow: DurableFlow = {
    context,
    get isReplaying() {
      return reader.isReplaying;
    },
    step: method('step', 4, (name, ...others) => step(engine, name, others)),
    now: method('now', 1, async (name = 'now') => new Date((await sample(name, () => Date.now())) as number)),
    uuid: method('uuid', 1, (name = 'uuid') => sample(name, () => randomUUID())),
    sleep: waiting('sleep', 2, (name, duration) => wait(engine, name, 'timer', () => millis(duration))),
    event: waiting('event', 2, (name, options) => event(engine, name, options)),
    call: waiting('call', 4, async (...given: Parameters<typeof start>) => tasks.join(await start(...given))),
    start: method('start', 4, start),
    join: waiting('join', 1, async (handle) => tasks.join(handle)),
    map: waiting('map', 4, (given, type, list, options) =>
      map(engine, tasks, { given, type, list, options }),
    ),
    first: waiting('first', 2, (name, race) => first(engine, tasks, name, race)),
    undo: method('undo', 4, (name, type, input, options) => tasks.undo(name, { type, input, options })),
    release: method('release', 1, (name) => release(engine, name)),
    changed: method('changed', 1, (name) => changed(engine, name)),
    loop: waiting('loop', 5, (name, ...others) => loop(engine, tasks, flow, [name, ...others])),
    done: (result) => new Done(result!),
  };
  return flow;
}
