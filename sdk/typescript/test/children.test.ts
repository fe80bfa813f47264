// Children, races and compensations on a real scheduler. The conformance suite checks the replay rules.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Fail, TaskFailed, TimedOut, Worker, durable, loop, step, task } from 'dtask';
import type { ChildHandle, Flow } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { z } from 'zod';

class Declined extends Fail {}

/** Each test registers its function under the id of its task. */
const bodies = new Map<string, (flow: Flow) => unknown>();
const parent = durable('parent', (_: void, flow) => bodies.get(flow.context.taskId)!(flow));
const double = task('double', (number: number) => {
  if (number < 0) throw new Declined(`cannot\ndouble ${number}`);
  return 2 * number;
});
const dated = task('dated', ({ at }) => ({ next: new Date(at.getTime() + 1).toJSON() }), {
  schema: z.object({ at: z.date() }),
});
const where = task('where', (_: void, { queue, tags }) => [queue, tags], { queue: 'own', name: 'Where' });
const nested = durable('nested', (number: number, flow) => flow.call('inner', double, number));
const hang = task('hang', async (_: void, { signal }) => void (await once(signal, 'abort')));
const noted: string[] = [];
const note = task('note', (text: string) => void noted.push(text));

const scheduler = await startScheduler({ clock: '2080-01-01T00:00:00Z' });
const client = new Client(scheduler);
const tasks = [parent, double, dated, where, nested, hang, note];
// An unhandled rejection in a function would fail the test.
const worker = new Worker({ servers: scheduler.servers, tasks, catchUnhandled: false, notify: () => {} });
void worker.run();
after(async () => {
  await worker.stop();
  await scheduler.stop();
});

async function start(body: (flow: Flow) => unknown) {
  const id = `parent-${bodies.size}`;
  bodies.set(id, body);
  return client.submit(parent, undefined, { id });
}

async function resultOf(body: (flow: Flow) => unknown): Promise<unknown> {
  return (await start(body)).result();
}

async function waitsFor(id: string, code: string): Promise<void> {
  while ((await client.get(id)).wait?.code !== code) await sleep(10);
}

async function changesOf(id: string) {
  const changes = [];
  for await (const change of client.journal(id)) changes.push(change);
  return changes;
}

test('call, start, join and map return typed results as a submit would', async () => {
  const results = await resultOf(async (flow) => {
    const handle: ChildHandle<number> = await flow.start('later', nested, 2);
    const { next }: { next: string } = await flow.call('date', dated, { at: new Date(0) });
    const nothing: undefined = await flow.call('nothing', note, 'x');
    const all: number[] = await flow.map('all', double, [1, 2, 3]);
    const named: number = await flow.call<number, number>('named', 'double', 4);
    return [await flow.join(handle), next, typeof nothing, all, await flow.map('none', double, []), named];
  });
  assert.deepEqual(results, [4, '1970-01-01T00:00:00.001Z', 'undefined', [2, 4, 6], [], 8]);
  void ((flow: Flow) => [
    // @ts-expect-error The input has another type.
    flow.call('a', double, 'one'),
    // @ts-expect-error An item has another type.
    flow.map('a', double, ['one']),
    // @ts-expect-error A candidate's input has another type.
    flow.first('a', { tasks: { a: { type: double, input: 'one' } } }),
    // @ts-expect-error A child cannot have a hook.
    flow.undo('a', double, 1, { onFinish: 'note' }),
  ]);
});

test("options override the task's own, and null leaves out its hook", async () => {
  const hooked = task<number, number>('double', () => 0, { onFailure: 'note' });
  const results = await resultOf(async (flow) => [
    await flow.call('a', where, undefined),
    await flow.call('b', where, undefined, { queue: 'other', tags: { team: 'shop' } }),
    await flow.call('c', hooked, 1, { onFailure: null }),
  ]);
  assert.deepEqual(results, [['own', {}], ['other', { team: 'shop' }], 2]);
});

test("a child's failure is the error of its result(), and fails the run without a retry", async () => {
  let caught!: TaskFailed;
  const job = await start(async (flow) => {
    await flow.call('first', double, -1).catch((error: TaskFailed) => (caught = error));
    await flow.map('second', double, [1, -2, -3]);
  });
  await assert.rejects(job.result(), { errorClass: 'TaskFailed', detail: /failed: cannot\ndouble -2$/ });
  assert.equal((await client.wait(job.id)).attempts, 3);
  assert.ok(caught instanceof TaskFailed);
  await assert.rejects(client.result(caught.taskId), { ...caught, message: caught.message });
  assert.equal(caught.errorClass, 'Declined');
});

test('a cancelled child rejects its join, and a failed child that is never joined rejects nothing', async () => {
  const job = await start(async (flow) => {
    await flow.start('ignored', double, -1);
    return flow.call('hang', hang, undefined).catch((error: TaskFailed) => error.status);
  });
  await waitsFor(job.id, 'children');
  await client.cancel((await changesOf(job.id)).find(({ name }) => name === 'hang')!.childId!);
  assert.equal(await job.result(), 'cancelled');
});

test('first returns a task, an event or a timeout, and narrows its value by key', async () => {
  const job = await start(async (flow) => {
    const slow = { type: hang, input: undefined };
    const { key, value } = await flow.first('task', {
      tasks: { slow, 7: { type: double, input: 1, priority: 9 } },
      events: ['stop'],
    });
    const won: number = key === '7' ? value : 0;
    const stopped = await flow.first('event', { tasks: { slow }, events: ['go', 'stop'] });
    const keys: 'slow' | 'go' | 'stop' = stopped.key;
    const late = await flow
      .first('late', { events: ['go'], timeout: '1d' })
      .catch((it) => it instanceof TimedOut);
    return [won, keys, stopped.value, late];
  });
  while (!(await changesOf(job.id)).some(({ name }) => name === 'event')) await sleep(10);
  await job.send('stop', 'now');
  await scheduler.skip('1d');
  assert.deepEqual(await job.result(), [2, 'stop', 'now', true]);
  const decision = (await changesOf(job.id)).findLast(({ name }) => name === 'task');
  assert.equal(decision?.value, '7');
});

test('compensations run newest first, also those of finished iterations, and only without a success', async () => {
  const legs = loop(async (leg: number, flow) => {
    await flow.undo('cancel', note, `leg ${leg}`);
    return leg === 2 ? flow.done() : leg + 1;
  });
  const saga = (last: number) => async (flow: Flow) => {
    await flow.loop('leg', 1, legs);
    await flow.call('caught', double, -1).catch(() => {});
    await flow.undo('refund', note, 'refund');
    await flow.call('last', double, last);
  };
  noted.length = 0;
  await resultOf(saga(1));
  await assert.rejects(resultOf(saga(-1)), TaskFailed);
  assert.deepEqual(noted, ['refund', 'leg 2', 'leg 1']);
});

test('a retry reuses the journal, and from runs a call and those after it again', async () => {
  let isBroken = true;
  const ran: string[] = [];
  const record = step((name: string) => ran.push(name));
  const job = await start(async (flow) => {
    for (const name of ['a', 'b']) await flow.step(name, record, name);
    return flow.call('double', double, isBroken ? -1 : 1);
  });
  await assert.rejects(job.result(), TaskFailed);
  isBroken = false;
  await assert.rejects(client.retry(job.id), /the child `double`/);
  await client.retry(job.id, { from: '/failed' });
  assert.equal(await client.result(job.id), 2);
  await client.retry(job.id, { from: 'b' });
  await client.result(job.id);
  assert.deepEqual(ran, ['a', 'b', 'b']);
  await assert.rejects(client.retry(job.id, { from: '' }), /from is empty/);
});

test('a map yields to the event loop, and is written in several batches', async () => {
  let hasYielded: boolean | undefined;
  const job = await start((flow) => {
    let hasTurned = false;
    setImmediate(() => (hasTurned = true));
    // Encoding the first input blocks for longer than a map may run without yielding.
    const first = {
      get slow() {
        return Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
      },
    };
    const last = {
      get seen() {
        return (hasYielded ??= hasTurned);
      },
    };
    return flow.map<unknown>('wide', 'unserved', [first, ...Array<number>(1_099).fill(0), last]);
  });
  await waitsFor(job.id, 'children');
  assert.equal(hasYielded, true);
  const children = (await changesOf(job.id)).filter(({ kind }) => kind === 'child');
  assert.equal(children.length, 1_101);
  await client.cancel(job.id);
  assert.equal((await client.wait(job.id)).status, 'cancelled');
});

test('a map with other inputs diverges', async () => {
  const job = await start(async (flow) => flow.map('all', double, [flow.context.attempt]));
  await waitsFor(job.id, 'diverged');
  assert.match((await client.get(job.id)).wait!.message, /map `all` with other inputs/);
  await client.cancel(job.id);
});

test('a map with another task type diverges', async () => {
  const job = await start(async (flow) =>
    flow.map('all', flow.context.attempt === 1 ? 'nested' : 'other', [1]),
  );
  await scheduler.skip(0);
  assert.match(
    (await client.get(job.id)).wait?.message ?? 'it has finished',
    /map `all` with other inputs or/,
  );
  await client.cancel(job.id);
});

test('a race that is too large for one write fails the run before it is sent', async () => {
  const text = 'x'.repeat(900_000);
  for (const candidate of [{ input: text }, { input: '', tags: { text } }]) {
    const tasks = Object.fromEntries([...'abcde'].map((key) => [key, { type: note, ...candidate }]));
    await assert.rejects(
      resultOf((flow) => flow.first('a', { tasks })),
      {
        detail: /_TOO_LARGE: the (inputs|options) of the tasks of `a` have 4500\d+ bytes/,
      },
    );
  }
});

test('bad arguments cannot be caught, fail the run with advice and create no child', async () => {
  const hooked = task<number, number>('double', () => 0, { onFinish: 'note' });
  const one = { type: double, input: 1 };
  const mistakes: [RegExp, (flow: Flow) => Promise<unknown>][] = [
    [/`a`: .* option onFinish; pass { onFinish: null }/, (flow) => flow.call('a', hooked, 1)],
    [/expected a task/, (flow) => flow.undo('a', double.run as never, 1)],
    [/input is an instance of Set/, (flow) => flow.call('a', 'note', new Set())],
    [/in step a\/1: input.at/, (flow) => flow.map('a', dated, [{ at: new Date() }, { at: 1 as never }])],
    [/input of `a\/1` has 1048578 bytes/, (flow) => flow.map('a', note, ['', 'x'.repeat(1 << 20)])],
    [/100001 items/, (flow) => flow.map('a', double, Array.from<number>({ length: 100_001 }))],
    [/not an array/, (flow) => flow.map('a', note, 'abc' as never)],
    [/handle .* is invalid/, (flow) => flow.join({ name: 'a' })],
    [/0 candidates/, (flow) => flow.first('a', { timeout: '1d' })],
    [/key `b` twice/, (flow) => flow.first('a', { tasks: { b: one }, events: ['b'] })],
    [/pass { type, input }/, (flow) => flow.first('a', { tasks: { b: double as never } })],
    [/flow.start or flow.map/, (flow) => Promise.all([flow.call('a', double, 1), flow.call('b', double, 2)])],
  ];
  for (const [detail, body] of mistakes) {
    const job = await start((flow) => body(flow).catch(() => 'caught'));
    await assert.rejects(job.result(), { detail });
    assert.deepEqual(await changesOf(job.id), []);
  }
});
