// The durable task type of the conformance suite, which interprets a small program.
import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Fail, TaskFailed, TimedOut, durable, type ChildHandle, type Flow } from 'dtask';

interface Step {
  step: string;
  value?: unknown;
  key?: boolean;
  bytes?: number;
  fail?: 'permanent' | 'retryable';
  inner?: Operation;
  catch?: boolean;
}
interface Child {
  type: string;
  payload: unknown;
  queue?: string;
}
type ChildOperation = { catch?: boolean } & (
  | { call: string; task: Child }
  | { start: string; task: Child }
  | { join: string }
  | { map: string; type: string; count: number; offset?: number; bytes?: number }
  | { first: string; tasks?: Record<string, Child>; events?: string[]; ms?: number }
  | { undo: string; task: Child }
);
type Operation =
  | Step
  | ChildOperation
  | { sleep: string; ms: number }
  | { event: string; ms?: number; catch?: boolean }
  | { changed: string }
  | { loop: string; times: number; body: Operation[] }
  | { try: Operation[]; finally: Operation[] }
  | { overlap: [Step, Operation] }
  | { raise: string };

const optionsOf = ({ queue }: Child) => (queue === undefined ? {} : { queue });

class Interpreter {
  readonly handles = new Map<string, ChildHandle>();

  constructor(
    readonly file: string,
    readonly flow: Flow,
  ) {}

  async all(operations: Operation[]): Promise<unknown[]> {
    const results = [];
    for (const operation of operations) results.push((await this.one(operation)) ?? null);
    return results;
  }

  async one(it: Operation): Promise<unknown> {
    const { flow } = this;
    if ('step' in it) return this.step(it);
    if ('sleep' in it) return flow.sleep(it.sleep, it.ms);
    if ('changed' in it) return flow.changed(it.changed);
    if ('overlap' in it) return Promise.all([this.step(it.overlap[0], 300), this.one(it.overlap[1])]);
    if ('raise' in it) throw new Error(it.raise);
    if ('event' in it) {
      return flow.event(it.event, { timeout: it.ms }).catch((error: unknown) => {
        if (it.catch && error instanceof TimedOut) return 'timed out';
        throw error;
      });
    }
    if ('loop' in it) {
      return flow.loop(it.loop, 0, async (state) => {
        await this.all(it.body);
        return state + 1 === it.times ? flow.done(it.times) : state + 1;
      });
    }
    if (!('try' in it)) {
      return this.child(it).catch((error: unknown) => {
        if (it.catch && error instanceof TimedOut) return 'timed out';
        if (it.catch && error instanceof TaskFailed) return 'caught';
        throw error;
      });
    }
    try {
      await this.all(it.try);
    } catch {
      // The program swallows every error.
    } finally {
      await this.all(it.finally);
    }
    return null;
  }

  async child(it: ChildOperation): Promise<unknown> {
    const { flow, handles } = this;
    if ('join' in it) return flow.join(handles.get(it.join)!);
    if ('map' in it) {
      const pad = it.bytes === undefined ? {} : { pad: 'x'.repeat(it.bytes) };
      const items = Array.from({ length: it.count }, (_, at) => ({ item: at + (it.offset ?? 0), ...pad }));
      return flow.map(it.map, it.type, items);
    }
    if ('first' in it) {
      const candidates = Object.entries(it.tasks ?? {}).map(
        ([key, child]) => [key, { type: child.type, input: child.payload, ...optionsOf(child) }] as const,
      );
      const race = { tasks: Object.fromEntries(candidates), events: it.events, timeout: it.ms };
      const { key, value } = await flow.first(it.first, race);
      return [key, value];
    }
    const child = [it.task.type, it.task.payload, optionsOf(it.task)] as const;
    if ('call' in it) return flow.call(it.call, ...child);
    if ('undo' in it) return flow.undo(it.undo, ...child);
    return void handles.set(it.start, await flow.start(it.start, ...child));
  }

  async step(it: Step, duration = 0): Promise<unknown> {
    try {
      return await this.flow.step(it.step, async ({ idempotencyKey }) => {
        if (it.inner) await this.one(it.inner);
        appendFileSync(this.file, `${it.step}\n`);
        if (duration > 0) await sleep(duration);
        if (it.fail) throw it.fail === 'permanent' ? new Fail('declined') : new Error('declined');
        if (it.key) return idempotencyKey;
        return it.bytes === undefined ? it.value : 'x'.repeat(it.bytes);
      });
    } catch (error) {
      if (it.catch) return 'caught';
      throw error;
    }
  }
}

export const flow = durable('flow', ({ file, program }: { file: string; program: Operation[] }, calls) =>
  new Interpreter(file, calls).all(program),
);
