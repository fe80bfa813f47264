// Calls whose meaning is clear are accepted, and a submit that would not do what it says is refused.
import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import { BatchRefused, Client, DTaskError, Submitted, steps, task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { kill, refusedBatch, start } from './kit.js';

const handlers = new EventEmitter();
const echo = task('echo', (value: unknown) => value);
const fails = task('fails', () => Promise.reject(new RangeError('no (error class: Other)')), { retries: 0 });
/** Submits its successor with these options, alone or in a batch. */
const chain = task(
  'chain',
  async ({ isBatch, ...options }: { isBatch?: boolean; id?: string; unique?: string }): Promise<void> => {
    const input = { ...options, ...(isBatch && { isBatch }) };
    await (isBatch
      ? client.submitBatch([{ type: chain, input, ...options }])
      : client.submit(chain, input, options));
  },
);
const restart = task('restart', async (): Promise<void> => void (await submitCycle()), { retries: 0 });
const submitCycle = () => client.submit(steps().add('a', restart, undefined), undefined, { unique: 'cycle' });
const scan = task('scan', async (_: void, { signal }) => {
  handlers.emit('started');
  await once(signal, 'abort');
  await sleep(1_000);
});
const scheduler = await startScheduler({ tasks: [echo, fails, chain, restart, scan] });
const { servers } = scheduler;
const client = new Client({ servers });
after(() => scheduler.stop());

/** Gets a value past the compiler, as in a JavaScript program. */
const untyped = (value: unknown) => value as never;
const at = new Date('2099-05-01T00:00:00Z');

test('the options of a submit also serve the later calls, unless those start work', async () => {
  const options = untyped({ id: 'shared', queue: 'default', retries: 1, timeout: '1m' });
  const job = await client.submit(echo, 1, options);
  assert.equal(await job.result(options), 1);
  for (const call of ['retry', 'trigger'] as const)
    await assert.rejects(client[call]('shared', options), /unknown option id/);
  for (const call of ['wait', 'lastResult', 'get', 'delete'] as const) await client[call]('shared', options);
});

test('a schedule takes options whose values ask for its own fire times', async () => {
  const hourly = await client.schedule(
    'hourly',
    untyped({ every: '1h', except: [], timezone: 'UTC' }),
    'idle',
    1,
  );
  const once = await client.schedule('once', untyped({ at, maxRuns: 1 }), 'idle', 1);
  assert.deepEqual([hourly.created, once.created], [true, true]);
});

test('an id that would move a task to another namespace is refused before anything is queued', async () => {
  const moved = /the id invoice\/42 would move .*queue: 'invoice\/mail'/;
  const options = { id: 'invoice/42', queue: 'mail' };
  await assert.rejects(client.submit('invoice', 1, options), moved);
  const items = [{}, options].map((it) => ({ type: 'invoice', input: 1, ...it }));
  await assert.rejects(client.submitBatch(items), moved);
  await assert.rejects(
    client.schedule('invoice/42', { every: '1h' }, 'invoice', 1, { queue: 'mail' }),
    moved,
  );
  assert.equal(await client.count({ type: 'invoice' }), 0);
});

test("an id can have the queue's namespace or the client's, or be the key of a step", async (t) => {
  assert.equal((await client.submit('idle', 1, { id: 'shop/1', queue: 'shop/mail' })).id, 'shop/1');
  const keyed = await client.submit('idle', 1, { id: 'shop/order:1:month/3/pay@1700000000000000' });
  assert.equal((await client.get(keyed.id)).queue, 'default');
  process.env['DTASK_NAMESPACE'] = 'shop';
  t.after(() => delete process.env['DTASK_NAMESPACE']);
  const inShop = new Client({ servers });
  t.after(() => inShop.close());
  assert.equal((await inShop.submit('idle', 1, { id: 'shop/2' })).id, '2');
  await assert.rejects(inShop.submit('idle', 1, { id: 'other/2' }), /namespace other/);
});

test('a reason keeps an ending that only looks like an error class', async () => {
  const { id } = await client.submit(fails, undefined);
  const workflow = await client.submit(steps().add('a', fails, undefined), undefined);
  await client.wait(workflow.id);
  const runs = [
    await client.wait(id),
    (await client.get(id)).lastRun,
    (await client.runs(id).next()).value,
    (await client.steps(workflow.id))['a'],
  ];
  assert.deepEqual(
    runs.map((it) => it?.reason),
    Array(4).fill('no (error class: Other)'),
  );
});

test('a unique key that would defeat a debounce is refused', async () => {
  const debounce = { key: 'k', in: '1h', overlap: 'buffer_latest' } as const;
  await assert.rejects(client.submit('index', 1, { ...debounce, unique: 'k' }), /keeps the first input/);
  const declared = task('reindex', () => {}, { unique: 'k' });
  await assert.rejects(client.submit(declared, undefined, debounce), /keeps the first input/);
  assert.equal((await client.submit('index', 1, debounce)).created, true);
  const replacing = { key: 'doc', in: '1h', overlap: 'buffer_one' } as const;
  for (const unique of ['doc', 'doc:7'])
    assert.equal((await client.submit('index', 1, { ...replacing, unique })).created, true);
  const cancelling = { ...replacing, unique: 'doc', overlap: 'cancel_running' } as const;
  await assert.rejects(client.submit('index', 1, cancelling), { reason: 'FIELD_INVALID' });
});

test("a handler's submit is refused if its own task would absorb it", async () => {
  for (const isBatch of [false, true]) {
    for (const options of [{ unique: 'a' }, { id: `own-${isBatch}` }]) {
      const job = await client.submit(chain, { ...options, ...(isBatch && { isBatch }) }, options);
      await assert.rejects(job.result(), /task chain was not created.*same (id|unique key).*throw Again/);
      assert.equal((await client.wait(job.id)).attempts, 1);
    }
  }
  await assert.rejects((await submitCycle()).result(), /task steps was not created/);
});

test('a handler can submit a duplicate of another task', async () => {
  await client.submit(chain, {}, { unique: 'held', at });
  await (await client.submit(chain, { unique: 'held' })).result();
});

test('a batch with a refusal rejects with every outcome, and its other tasks run', async () => {
  const inputs = ['first', 'x'.repeat(2 << 20), 'last'];
  const error = await client.submitMany(echo, inputs).catch((it: unknown) => it);
  assert.ok(error instanceof BatchRefused && error instanceof DTaskError);
  assert.equal(error.reason, 'PAYLOAD_TOO_LARGE');
  assert.match(error.message, /^1 of 3 tasks were refused.*item 1: .*DTASK_STORE/);
  const results = error.outcomes.map((it) => (it instanceof DTaskError ? it.reason : it.result()));
  assert.deepEqual(await Promise.all(results), ['first', 'PAYLOAD_TOO_LARGE', 'last']);
  assert.doesNotMatch(inspect(error), /Submitted/);
  const outcomes = await refusedBatch(client.submitBatch([{ type: echo, input: 1, priority: 99 }]));
  assert.equal((outcomes[0] as DTaskError).reason, 'FIELD_INVALID');
  assert.deepEqual(await client.submitMany(echo, []), []);
});

test('a submit and a batch wait for the unique key of a task that is being stopped', async () => {
  for (const unique of ['one', 'many']) {
    const [{ id }] = await Promise.all([
      client.submit(scan, undefined, { unique }),
      once(handlers, 'started'),
    ]);
    await client.cancel(id);
    const results =
      unique === 'one'
        ? [await client.submit(scan, undefined, { unique, at })]
        : await client.submitBatch([
            { type: echo, input: 1 },
            { type: scan, input: undefined, unique, at },
          ]);
    for (const it of results) assert.ok(it instanceof Submitted && it.created, inspect(it));
  }
});

test('a payload of any excessive size is PAYLOAD_TOO_LARGE', async () => {
  for (const mebibytes of [2, 9, 17]) {
    const error = await client.submit('idle', 'x'.repeat(mebibytes << 20)).catch((it: unknown) => it);
    assert.equal(error instanceof DTaskError && error.reason, 'PAYLOAD_TOO_LARGE');
  }
});

test('resultText returns the output of a command as it was printed', async (t) => {
  const worker = start('work', '--allow-exec', '--server', servers[0]);
  t.after(() => kill(worker));
  for (const text of ['hello', '007', 'one\ntwo', '1.10', '1234e56', '"a" and "b"', '']) {
    assert.equal(await client.resultText((await client.submit('exec', { argv: ['printf', text] })).id), text);
  }
  const whole = await client.submit('exec', { argv: ['printf', '%65535s'] });
  assert.equal(await whole.result(), ' '.repeat(65_535));
  const long = await client.submit('exec', { argv: ['seq', '200000'] });
  await assert.rejects(long.result(), /OUTPUT_TOO_LARGE/);
});

test('every read of a result reports the class of the error from its own field', async () => {
  const { id } = await client.submit(fails, undefined);
  const expected = { errorClass: 'RangeError', detail: 'no (error class: Other)' };
  for (const read of ['result', 'lastResult', 'resultText'] as const)
    await assert.rejects(client[read](id), expected);
  const workflow = await client.submit(steps().add('a', fails, undefined), undefined);
  await assert.rejects(workflow.lastResult(), { errorClass: 'RangeError' });
});

test('delays and timeouts use the real clocks', async (t) => {
  const before = new Date();
  t.mock.method(Date, 'now', () => 0);
  t.mock.method(performance, 'now', () => 0);
  const [later] = await client.submitBatch([{ type: 'idle', input: 1, in: '1h' }]);
  assert.ok(later instanceof Submitted);
  assert.ok((await client.get(later.id)).at! > before);
  await assert.rejects(later.result({ timeout: 20 }), { name: 'WaitTimeout' });
});
