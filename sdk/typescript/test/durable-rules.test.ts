// Inputs, step options and warnings of durable functions, on a real scheduler with a simulated clock.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Fail, TaskFailed, Worker, durable, task, type DurableFlow, type StepContext } from 'dtask';
import { check, explore, startScheduler } from 'dtask/testing';

type Body = (flow: DurableFlow) => unknown;

/** Each test registers its function under the id of its task. */
const bodies = new Map<string, Body>();
const anything = durable('anything', (_: void, flow) => bodies.get(flow.context.taskId)!(flow), {
  retryOn: [RangeError],
});
const noted: unknown[] = [];
const note = task('note', (value: unknown) => void noted.push(value));
const listen = durable('listen', (_: void, flow) => flow.event('a/b'));
const nothing = () => {};
const shrinking = durable('shrinking', async (_: void, flow): Promise<unknown> => {
  for (const currency of await flow.step('before', () => ['EUR'])) {
    const input = [currency, flow.context.attempt === 1 ? 'a' : 'b'];
    await flow.step('unchecked', nothing);
    await flow.step('checked', nothing, { input });
    await flow.sleep('pause', '1s');
  }
  return null;
});
const disguised = durable('disguised', async (_: void, flow): Promise<unknown> => {
  const batch = { id: 7 };
  let cursor = '';
  for (const row of flow.context.attempt === 1 ? ['a', 'b'] : ['b']) {
    const file = '/tmp/row';
    cursor += 'x';
    await flow.step('literal', nothing, { input: 'row.txt' });
    await flow.step('outer', nothing, { input: { batch: batch.id } });
    await flow.step('inner', nothing, { input: [file] });
    await flow.step('assigned', nothing, { input: cursor });
    await flow.step('item', nothing, { input: row.length });
    for (let tries = 0; tries < 2; tries++) await flow.step('retried', nothing, { input: row.length });
    await flow.sleep('pause', '1s');
  }
  return null;
});
const forgetful = durable('forgetful', async (_: void, flow): Promise<unknown> => {
  const rows: string[] = [];
  await flow.step('list', () => rows.push('a'));
  const left = await flow.step('copy', () => rows);
  return flow.loop('each', 0, () => (left.shift() ? 0 : flow.done(null)));
});

const scheduler = await startScheduler({ clock: '2080-01-01T00:00:00Z' });
const client = new Client(scheduler);
const logged: string[] = [];
const worker = new Worker({
  servers: scheduler.servers,
  tasks: [anything, note, listen, shrinking, disguised, forgetful],
  notify: (line) => logged.push(line),
});
void worker.run();
after(async () => {
  await worker.stop();
  await scheduler.stop();
});

/** Runs a function for 1 minute of the scheduler's time. */
async function start(body: Body, type = anything) {
  const id = `rules-${bodies.size}`;
  bodies.set(id, body);
  const job = await client.submit(type, undefined, { id });
  while ((await client.get(id)).status === 'ready') await sleep(10);
  await scheduler.skip('1m');
  return job;
}

const resultOf = async (body: Body) => (await start(body)).result();
const logOf = ({ id }: { id: string }) => logged.filter((it) => it.startsWith(`task ${id} `)).join('\n');

test('calls with one name diverge if their list has changed', async () => {
  const calls: ((flow: DurableFlow, row: number) => unknown)[] = [
    (flow, row) => flow.step('pay', nothing, { input: new Set([BigInt(row)]) }),
    (flow, row) => flow.start('pay', note, row),
    (flow, row) => flow.loop('pay', row, flow.done),
  ];
  for (const call of calls) {
    const job = await start(async (flow) => {
      for (const row of flow.context.attempt === 1 ? [1, 2, 3] : [2, 3]) {
        await call(flow, row);
        await flow.sleep('pause', '1s');
      }
    });
    assert.match(logOf(job), /DIVERGED: .* `pay` another input/);
    await client.cancel(job.id);
  }
});

test('a replay warns once about steps that only their order tells apart', async () => {
  const job = await start(async (flow) => {
    for (const row of [1, 2, 3]) {
      await flow.step('bare', nothing);
      await flow.step('silenced', nothing, { anyInput: true });
      await flow.step('keys', nothing, { input: flow.isReplaying ? { row, a: 1 } : { a: 1, row } });
      await flow.now();
      await flow.sleep('pause', '1s');
    }
  });
  await job.result();
  assert.match(logOf(job), /^.*`bare` are matched by order only.*$/);
});

test('an input that hides its state counts as no input', async () => {
  const job = await start(async (flow) => {
    for (const row of ['1', '2']) {
      await flow.step('hidden', nothing, { input: { query: new URLSearchParams({ row }) } });
      await flow.step('visible', nothing, { input: { row, options: {}, at: new Date(0) } });
      await flow.sleep('pause', '1s');
    }
  });
  await job.result();
  assert.match(logOf(job), /^.*`hidden` are matched by order only.*$/);
});

test('check and the worker warn about a single call with another input, and the run continues', async () => {
  let price = 1;
  const job = await start(async (flow) => {
    const { id } = await flow.start('child', note, price, { anyInput: true });
    const paid = await flow.step('single', () => price, { input: price });
    await flow.event('go');
    assert.ok(id && !flow.isReplaying);
    return paid;
  });
  price = 2;
  const { problems, warnings } = await check({ tasks: [anything], client, print: nothing });
  assert.deepEqual([problems, warnings?.length], [[], 1]);
  assert.match(warnings![0]!.warning, /`single` has another input/);
  await job.send('go');
  assert.equal(await job.result(), 1);
  assert.match(logOf(job), /`single` has another input/);
});

test('a guard that was false stays false', async () => {
  const answers = await resultOf(async (flow) => {
    const before = flow.context.attempt > 1 && (await flow.changed('v2'));
    await flow.sleep('pause', '1s');
    return [before, await flow.loop('once', 0, async () => flow.done(await flow.changed('v2')))];
  });
  assert.deepEqual(answers, [false, false]);
});

test('a step uses its own retries, and its last error can be caught', async () => {
  const attempts: number[] = [];
  const caught = await resultOf((flow) => {
    const body = () => Promise.reject(new RangeError(`try ${attempts.push(flow.context.attempt)}`));
    return flow.step('charge', body, { retries: 2 }).catch(String);
  });
  assert.deepEqual([caught, attempts], ['RangeError: try 3', [1, 2, 3]]);
});

test("a step's timeout ends its subprocess, drops its late result and is never permanent by itself", async () => {
  const results = await resultOf(async (flow) => {
    const slow = () => once(spawn('sleep', ['60']), 'exit').then(([, signal]) => noted.push(signal));
    const error = await flow.step('slow', slow, { timeout: 20, retries: 0 }).catch((it: Error) => it.name);
    const { attempt } = flow.context;
    const timeout = attempt === 1 ? 20 : '30d';
    return [
      error,
      await flow.step(
        'again',
        ({ signal }) => Promise.resolve<unknown>(attempt > 1 || once(signal, 'abort')),
        { timeout },
      ),
    ];
  });
  assert.deepEqual([results, noted.at(-1)], [['StepTimeout', true], 'SIGTERM']);
});

test('unusable options and a changed input get a warning, and the step runs', async () => {
  const job = await start(async (flow) => {
    const order = { total: 100 };
    await flow.step('old', nothing, { maxAttempts: 1, timeout: 'soon' } as never);
    return flow.step('discount', () => (order.total -= 10), { input: order });
  });
  assert.equal(await job.result(), 90);
  assert.match(
    logOf(job),
    /unknown option maxAttempts.*\n.*option timeout.*\n.*`discount` has changed its input/,
  );
});

test('a race around a wait gets a warning: at once, or else when it ends', async () => {
  const { signal } = new AbortController();
  const timer = once(signal, 'expired');
  const direct = await start((flow) => Promise.race([timer, flow.event('direct')]));
  const wrapped = await start((flow) => Promise.race([flow.event('wrapped').then(String), timer]));
  const plain = await start((flow) => flow.event('plain'));
  assert.match(logOf(direct), /around the wait `direct` has no effect.*`timeout`/);
  signal.dispatchEvent(new Event('expired'));
  for (const { id } of [direct, wrapped, plain]) await client.cancel(id);
  assert.match(logOf(wrapped), /around the wait `wrapped`/);
  assert.equal(logOf(plain), '');
});

test('now and uuid are recorded, and a parent sends its child an event', async () => {
  const seen: unknown[] = [];
  const heard = await resultOf(async (flow) => {
    const child = await flow.start('child', listen, undefined);
    seen.push([(await flow.now()).toISOString(), await flow.uuid(), child.id]);
    await flow.step('send', () => client.send(child.id, 'a/b', 'hello'));
    return flow.join(child);
  });
  assert.deepEqual([heard, seen[0]], ['hello', seen[1]]);
});

test('the worker and the node escape a name alike, and first returns the key as it was given', async () => {
  const key = `/tmp/50%\u0085#${'😀'.repeat(30)}`;
  const job = await start((flow) => flow.first(key, { events: [key, `${key}2`] }));
  assert.equal(await job.send(key, 1), 'delivered');
  assert.deepEqual(await job.result(), { key, value: 1 });
});

test('a released compensation does not run', async () => {
  noted.length = 0;
  const saga: Body = async (flow) => {
    for (const leg of [1, 2]) await flow.undo('refund', note, leg);
    await flow.release('refund');
    await flow.sleep('pause', '1s');
    throw new Fail('no');
  };
  await assert.rejects(resultOf(saga), TaskFailed);
  assert.deepEqual(noted, [1]);
});

test('a paused run stops before its next step, and a retry keeps the key of a failed step', async () => {
  const keys: string[] = [];
  const job = await start(async (flow) => {
    await flow.step('build', async () => void (await client.pause(flow.context.taskId)));
    await flow.step('deploy', ({ idempotencyKey }) => assert.equal(keys.push(idempotencyKey), 2));
  });
  assert.equal(keys.length, 0);
  await client.resume(job.id);
  await assert.rejects(job.result(), TaskFailed);
  await client.retry(job.id);
  await client.result(job.id);
  assert.equal(keys[1], keys[0]);
});

test('a loop gets a copy of its initial state, or the state itself if JSON cannot hold it', async () => {
  const shared: number[] = [];
  const results = await resultOf(async (flow) => [
    await flow.loop('copy', shared, (state) => flow.done(state.push(1))),
    await flow.loop('big', 1n, (state) => flow.done(typeof state)),
  ]);
  assert.deepEqual([results, shared], [[1, 'bigint'], []]);
});

test('explore finds the variables that a step and a loop lose at a sleep', async () => {
  const lossy = durable('lossy', async (_: void, flow) => {
    let [total, pages] = [100, 0];
    await flow.step('discount', () => (total = 90));
    await flow.loop('pages', 1, (page) => (pages++, flow.done(page)));
    await flow.sleep('pause', '1d');
    return [total, pages];
  });
  const { assert: verify } = await explore(lossy, undefined);
  assert.throws(verify, /\[ 100, 0 ]\n.*no replay after a sleep: succeeded: \[ 90, 1 ]\n.*restores only/);
});

test('a guard is false before a step that may have used its key', async () => {
  const lose = () => Promise.reject(new RangeError('the reply was lost'));
  const steps = [
    [lose, true],
    [({ signal }: StepContext) => signal.aborted || lose(), true],
    [(_step: StepContext) => lose(), false],
    [(..._all: unknown[]) => lose(), false],
    [lose.bind(undefined), false],
  ] as const;
  for (const [body, isNew] of steps) {
    const deployed: Body = (flow) => (flow.context.attempt > 1 ? flow.changed('v2') : flow.step('pay', body));
    assert.equal(await resultOf(deployed), isNew, String(body));
  }
});

test('a list that shrinks from 2 items to 1 warns without an input, and diverges with one', async () => {
  const job = await start(nothing, shrinking);
  assert.match(logOf(job), /`unchecked` are matched by order only[^]*DIVERGED: .* `checked`/);
  assert.doesNotMatch(logOf(job), /`before`/);
  const { problems } = await check({ tasks: [shrinking], client, print: nothing });
  process.exitCode = 0;
  assert.match(problems[0]?.error ?? 'it passed', /DIVERGED: .* `checked`/);
  await client.cancel(job.id);
});

test('a list that shrinks from 2 items to 1 warns wherever its call is', async () => {
  const calls: ((flow: DurableFlow, row: string, index: number) => unknown)[] = [
    (flow, row) => flow.step('pay', () => row),
    (flow, row, index) => flow.step(`pay-${index}`, () => row),
    (flow, row) => flow.loop('pay', 0, () => flow.done(row)),
  ];
  for (const call of calls) {
    const lines: string[] = [];
    const job = await start(async (flow) => {
      for (const [index, row] of (flow.context.attempt === 1 ? ['a', 'b'] : ['b']).entries()) {
        await call(flow, row, index);
        await flow.sleep('pause', '1s');
      }
    });
    await job.result();
    for await (const text of client.logs(job.id)) lines.push(String(text));
    assert.match(lines.join(''), /`pay(-0)?` may be one of several in a loop/, String(call));
  }
});

test('an input that is the same for each item of a list gets a warning', async () => {
  const warned = logOf(await start(nothing, disguised)).matchAll(/`(\w+)` does not depend on the item/g);
  assert.deepEqual(new Set(Array.from(warned, (it) => it[1])), new Set(['literal', 'outer', 'inner']));
});

test('a step and a loop that change a variable of their function get a warning', async () => {
  const log = logOf(await start(nothing, forgetful));
  assert.match(
    log,
    /^.*step `list` changes the variable `rows`.*\n.*loop `each` changes the variable `left`.*$/,
  );
});

test('check replays a run with the time from which it moved', async (t) => {
  const payroll = durable('payroll', async (_: void, flow): Promise<unknown> => {
    await flow.step(`pay ${flow.context.movedFrom?.getUTCDate()}`, nothing);
    return flow.event('go');
  });
  const own = await startScheduler({ clock: '2026-01-01T00:00:00Z', tasks: [payroll] });
  const client = new Client(own);
  t.after(() => (client.close(), own.stop()));
  await own.setCalendar('bank', {});
  // January 3 is a Saturday.
  await client.schedule(
    'pay',
    { cron: '0 9 3 1 *', calendars: ['bank'], onClosed: 'next' },
    payroll,
    undefined,
  );
  await own.skip('5d');
  assert.equal((await client.get('pay')).runs, 1);
  assert.deepEqual((await check({ tasks: [payroll], client, print: nothing })).problems, []);
});
