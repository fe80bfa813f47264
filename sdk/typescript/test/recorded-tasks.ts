// The program whose data `record.ts` stores with a release, and that `recorded.test.ts` continues with the current
// SDK. The archives hold its journals, so add tasks and values, but keep the calls of an existing task. Their
// inputs must match what the release has recorded.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { Again, Client, Fail, FolderStore, Worker, durable, loop, step, task } from 'dtask';
import type { Outcome, TaskFailed } from 'dtask';
import { z } from 'zod';
import { freeAddress, until } from './kit.js';

/** The node's clock stands still at this time until a test moves it, so that nothing expires in an archive. */
export const CLOCK = new Date('2026-04-01T00:00:00Z');
/** Too large to stay in the cluster. */
export const LARGE = 'é'.repeat(40_000);
/** The input of a task from another language. A number cannot hold this integer. */
export const FOREIGN = '{"id": 9007199254740993}';

class Address {
  city = 'Oslo';
}
class Account {
  id = 7;
  label(): string {
    return `account ${this.id}`;
  }
}

type Values = Record<string, [sent: unknown, read: unknown]>;
const same = (value: unknown): [unknown, unknown] => [value, value];

const EXACT: Values = {
  nothing: same(undefined),
  null: same(null),
  booleans: same([true, false]),
  numbers: same([0, -1, 0.1, 1e21, 5e-324, 2 ** 53, 2 ** 60]),
  texts: same(['', 'é\u{1f600}\n"\\\0', '\ud800', '2031-05-01T00:00:00.000Z', '9007199254740993']),
  nested: same({ a: [{ b: {} }, []], '': 1, $type: 'date' }),
  protoKey: same(JSON.parse('{"__proto__":{"a":1}}')),
  likeReference: same(`dtask-blob:sha256:${'0'.repeat(64)}:1`),
  dropped: [{ missing: undefined, zero: -0, [Symbol('s')]: 1 }, { zero: 0 }],
  dto: [new Address(), { city: 'Oslo' }],
  noPrototype: [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
  large: same({ text: LARGE }),
};
const CHANGED: Values = {
  date: [CLOCK, '2026-04-01T00:00:00.000Z'],
  collections: [
    [new Set([1]), new Map([[1, 2]])],
    [{}, {}],
  ],
  binary: [
    [Buffer.from('a'), Uint8Array.of(1)],
    [{ type: 'Buffer', data: [97] }, { 0: 1 }],
  ],
  error: [new RangeError('no'), {}],
  instance: [new Account(), { id: 7 }],
  toJson: [new URL('https://example.com'), 'https://example.com/'],
  holes: [[NaN, Infinity, undefined, () => 1], Array(4).fill(null)],
};

/** The values that are written without and with `exactValues`. */
export const VALUES = { lenient: { ...EXACT, ...CHANGED }, exact: EXACT };
export type Mode = keyof typeof VALUES;

export const order = z.object({ due: z.date(), id: z.coerce.bigint(), lang: z.string().default('en') });

class Declined extends Fail {}

/** Every step returns `who`, so a result shows which SDK has run it. `effects` lists what this process has run. */
export function program(who: 'release' | 'current') {
  const isRelease = who === 'release';
  const effects: string[] = [];
  const effect = (name: string): string => (effects.push(name), `${name} by ${who}`);
  const errorOf = ({ name, message }: Error): string => `${name}: ${message}`;
  /** What the current worker's handlers have received, by task id. */
  const received = new Map<string, unknown>();

  const work = task('work', (name: string) => effect(name));
  /** Only the current SDK finishes an input that starts with `late`. */
  const slow = task('slow', (name: string) => {
    if (isRelease && name.startsWith('late')) throw new Again('1h');
    return effect(name);
  });
  const refuse = task('refuse', () => Promise.reject(new RangeError(effect('refuse'))), { retries: 0 });
  const perform = step(effect);
  const inner = durable('inner', async (_: void, flow) => {
    const before = await flow.step('before', perform, 'inner before');
    await flow.sleep('pause', '1h');
    return [before, await flow.step('after', perform, 'inner after')];
  });
  const large = task('large', (text: string) => (effect('large child'), `${text}!`));
  const charge = step((_: number | void, { idempotencyKey }): string => {
    if (isRelease) throw new Error(effect(idempotencyKey));
    return idempotencyKey;
  });
  const pay = step((row: { id: number }) => effect(`pay ${row.id}`));
  const copy = step((text: string) => text);
  const failing = (Class: new (message: string) => Error) =>
    step((name: string) => Promise.reject(new Class(effect(name))));
  const [decline, fail, exceed] = [failing(Declined), failing(Fail), failing(RangeError)];
  const quote = step(() => Promise.reject(new Declined('no (error class: Other)')));
  const largeStep = step(() => (effect('large step'), LARGE));
  const valueOf = ([mode, name]: [Mode, string]) => (isRelease ? VALUES[mode][name]![0] : effect(name));
  const value = step(valueOf);
  const count = loop(async (n: number, flow) => {
    const result = await flow.step('count', perform, `count ${n}`);
    return n < 2 ? n + 1 : flow.done(result);
  });
  const read = loop(async (rows: string[], flow, last: number) => {
    const row = await flow.step('read', perform, `page ${rows.length}`);
    if (rows.length === 1) await flow.event('go');
    return rows.length < last ? [...rows, row] : flow.done([...rows, row]);
  });

  const journals = [
    durable('by-input', async (_: void, flow) => {
      const seen: unknown[] = [await flow.step('a/b #1 é', perform, 'escaped')];
      for (const row of [{ id: 1 }, { id: 2, tags: new Set(['a']), due: CLOCK }, { id: 3 }]) {
        if (row.id === 3) await flow.event('go');
        seen.push(await flow.step('pay', pay, row));
      }
      return seen;
    }),
    durable('by-order', async (_: void, flow) => {
      const seen: unknown[] = [];
      for (const id of [1, 2, 3]) {
        if (id === 3) await flow.event('go');
        seen.push(await flow.step('plain', perform, `plain ${id}`));
        seen.push(await flow.step('any', () => effect(`any ${id}`), { anyInput: true }));
      }
      return seen;
    }),
    durable('samples', async (_: void, flow) => {
      const sampled = `${(await flow.now()).toISOString()} ${await flow.uuid()}`;
      const recorded = await flow.step('copy', copy, sampled);
      await flow.event('go');
      return sampled === recorded;
    }),
    durable('guards', async (_: void, flow) => {
      const added = !isRelease && (await flow.changed('added'));
      const kept = await flow.changed('kept');
      await flow.event('go');
      return { added, kept };
    }),
    durable('loop', async (_: void, flow) => {
      const finished = await flow.loop('finished', 1, count);
      const pages = await flow.loop('pages', [], read, 2);
      return [finished, ...pages];
    }),
    durable('failed-steps', async (_: void, flow) => {
      const once = { retries: 0 };
      const errors = [
        await flow.step('class', decline, 'class').catch(errorOf),
        await flow.step('plain', fail, 'fail').catch(errorOf),
        await flow.step('tries', exceed, 'tries', once).catch(errorOf),
        await flow.step('quote', quote).catch(errorOf),
      ];
      await flow.event('go');
      return errors;
    }),
    durable('step-retry', (_: void, flow) =>
      flow.step('charge', charge, undefined, { retries: 1, retryDelay: '1h' }),
    ),
    durable('started-step', (_: void, flow) => flow.step('charge', charge, 7), {
      retries: 1,
      backoff: { base: '1h', max: '1h' },
    }),
    durable('failed-run', async (_: void, flow) => {
      const before = await flow.step('before', perform, 'before the failure');
      if (isRelease) throw new Fail('no');
      return [before, await flow.step('after', perform, 'after the failure')];
    }),
    durable('sleep', async (_: void, flow) => {
      await flow.sleep('finished', '1s');
      const before = await flow.step('before', perform, 'before the sleep');
      await flow.sleep('pending', '1d');
      return [before, await flow.step('after', perform, 'after the sleep')];
    }),
    durable('events', async (_: void, flow) => [
      await flow.event('taken'),
      await flow.event('missed', { timeout: '1s' }).catch(({ name }: Error) => name),
      await flow.event('go', { timeout: '30d' }),
      await flow.event('buffered'),
    ]),
    durable('children', async (_: void, flow) => {
      const finished = await flow.call('finished', work, 'child');
      const failed = await flow
        .call('failed', refuse, undefined)
        .catch(({ errorClass, detail }: TaskFailed) => `${errorClass}: ${detail}`);
      const pending = await flow.start('pending', slow, 'late child');
      const nested = await flow.start('nested', inner, undefined);
      const keepsId = (await flow.step('id', copy, pending.id)) === pending.id;
      return [finished, failed, keepsId, await flow.join(pending), await flow.join(nested)];
    }),
    durable('races', async (_: void, flow) => [
      await flow.first('decided', { tasks: { a: { type: work, input: 'winner' } }, events: ['never'] }),
      await flow.first('open', { tasks: { b: { type: slow, input: 'late winner' } }, timeout: '30d' }),
    ]),
    durable('map', async (_: void, flow) => [
      await flow.map('finished', work, ['item 1', 'item 2']),
      await flow.map('partial', slow, ['item 3', 'late item', 'item 4']),
    ]),
    durable('compensations', async (_: void, flow): Promise<void> => {
      for (const name of ['first', 'released', 'released later', 'last']) {
        await flow.undo(name, work, `undo ${name}`);
      }
      await flow.release('released');
      await flow.event('go');
      await flow.release('released later');
      throw new Declined('no');
    }),
    durable('compensating', async (_: void, flow): Promise<void> => {
      for (const name of ['undo 1', 'late undo 2', 'undo 3']) await flow.undo(name, slow, name);
      throw new Declined('no');
    }),
    durable('blobs', async (_: void, flow) => {
      const text = await flow.step('step', largeStep);
      const values = [text, await flow.call('child', large, text), await flow.event('large')];
      await flow.event('go');
      return values;
    }),
  ];

  /** Has each value as the result of a step. */
  const stepValues = durable('step-values', async (mode: Mode, flow) => {
    const values: Record<string, unknown> = {};
    for (const name of Object.keys(VALUES[mode])) {
      values[name] = await flow.step(name, value, [mode, name]);
    }
    await flow.event('go');
    received.set(flow.context.taskId, values);
  });
  const produce = task('produce', valueOf);
  const receive = task('receive', (input: unknown, { taskId }) => void received.set(taskId, input));
  const typed = task('typed', (input, { taskId }) => void received.set(taskId, input), { schema: order });
  const saver = task('saver', (_: void, { taskId, saved, save }) => {
    if (!isRelease) return void received.set(taskId, saved);
    save(EXACT['nested']![0]);
    throw new Again('1h');
  });
  const hook = task('hook', ({ status }: Outcome) => effect(`hook ${status}`));

  const others = { work, slow, refuse, inner, large, stepValues, produce, receive, typed, saver, hook };
  return { ...others, journals, tasks: [...journals, ...Object.values(others)], effects, received };
}

/** Runs a node on the data in `folder`, and a worker for `tasks`. Unlike `startScheduler`, it keeps the data. */
export async function openCluster(folder: string, tasks: ReturnType<typeof program>['tasks']) {
  const [grpc, http] = [await freeAddress(), await freeAddress()];
  const options = ['--dir', join(folder, 'node'), '--workers', '0', '--clock', CLOCK.toISOString()];
  const node = spawn(process.env['DTASK_BIN']!, ['dev', ...options, '--grpc', grpc, '--http', http], {
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  process.once('exit', () => node.kill('SIGKILL'));
  const ended = once(node, 'exit');
  const lines = createInterface({ input: node.stdout })[Symbol.asyncIterator]();
  const readUntil = async (pattern: RegExp): Promise<void> => {
    for (let line = await lines.next(); !pattern.test(line.value); line = await lines.next()) {
      if (line.done) throw new Error(`dtask dev exited before it printed ${pattern}`);
    }
  };
  await readUntil(/gRPC/);
  const connect = { servers: grpc, store: new FolderStore(join(folder, 'store')) };
  const worker = new Worker({ ...connect, tasks, name: 'worker', notify: () => {} });
  void worker.run();
  await until(async () => (await new Client(connect).workers()).some((it) => it.connected));
  return {
    connect,
    client: new Client(connect),
    /** Moves the clock, and waits for everything that is due until then. */
    async skip(duration: string): Promise<void> {
      node.stdin.write(`${duration}\n`);
      await readUntil(/^clock \d/);
    },
    async stop(): Promise<void> {
      await worker.stop();
      node.kill('SIGTERM');
      await ended;
    },
  };
}
