// Durable functions on a real scheduler with a simulated clock. The conformance suite checks the replay rules.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { SpanStatusCode } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import {
  Client,
  Fail,
  TimedOut,
  Worker,
  configure,
  durable,
  loop,
  step,
  steps,
  task,
  use,
  type Flow,
} from 'dtask';
import { tracing } from 'dtask/opentelemetry';
import { capture, inline, run, startScheduler } from 'dtask/testing';
import { z } from 'zod';

class Declined extends Error {}

/** Each test registers its function under the id of its task. */
const bodies = new Map<string, (flow: Flow) => unknown>();
const anything = durable('anything', (_: void, flow) => bodies.get(flow.context.taskId)!(flow), {
  noRetryOn: [Declined],
});
const ANY = { anyInput: true } as const;
const nothing = step(() => {});
const clock = step(async () => new Date(0));
const hello = step((name: string) => `hello ${name.toUpperCase()}`);
const greet = durable('greet', ({ name }, flow) => flow.step('greet', hello, name), {
  schema: z.object({ name: z.string().default('ada') }),
});

const scheduler = await startScheduler({ clock: '2080-01-01T00:00:00Z' });
const client = new Client(scheduler);
const logged: string[] = [];
// The worker has 1 slot, and an unhandled rejection in a function would fail the test.
const worker = new Worker({
  servers: scheduler.servers,
  tasks: [anything, greet],
  slots: 1,
  catchUnhandled: false,
  notify: (line) => logged.push(line),
});
void worker.run();
after(async () => {
  await worker.stop();
  await scheduler.stop();
});

async function start(body: (flow: Flow) => unknown) {
  const id = `durable-${bodies.size}`;
  bodies.set(id, body);
  return client.submit(anything, undefined, { id });
}

async function waitsFor(id: string, code: string): Promise<void> {
  while ((await client.get(id)).wait?.code !== code) await sleep(10);
}

test('steps run once across a sleep of 30 days, which runs no catch or finally and keeps nothing', async () => {
  const seen: string[] = [];
  const count = step(() => seen.push('count'));
  let local!: WeakRef<object>;
  const sleeper = await start(async (flow) => {
    const cart = { count: await flow.step('count', count) };
    local = new WeakRef(cart);
    try {
      await flow.sleep('pause', '30d');
    } catch {
      seen.push('catch');
    } finally {
      seen.push('finally');
    }
    return [cart.count, flow.context.attempt];
  });
  await waitsFor(sleeper.id, 'sleep');
  const greeting: string = await (await client.submit(greet, {})).result();
  assert.equal(greeting, 'hello ADA');
  setFlagsFromString('--expose-gc');
  runInNewContext('gc')();
  assert.equal(local.deref(), undefined);
  await scheduler.skip('29d');
  assert.deepEqual(seen, ['count']);
  await scheduler.skip('1d');
  assert.deepEqual(await sleeper.result(), [1, 2]);
  assert.deepEqual(seen, ['count', 'finally']);
});

test('events arrive early, late, once for each key, and without a value', async () => {
  const order = await start(async (flow) => {
    const { by } = await flow.event<{ by: string }>('approval');
    return [by, await flow.event('note'), (await flow.event('note')) === undefined];
  });
  await waitsFor(order.id, 'event');
  await assert.rejects(order.send('note', 0, { ifWaiting: true }), { reason: 'NOT_WAITING' });
  assert.equal(await order.send('note', 1, { key: 'first-note' }), 'buffered');
  assert.equal(await order.send('note', 1, { key: 'first-note' }), 'repeated');
  assert.equal(await order.send('note'), 'buffered');
  assert.equal(await client.send(order.id, 'approval', { by: 'ada' }, { run: 1 }), 'delivered');
  assert.deepEqual(await order.result(), ['ada', 1, true]);
  await assert.rejects(order.send('note'), { reason: 'TERMINAL' });
});

test('a timeout can be caught, and otherwise fails the run without a retry', async () => {
  let caught: unknown;
  const order = await start(async (flow) => {
    caught = await flow.event('approval', { timeout: '1d' }).catch((error: unknown) => error);
    await flow.event('escalation', { timeout: '1d' });
  });
  await waitsFor(order.id, 'event');
  await scheduler.skip('2d');
  await assert.rejects(order.result(), { errorClass: 'TimedOut', detail: /`escalation`/ });
  assert.ok(caught instanceof TimedOut);
  assert.equal((await client.wait(order.id)).attempts, 3);
});

test('a permanent failure is the same error live and on replay, and a retry starts again', async () => {
  const errors: unknown[] = [];
  let charges = 0;
  const charge = step(() => {
    if (++charges === 1) throw new Declined('no funds');
  });
  const order = await start(async (flow) => {
    const error = await flow.step('charge', charge).catch((it: Error) => it);
    if (!error) return 'paid';
    errors.push([error.constructor, error.name, error.message]);
    await flow.event('seen');
    throw error;
  });
  await waitsFor(order.id, 'event');
  await order.send('seen');
  await assert.rejects(order.result(), { detail: 'no funds', errorClass: 'Declined' });
  const error = [Fail, 'Declined', 'no funds'];
  assert.deepEqual(errors, [error, error]);
  await client.retry(order.id, { allSteps: true });
  assert.equal(await client.result(order.id), 'paid');
});

test('a loop carries its state across waits, and the journal lists its changes', async () => {
  const invoice = step((cents: number) => cents);
  const monthly = loop(async ({ month, sum }: { month: number; sum: number }, flow, price: number) => {
    sum += await flow.step('invoice', invoice, price * month);
    if (month === 3) return flow.done(sum);
    await flow.sleep('pause', '30d');
    return { month: month + 1, sum };
  });
  const bill = await start((flow): Promise<number> => flow.loop('month', { month: 1, sum: 0 }, monthly, 10));
  await waitsFor(bill.id, 'sleep');
  await scheduler.skip('60d');
  assert.equal(await bill.result(), 60);
  const invoices = [];
  for await (const { name, kind, action, value } of client.journal(bill.id)) {
    if (kind === 'step') invoices.push(`${name} ${action} ${value}`);
  }
  assert.deepEqual(
    invoices,
    [1, 2, 3].map((month) => `month/${month}/invoice succeeded ${10 * month}`),
  );
});

test('a journal with large values is listed in several pages', async () => {
  const read = step((length: number) => 'x'.repeat(length));
  const large = await start(async (flow) => {
    for (const length of [1_100_000, 1]) await flow.step('read', read, length);
  });
  await large.result();
  const lengths = [];
  for await (const { value } of client.journal(large.id)) lengths.push(String(value).length);
  assert.deepEqual(lengths, [1_100_000, 1]);
});

test('a call returns the recorded JSON also the first time, and follows exactValues', async (t) => {
  const finish = loop((first: Date, flow) => flow.done(first));
  const body = async (flow: Flow) => {
    const none: undefined = await flow.step('nothing', nothing);
    const at: string = await flow.step('clock', clock);
    const state: string = await flow.loop('once', new Date(0), finish);
    return [typeof none, typeof at, typeof state];
  };
  const refused = await start((flow) => body(flow).catch(() => 'caught'));
  await assert.rejects(refused.result(), { errorClass: 'ValueRefused', detail: /steps.clock/ });
  const looping = await start((flow) =>
    flow.loop('once', new Date(0), (first) => flow.done(typeof first), ANY),
  );
  await assert.rejects(looping.result(), { errorClass: 'ValueRefused', detail: /loops.once/ });
  configure({ exactValues: false });
  t.after(() => configure({ exactValues: true }));
  assert.deepEqual(await (await start(body)).result(), ['undefined', 'string', 'string']);
});

test('a run that began without exactValues replays its inexact values with them', async (t) => {
  configure({ exactValues: false });
  t.after(() => configure({ exactValues: true }));
  let isWaiting = false;
  const waiting = loop(async ({ since }: { since: Date }, flow, at: string) => {
    await flow.step('begin', nothing);
    isWaiting = true;
    await flow.event('go');
    return flow.done([at, since]);
  });
  const job = await start(async (flow) =>
    flow.loop('once', { since: new Date(0) }, waiting, await flow.step('clock', clock)),
  );
  while (!isWaiting) await sleep(10);
  configure({ exactValues: true });
  await job.send('go');
  assert.deepEqual(await job.result(), Array(2).fill(new Date(0).toJSON()));
});

test('a step that was aborted is not recorded, and runs again', async () => {
  const id = 'partial';
  bodies.set(id, (flow) =>
    flow.step(
      'copy',
      ({ signal }) => (flow.context.attempt > 1 ? 'all' : once(signal, 'abort').then(() => 'some')),
      ANY,
    ),
  );
  const copy = await client.submit(anything, undefined, { id, timeout: '500ms' });
  while (!logged.some((line) => line.startsWith('task partial'))) await sleep(10);
  await scheduler.skip('1m');
  assert.equal(await copy.result(), 'all');
});

test('a missing await, Promise.all and bad arguments fail the run with advice', async () => {
  const decline = step(() => Promise.reject(new Fail('no')));
  const late = () => Promise.reject(new Error('late'));
  const mistakes: [RegExp, (flow: Flow) => unknown][] = [
    [/returned while a call/, (flow) => void flow.step('a', nothing)],
    [/returned while a call/, (flow) => (void flow.step('a', decline), sleep(200))],
    [/await each one/, (flow) => (void flow.step('a', nothing), flow.sleep('b', '1d'))],
    [/Promise.all inside/, (flow) => Promise.all([flow.step('a', decline), flow.step('b', decline)])],
    [
      /Promise.all inside/,
      (flow) => Promise.all([flow.loop('a', 0, () => nextTurn(1), ANY), flow.changed('b')]),
    ],
    [
      /timeout inside/,
      (flow) => Promise.race([flow.step('a', () => sleep(200), ANY), nextTurn().then(late)]),
    ],
    [/invalid duration "soon"/, (flow) => flow.sleep('a', 'soon').catch(() => {})],
  ];
  for (const [detail, body] of mistakes) await assert.rejects((await start(body)).result(), { detail });
});

test('changed code diverges, and continues after a rollback or with a guard', async () => {
  const ran: string[] = [];
  const record = step((name: string) => ran.push(name));
  const version = (check: (flow: Flow) => boolean | Promise<boolean>) => async (flow: Flow) => {
    if (await check(flow)) await flow.step('check', record, 'check');
    await flow.step('charge', record, 'charge');
    return flow.event('shipped');
  };
  for (const fixed of [version(() => false), version((flow) => flow.changed('check-first'))]) {
    const order = await start(version(() => false));
    await waitsFor(order.id, 'event');
    bodies.set(
      order.id,
      version(() => true),
    );
    await order.send('shipped', 'today');
    await waitsFor(order.id, 'diverged');
    assert.match(logged.at(-1)!, /DIVERGED: .* new step `check` without reaching the recorded step `charge`/);
    bodies.set(order.id, fixed);
    await scheduler.skip('1h');
    assert.equal(await order.result(), 'today');
  }
  assert.deepEqual(ran, ['charge', 'charge']);
});

test('a suspension ends its span without an error, and middleware cannot turn it into a result', async (t) => {
  const exporter = new InMemorySpanExporter();
  const tracerProvider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
  t.after(use(tracing({ tracerProvider })));
  let charges = 0;
  const charge = step(() => ++charges);
  const order = await start(async (flow) => {
    await flow.step('charge', charge);
    await flow.event('first');
    return flow.event('second');
  });
  await waitsFor(order.id, 'event');
  const spans = exporter.getFinishedSpans().filter(({ name }) => name === 'process default');
  assert.deepEqual(
    spans.map(({ status }) => status.code),
    [SpanStatusCode.UNSET],
  );
  t.after(
    use({
      execute: (_, next) =>
        next()
          .catch(next)
          .catch(() => 'fallback'),
    }),
  );
  await order.send('first');
  await waitsFor(order.id, 'event');
  await order.send('second', 2);
  assert.deepEqual([await order.result(), charges], [2, 1]);
});

test('after a worker is killed, only the unfinished step runs again, with the same key', async (t) => {
  const env = { ...process.env, DTASK_SERVER: scheduler.servers.join() };
  const begin = () => {
    const program = join(import.meta.dirname, 'durable-worker.js');
    const child = spawn(process.execPath, [program], { env, stdio: ['ignore', 'pipe', 'ignore'] });
    t.after(() => child.kill('SIGKILL'));
    return { pid: child.pid, key: once(child.stdout, 'data').then(String) };
  };
  const elsewhere = durable('fragile', () => [0]);
  const fragile = await client.submit(elsewhere, undefined, { id: 'fragile' });
  const first = begin();
  assert.match(await first.key, /^fragile:1:second@\d+\n$/);
  await scheduler.skip('1m');
  const second = begin();
  assert.deepEqual(await fragile.result(), [first.pid, second.pid]);
  assert.equal(await second.key, await first.key);
});

test('each run of a schedule has its own journal', async () => {
  let count = 0;
  const next = step(() => ++count);
  bodies.set('hourly', (flow) => flow.step('count', next));
  await client.schedule('hourly', { every: '1h', maxRuns: 2 }, anything, undefined);
  await scheduler.skip('2h');
  assert.equal(await client.result('hourly', { run: 2 }), 2);
});

test('a durable function is refused where it would have no journal', async () => {
  assert.throws(() => steps().add('first', greet, {}), /durable function greet cannot be a step/);
  assert.throws(() => task('plain', () => {}, { onFinish: anything }), /anything cannot be a hook/);
  const plain = task<object>('greet', () => {});
  await assert.rejects((await client.submit(plain, {})).result(), /the task is not durable/);
  await assert.rejects(run(greet, {}), /startScheduler/);
  const inlined = inline({ tasks: [greet] });
  await assert.rejects(greet.submit({}).finally(inlined.restore), /durable function greet .*startScheduler/);
  const captured = capture();
  await greet.submit({}).finally(captured.restore);
  assert.equal(captured.submitted[0]?.type, 'greet');
});
