// The durable task type of the conformance suite, which interprets a small program.
import { AsyncLocalStorage } from 'node:async_hooks';
import { appendFileSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  Fail,
  Retry,
  TaskFailed,
  TimedOut,
  durable,
  loop,
  step,
  type DurableFlow,
  type StartedChild,
  type StepContext,
} from 'dtask';

interface Step {
  step: string;
  value?: unknown;
  key?: boolean;
  reads_key?: boolean;
  bytes?: number;
  fail?: 'permanent' | 'retryable';
  fail_times?: number;
  fail_delay_ms?: number;
  wait_ms?: number;
  input?: unknown;
  any_input?: boolean;
  retries?: number;
  retry_delay_ms?: number;
  timeout_ms?: number;
  inner?: Operation;
  catch?: boolean;
}
interface Child {
  type: string;
  payload: unknown;
  queue?: string;
}
type ChildOperation = { catch?: boolean; any_input?: boolean } & (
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
  | { changed: string; then?: Operation[]; else?: Operation[] }
  | { release: string }
  | { id: string }
  | { replaying: true }
  | { has_earlier_hash: true }
  | { now: true }
  | { uuid: true }
  | { loop: string; times: number; body: Operation[]; from?: number; any_input?: boolean }
  | { try: Operation[]; finally: Operation[] }
  | { overlap: [Step, Operation] }
  | { raise: string };

const optionsOf = ({ queue }: Child) => (queue === undefined ? {} : { queue });

/** The suite varies everything but a call's input, so a body gets its work in a way that no replay compares. */
const current = new AsyncLocalStorage<(argument?: any) => Promise<any>>();
const withContext = step((_: unknown, context) => current.getStore()!(context));
const withoutContext = step((_input: unknown) => current.getStore()!());
const iteration = loop<number, number>((state) => current.getStore()!(state));

class Interpreter {
  readonly handles = new Map<string, StartedChild>();

  constructor(
    readonly file: string,
    readonly flow: DurableFlow,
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
    if ('changed' in it) {
      const isNew = await flow.changed(it.changed);
      await this.all((isNew ? it.then : it.else) ?? []);
      return isNew;
    }
    if ('release' in it) return flow.release(it.release);
    if ('id' in it) return this.idOf(it.id);
    if ('replaying' in it) return flow.isReplaying;
    if ('has_earlier_hash' in it) return true;
    if ('now' in it) return (await flow.now()).getTime();
    if ('uuid' in it) return flow.uuid();
    if ('overlap' in it) return Promise.all([this.step(it.overlap[0], 300), this.one(it.overlap[1])]);
    if ('raise' in it) throw new Error(it.raise);
    if ('event' in it) {
      return flow.event(it.event, { timeout: it.ms }).catch((error: unknown) => {
        if (it.catch && error instanceof TimedOut) return 'timed out';
        throw error;
      });
    }
    if ('loop' in it) {
      const body = async (state: number) => {
        await this.all(it.body);
        return state + 1 === it.times ? flow.done(it.times) : state + 1;
      };
      return current.run(body, () =>
        flow.loop(it.loop, it.from ?? 0, iteration, undefined, { anyInput: it.any_input }),
      );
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

  idOf(name: string): string | null {
    try {
      return this.handles.get(name)!.id;
    } catch {
      return null;
    }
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
      const { key, value } = await flow.first(it.first, { ...race, anyInput: it.any_input });
      return [key, value];
    }
    const child = [it.task.type, it.task.payload, { ...optionsOf(it.task), anyInput: it.any_input }] as const;
    if ('call' in it) return flow.call(it.call, ...child);
    if ('undo' in it) return flow.undo(it.undo, ...child);
    return void handles.set(it.start, await flow.start(it.start, ...child));
  }

  async step(it: Step, duration = it.wait_ms ?? 0): Promise<unknown> {
    const { input, any_input: anyInput, retries, retry_delay_ms: retryDelay, timeout_ms: timeout } = it;
    const tries = () =>
      readFileSync(this.file, 'utf8')
        .split('\n')
        .filter((line) => line === it.step).length;
    const body = async (context?: StepContext) => {
      if (it.inner) await this.one(it.inner);
      appendFileSync(this.file, `${it.step}\n`);
      if (duration > 0) await sleep(duration, undefined, { signal: context!.signal });
      if (it.fail === 'permanent') throw new Fail('declined');
      if (it.fail || (it.fail_times && tries() <= it.fail_times))
        throw it.fail_delay_ms === undefined ? new Error('declined') : new Retry(it.fail_delay_ms);
      if (it.key) return context!.idempotencyKey;
      return it.bytes === undefined ? it.value : 'x'.repeat(it.bytes);
    };
    const declared = it.key || it.reads_key || duration > 0 ? withContext : withoutContext;
    const options = { anyInput, retries, retryDelay, timeout };
    try {
      return await current.run(body, () => this.flow.step(it.step, declared, input, options));
    } catch (error) {
      if (it.catch) return 'caught';
      throw error;
    }
  }
}

export const flow = durable('flow', ({ file, program }: { file: string; program: Operation[] }, calls) =>
  new Interpreter(file, calls).all(program),
);
