// Steps, saved data and `Again`: without a scheduler, and with one whose time skips.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Again, Client, TaskFailed, steps, task } from 'dtask';
import { attempt, run, startScheduler } from 'dtask/testing';

const poll = task(
  'poll',
  (_: void, { saved = 0, save }) => {
    const times = Number(saved) + 1;
    save(times);
    if (times < 3) throw new Again('1h');
    return times;
  },
  { retries: 0 },
);
let calls: string[] = [];
const double = task(
  'double',
  (_: void, { step, upstreams }) => {
    calls.push(step);
    if (calls.join() === 'first,second') throw new Error('once');
    return 2 * Number(Object.values(upstreams)[0]?.value ?? 1);
  },
  { retries: 0 },
);

const scheduler = await startScheduler({ clock: '2026-01-01T00:00:00Z', tasks: [poll, double] });
const client = new Client(scheduler);
after(() => scheduler.stop());

test('Again waits as asked, and costs no retry', async () => {
  const polled = await client.submit(poll, undefined);
  const next = await client.submit(double, undefined, { afterTask: [polled.id] });
  assert.deepEqual(await scheduler.skip('119m'), new Date('2026-01-01T01:59:00Z'));
  assert.equal((await client.get(polled.id)).status, 'waiting');
  await scheduler.skip('2m');
  assert.deepEqual([await polled.result(), await next.result()], [3, 6]);
});

test('a retry goes on at the failed step', async () => {
  calls = [];
  const both = steps()
    .add('first', double, undefined)
    .add('second', double, undefined, { after: ['first'] });
  // @ts-expect-error a step that there is not
  both.add('third', double, undefined, { after: ['secnod'] });
  const accepted = await client.submit(both, undefined);
  await assert.rejects(accepted.result(), TaskFailed);
  await client.retry(accepted.id);
  await accepted.result();
  assert.deepEqual(calls, ['first', 'second', 'second']);
  assert.equal(await client.output((await client.steps(accepted.id))['second']!.execution!), 4);
});

test('a task waits for its labels until its queue timeout', async () => {
  const accepted = await client.submit(poll, undefined, { require: { gpu: 'a100' }, queueTimeout: '1m' });
  assert.equal((await client.get(accepted.id)).wait?.code, 'no_worker_for_labels');
  await scheduler.skip('2m');
  await assert.rejects(accepted.result({ timeout: '30s' }), /queue_timeout/);
});

test('a broadcast has its results in its steps', async () => {
  const accepted = await client.submit(double, undefined, { broadcast: true });
  assert.equal((await client.wait(accepted.id, { timeout: '30s' })).status, 'succeeded');
  await assert.rejects(accepted.result(), /client\.steps\(id\)/);
  const [step] = Object.values(await client.steps(accepted.id));
  assert.equal(await client.output(step!.execution!), 2);
});

test('options that no compiler has seen are understood, or refused by name', async () => {
  const submit = (options: object) => client.submit('other', undefined, options);
  const { id } = await submit({ id: 'once', delivery: 'at-most-once' });
  assert.equal((await submit({ id, delivery: 'at_most_once' })).created, false);
  await assert.rejects(submit({ after_task: [id] }), /unknown option after_task; .*afterTask/);
  await assert.rejects(submit({ backoff: { delay: 5 } }), /unknown option delay/);
  await assert.rejects(submit({ require: 'a=b' }), /require must be an object such as \{/);
  const when = { every: '1h', max_runs: 1 };
  await assert.rejects(client.schedule('hourly', when, 'other', undefined), /unknown option max_runs/);
});

test('without a scheduler a function is given, and hands on, the same', async () => {
  const { outcome, againAfter, saved } = await attempt(poll, undefined, { saved: 1 });
  assert.deepEqual([outcome, againAfter, saved], ['interrupted', 3_600_000, 2]);
  assert.equal(await run(poll, undefined), 3);
  assert.equal(await run(double, undefined, { upstreams: { first: 21 } }), 42);
  const hoard = task('hoard', (_: void, { save }) => save('x'.repeat(20_000)));
  await assert.rejects(run(hoard, undefined), /SAVED_TOO_LARGE/);
});
