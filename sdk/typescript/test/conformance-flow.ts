// The durable task type of the conformance suite, which interprets a small program.
import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Fail, TimedOut, durable, type Flow } from 'dtask';

interface Step {
  step: string;
  value?: unknown;
  key?: boolean;
  bytes?: number;
  fail?: 'permanent' | 'retryable';
  inner?: Operation;
  catch?: boolean;
}
type Operation =
  | Step
  | { sleep: string; ms: number }
  | { event: string; ms?: number; catch?: boolean }
  | { changed: string }
  | { loop: string; times: number; body: Operation[] }
  | { try: Operation[]; finally: Operation[] }
  | { overlap: [Step, Operation] }
  | { raise: string };

class Interpreter {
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
    try {
      await this.all(it.try);
    } catch {
      // The program swallows every error.
    } finally {
      await this.all(it.finally);
    }
    return null;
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
