// Client, tasks and worker against a real scheduler.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, DTaskError, Fail, TaskFailed, WaitTimeout, Worker, task } from 'dtask';
import { startScheduler, type Scheduler } from 'dtask/testing';

const double = task('double', (input: { value: number }, context) => {
  context.log('doubling', input.value);
  return { value: 2 * input.value, attempt: context.attempt };
});
const moody = task(
  'moody',
  (failures: number, { attempt, fencingToken }) => {
    if (attempt <= failures) throw new Error(`attempt ${attempt}`);
    return fencingToken;
  },
  { retries: 2, backoff: { kind: 'fixed', base: 10 } },
);
const strict = task('strict', () => {
  throw new Fail('never');
});
const patient = task('patient', async (_: void, { signal, log }) => {
  log('first');
  await sleep(300);
  log('second');
  await sleep(60_000, undefined, { signal });
});

let scheduler: Scheduler;
let client: Client;
let worker: Worker;
let working: Promise<void>;

before(async () => {
  scheduler = await startScheduler();
  client = new Client(scheduler);
  worker = new Worker({ ...scheduler, tasks: [double, moody, strict, patient], slots: 8, name: 'w1' });
  working = worker.run();
});

after(async () => {
  await worker.stop();
  await working;
  client.close();
  await scheduler.stop();
});

test("a submitted task runs, and its result is a value of the function's type", async () => {
  const accepted = await client.submit(double, { value: 21 });
  const result: { value: number; attempt: number } = await accepted.result({ timeout: '20s' });
  assert.deepEqual(result, { value: 42, attempt: 1 });
  const [execution] = await all(client.executions(accepted.id));
  assert.deepEqual([execution?.worker, execution?.status, execution?.output], ['w1', 'succeeded', result]);
  assert.deepEqual(await all(client.logs(accepted.id)), ['doubling 21\n']);
});

test('the same id and input is accepted once, another input is refused', async () => {
  const submit = (value: number) => client.submit(double, { value }, { id: 'once' });
  assert.deepEqual([(await submit(1)).created, (await submit(1)).created], [true, false]);
  assert.equal((await client.result<{ value: number }>('once')).value, 2);
  await assert.rejects(submit(2), (error) => {
    assert.ok(error instanceof DTaskError);
    assert.equal(error.reason, 'ID_CONFLICT');
    assert.match(error.advice, /use another id/);
    return true;
  });
});

test('errors are retried, Fail is not, and the last error comes to the caller', async () => {
  assert.equal(typeof (await (await client.submit(moody, 2)).result()), 'number');
  const failed = await client.submit(moody, 9);
  await assert.rejects(failed.result(), (error) => {
    assert.ok(error instanceof TaskFailed);
    assert.deepEqual([error.status, error.detail], ['failed', 'attempt 3']);
    return true;
  });
  const final = await client.submit(strict, undefined);
  await assert.rejects(final.result(), /never/);
  assert.equal((await client.get(final.id)).lastRun?.attempts, 1);
  assert.match((await all(client.logs(final.id))).join(''), /Fail: never\n +at .*cluster\.test/);
});

test('a wrong field is named, with the remedy', async () => {
  const wrong = client.schedule('wrong', { cron: '0 25 * * *' }, double, { value: 1 });
  await assert.rejects(wrong, (error) => {
    assert.ok(error instanceof DTaskError);
    assert.equal(error.reason, 'CRON_INVALID');
    assert.equal(error.fields[0]?.field, 'cron_expr');
    assert.match(error.message, /25 is above 23 \(use 0 to 23/);
    return true;
  });
  await assert.rejects(client.get('nobody-submitted-this'), { reason: 'NOT_FOUND' });
  await assert.rejects(client.submit(double, { value: 1 }, { priority: 1.5 }), /1.5 is not an integer/);
  const overlap = 'sometimes' as 'skip';
  await assert.rejects(
    client.submit(double, { value: 1 }, { overlap }),
    /invalid value sometimes; expected one of allow, skip/,
  );
});

test('a schedule is made, changed by the same call, paused, resumed, triggered and deleted', async () => {
  const at = (hour: number) => ({ cron: `0 ${hour} * * *`, timezone: 'Europe/Paris' });
  assert.equal((await client.schedule('nightly', at(2), double, { value: 1 })).created, true);
  assert.equal((await client.schedule('nightly', at(2), double, { value: 1 })).created, false);
  await client.schedule('nightly', at(3), double, { value: 5 }, { retries: 7 });
  const changed = await client.get('nightly');
  assert.deepEqual([changed.cron, changed.input, changed.retries], ['0 3 * * *', { value: 5 }, 7]);
  assert.ok(changed.nextRunAt! > new Date());
  assert.equal((await client.pause('nightly', { note: 'holidays' })).paused?.note, 'holidays');
  assert.equal((await client.resume('nightly')).paused, undefined);
  const { lastRun } = await client.trigger('nightly');
  assert.deepEqual(await client.result('nightly', { run: lastRun!.run }), { value: 10, attempt: 1 });
  await client.retry('nightly');
  assert.deepEqual(await client.result('nightly'), { value: 10, attempt: 1 });
  assert.deepEqual(
    (await all(client.runs('nightly'))).map(({ cause }) => cause),
    ['retry', 'trigger'],
  );
  await client.delete('nightly');
  await assert.rejects(client.get('nightly'), { reason: 'NOT_FOUND' });
});

test('tasks run later, and again and again', async () => {
  const begun = Date.now();
  const soon = await client.submit(double, { value: 3 }, { in: '700ms' });
  assert.equal((await soon.result()).value, 6);
  assert.ok(Date.now() - begun >= 700);
  const pulse = await client.schedule('pulse', { every: '1s', maxRuns: 2 }, double, { value: 4 });
  while ((await client.get('pulse')).status !== 'succeeded') await sleep(100);
  assert.equal((await all(client.runs(pulse.id))).length, 2);
});

test('a log is followed as it is written, and a cancelled function ends by its signal', async () => {
  const { id } = await client.submit(patient, undefined);
  const read: string[] = [];
  for await (const piece of client.logs(id, { follow: true })) {
    read.push(piece);
    if (read.join('').endsWith('second\n')) await client.cancel(id);
  }
  assert.match(read.join(''), /^first\nsecond\nAbortError/);
  await assert.rejects(
    client.result(id),
    (error) => error instanceof TaskFailed && error.status === 'cancelled',
  );
});

test('a wait has a time and a signal', async () => {
  const { id } = await client.submit('nobody-runs-this', null);
  await assert.rejects(client.result(id, { timeout: 50 }), WaitTimeout);
  const begun = performance.now();
  const signal = AbortSignal.timeout(100);
  await assert.rejects(client.result(id, { signal }), { name: 'TimeoutError' });
  assert.ok(performance.now() - begun < 2_000);
  assert.equal((await client.get(id)).wait?.code, 'no_worker_for_type');
  await client.cancel(id);
});

test('`recurring: false` lists only one-off tasks', async () => {
  const tags = { mixed: 'yes' };
  await client.schedule('mixed', { cron: '0 6 29 2 *' }, double, { value: 1 }, { tags });
  const { id } = await client.submit(double, { value: 1 }, { tags });
  const ids = (await all(client.list({ tags, recurring: false }))).map((task) => task.id);
  assert.deepEqual(ids, [id]);
  await client.delete('mixed');
});

test('many tasks are submitted at once, and listed page by page', async () => {
  const inputs = Array.from({ length: 120 }, (_, value) => ({ value }));
  const accepted = await client.submitMany(double, inputs, { tags: { batch: 'a' } });
  assert.equal(accepted.filter((it) => !(it instanceof Error)).length, 120);
  const ids = new Set((await all(client.list({ tags: { batch: 'a' } }))).map(({ id }) => id));
  assert.equal(ids.size, 120);
  await assert.rejects(client.submitMany('bad\u0000name', [1]), { reason: 'FIELD_INVALID' });
});

async function all<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const list: Item[] = [];
  for await (const item of items) list.push(item);
  return list;
}
