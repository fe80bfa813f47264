// Replays the calls that create a single task, and keeps the children that the attempt knows.
import { inspect } from 'node:util';
import {
  ChildTask,
  type ChildHandle,
  type ChildOptions,
  type ChildType,
  type InputOptions,
  type StartedChild,
} from '../../durable/child.js';
import { ChildFailed, Fail, USE_STORE } from '../../errors.js';
import { isMarked, resultOf, valueOf } from '../../results.js';
import { roleOf } from '../../roles.js';
import type { Engine } from './engine.js';
import { NOTHING, type Entry } from './entries.js';
import { ofTask } from './fingerprint.js';

/** One child or compensation, as the function has described it. */
export interface Request {
  type: ChildType;
  input: unknown;
  options: (ChildOptions & InputOptions) | undefined;
}

/** A request whose type is valid, with the full name of its entry. */
export interface Child {
  name: string;
  task: ChildTask;
  input: unknown;
  anyInput: boolean;
}

export class Tasks {
  readonly #engine: Engine;
  /** The children of `start` and `first` that no loop has forgotten. */
  readonly #children = new Map<ChildHandle, { entry: Entry; type: string }>();

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  async start(given: string, request: Request): Promise<StartedChild> {
    const { halts, reader, writer } = this.#engine;
    const name = reader.name(given);
    let entry = reader.take(name, 'child');
    if (!entry) reader.checkIsNext('child', name);
    const child = this.parse(name, request);
    if (entry && entry.state !== 'reset') {
      this.compare(child, entry);
    } else {
      writer.checkMayStart(name);
      const entries = [await this.newEntry(child)];
      const { childNumber } = await writer.commit({
        entries,
        tasks: [halts.orFail(() => child.task.spec())],
      });
      entry = { name, kind: 'child', state: 'pending', value: NOTHING, childNumber };
    }
    return this.add(entry, child.task.type);
  }

  join(handle: ChildHandle): unknown {
    const child = this.#children.get(handle);
    if (child) return this.resultOf(child.entry, child.type);
    throw this.#engine.halts.fail(
      `the handle ${inspect(handle, { depth: 0 })} is invalid; pass the result of \`await flow.start(…)\` to join, ` +
        'and join the children of a loop before their iteration ends',
    );
  }

  async undo(given: string, request: Request): Promise<void> {
    const { halts, reader, writer } = this.#engine;
    const name = reader.name(given);
    const recorded = reader.take(name, 'undo');
    if (!recorded) reader.checkIsNext('undo', name);
    const child = this.parse(name, request);
    if (recorded) return this.compare(child, recorded);
    await writer.commit({
      entries: [{ ...(await this.newEntry(child)), kind: 'undo', state: 'succeeded' }],
      tasks: [halts.orFail(() => child.task.spec())],
    });
  }

  /** Forgets the children of this loop's iteration, or suspends until they have finished. */
  endIteration(loop: string): void {
    for (const [handle, { entry }] of this.#children) {
      if (!entry.name.startsWith(`${loop}/`)) continue;
      if (entry.state === 'pending') throw this.#engine.calls.suspend(loop);
      this.#children.delete(handle);
    }
  }

  add(entry: Entry, type: string): StartedChild {
    const handle = handleOf(entry, this.#engine.scope.attempt.assignment.taskId);
    this.#children.set(handle, { entry, type });
    return handle;
  }

  parse(name: string, { type, input, options }: Request): Child {
    const { anyInput, ...others } = options ?? {};
    // Options that are not an object stay as they are, so that they are refused.
    const task = this.taskOf(name, type, anyInput === undefined ? options : others);
    return { name, task, input, anyInput: Boolean(anyInput) };
  }

  taskOf(name: string, type: ChildType, options: ChildOptions | undefined): ChildTask {
    const { halts } = this.#engine;
    const task = halts.orFail(() => new ChildTask(name, type, options));
    halts.orRefuse(() => task.checkOptions());
    return task;
  }

  compare({ name, task, input, anyInput }: Child, entry: Entry): void {
    if (anyInput || !entry.fingerprint) return;
    const fingerprint = ofTask(task.type, () => task.payload(name, input, this.#engine.writer.blobs));
    this.#engine.reader.compare(entry, fingerprint);
  }

  /** The entry that creates a child outside a map. */
  async newEntry({ name, task, input, anyInput }: Child): Promise<Entry> {
    const { halts, writer } = this.#engine;
    const value = halts.orFail(() => task.payload(name, input, writer.blobs));
    await task.check(name, input, value).catch((error: unknown) => Promise.reject(halts.failWith(error)));
    const fingerprint = ofTask(task.type, () => (anyInput ? undefined : value));
    return { name, kind: 'child', state: 'pending', value, fingerprint };
  }

  /** Returns or throws what `Submitted.result` would for a child of this type, or suspends. */
  resultOf({ name, state, value, errorClass, childNumber }: Entry, type: string): unknown {
    if (state === 'succeeded') {
      const { scope, reader, halts } = this.#engine;
      const { taskId } = scope.attempt.assignment;
      const source = { id: childNumber ? childId(taskId, childNumber) : `${name} of ${taskId}`, type };
      if (isMarked(value)) return resultOf(value, source);
      // An earlier release may have continued with output that reading changes, such as `1.10`. For a new result,
      // the error cannot be caught, so that no replay takes another branch.
      return reader.isReplaying ? valueOf(value) : halts.orFail(() => resultOf(value, source));
    }
    if (state === 'failed' || state === 'cancelled') {
      const [id = '', ...lines] = Buffer.from(value).toString().split('\n');
      throw new ChildFailed(id, 1, state, lines.join('\n'), errorClass);
    }
    if (state !== 'oversized') throw this.#engine.calls.suspend(name);
    throw this.#engine.halts.fail(
      `JOURNAL_FULL: the child \`${name}\` succeeded, but the journal has no room for its result; ` +
        `use a loop, or ${USE_STORE}`,
    );
  }
}

function childId(parent: string, childNumber: number): string {
  return `${roleOf(parent).root}~child.${childNumber}`;
}

/** `id` is not enumerable, so that logging or encoding a handle cannot throw. */
function handleOf({ name, childNumber }: Entry, parent: string): StartedChild {
  const get = () => {
    if (childNumber) return childId(parent, childNumber);
    throw new Fail(
      `the id of the child \`${name}\` is unknown, because it was started before the upgrade to 0.4.0; ` +
        'read its childId from client.journal in a step',
    );
  };
  return Object.defineProperty({ name }, 'id', { get }) as StartedChild;
}
