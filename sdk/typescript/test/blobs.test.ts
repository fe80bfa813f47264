// Values above 60 KiB travel through a store, wherever they cross the cluster.
import assert from 'node:assert/strict';
import { constants } from 'node:buffer';
import { createHash } from 'node:crypto';
import {
  chmodSync,
  chownSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { after, before, test, type TestContext } from 'node:test';
import fc from 'fast-check';
import { Client, DTaskError, FolderStore, StoreError, Worker, durable, loop, step, steps, task } from 'dtask';
import type { Outcome, Runnable, Steps, Store, Submitted, Task } from 'dtask';
import { capture, check, explore, inline, run, startScheduler, type Scheduler } from 'dtask/testing';
import { temporary, until } from './kit.js';

const MIB = 1 << 20;
const folder = temporary();
const store = new FolderStore(folder);
const big = (letter: string, size = MIB + 10) => letter.repeat(size);
const keyOf = (value: unknown) => createHash('sha256').update(JSON.stringify(value)).digest('hex');
const fileOf = (value: unknown) => join(folder, keyOf(value).slice(0, 2), keyOf(value));
/** Keeps a failed assertion from printing megabytes. */
const same = (actual: unknown, expected: unknown) => assert.equal(keyOf(actual), keyOf(expected));
const isStoreError = (reason: string) => (error: unknown) =>
  error instanceof StoreError && error.reason === reason;

const echo = task('echo', (value: unknown) => value);
const make = task('make', (letter: string) => big(letter));
const sizes = task('sizes', (own: string, { upstreams }) => [own, upstreams['first']!.value].map(keyOf));
const outcomes: unknown[] = [];
const hook = task('hook', ({ input, result }: Outcome) => void outcomes.push([input, result]));

let scheduler: Scheduler;
let client: Client;
let plain: Client;
before(async () => {
  scheduler = await startScheduler({ tasks: [echo, make, sizes, hook], store });
  [client, plain] = [new Client(scheduler), new Client({ servers: scheduler.servers })];
});
after(async () => {
  await scheduler.stop();
  rmSync(folder, { recursive: true });
});

function work(t: TestContext, tasks: Runnable[], store?: Store): Worker {
  const worker = new Worker({ servers: scheduler.servers, tasks, store, notify() {}, drainTimeout: 0 });
  void worker.run();
  t.after(() => worker.stop());
  return worker;
}

async function all<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

async function stored(id: string): Promise<string> {
  return (await fetch(`${scheduler.page}/v1/tasks/${id}`)).text();
}

test('an input and a result of 3 MiB arrive through every reader, and the node holds neither', async () => {
  const value = { text: big('é', 1.5 * MIB) };
  const job = await client.submit(echo, value, { id: 'readers', tags: { test: 'readers' } });
  const pushedOrRead = await job.result();
  const [execution] = await all(client.executions(job.id));
  const [listed] = await all(client.list({ tags: { test: 'readers' }, withInput: true }));
  const reads = [client.result(job.id), client.lastResult(job.id), client.output(execution!.id)];
  const { input } = await client.get(job.id);
  for (const it of [pushedOrRead, execution!.output, listed!.input, input, ...(await Promise.all(reads))])
    same(it, value);
  same(JSON.parse(await client.resultText(job.id)), value);
  assert.ok((await stored(job.id)).length < 5_000);
  assert.equal(
    (await client.submit(echo, value, { id: 'readers', tags: { test: 'readers' } })).created,
    false,
  );
});

test('the reference and the file have the format that the Python SDK uses', async () => {
  const key = 'fa23814008e2e63c8d6e618a5c1dbfcd0f291f4e68f565280ee9edf77ef8e3bb';
  const { id } = await client.submit('unserved', big('a', 61_439));
  assert.equal(atob(JSON.parse(await stored(id)).payload.base64), `dtask-blob:sha256:${key}:61441`);
  assert.equal(readFileSync(join(folder, key.slice(0, 2), key), 'utf8'), `"${big('a', 61_439)}"`);
  same((await plain.get((await client.submit('unserved', big('a', 61_438))).id)).input, big('a', 61_438));
});

test('values around the threshold, and values that look like references, arrive unchanged', async () => {
  const reference = `dtask-blob:sha256:${keyOf(big('a', 61_439))}:61441`;
  const padded = fc.tuple(
    fc.string({ unit: 'grapheme', maxLength: 4 }),
    fc.integer({ min: 61_420, max: 61_445 }),
  );
  const values = fc.sample(padded, { seed: 69, numRuns: 30 }).map(([end, size]) => big('x', size) + end);
  const inputs = [reference, { reference }, reference.repeat(1_000), ...values];
  const jobs = (await client.submitMany(echo, inputs)) as Submitted[];
  same(await Promise.all(jobs.map((it) => it.result())), inputs);
});

test('batches, schedules, updates, triggers, retries and calls by name take large inputs', async () => {
  const items = [...'bcdef'].map((letter) => ({ type: 'echo', input: big(letter) }));
  const jobs = (await client.submitBatch(items)) as Submitted[];
  for (const [at, job] of jobs.entries()) same(await job.result(), items[at]!.input);
  await client.retry(jobs[0]!.id, { payload: big('g') });
  same(await client.result(jobs[0]!.id), big('g'));
  for (const _ of [1, 2]) await client.schedule('yearly', { every: '365d' }, echo, big('h'));
  assert.equal((await client.trigger('yearly')).revision, 1);
  same(await client.result('yearly'), big('h'));
  same((await client.update('yearly', { input: big('i') })).input, big('i'));
  await client.trigger('yearly');
  same(await client.result('yearly'), big('i'));
});

test('the input of a command stays in the cluster, which must read it', async () => {
  const command = (letter: string) => ({ argv: ['cat'], stdin: big(letter, 100_000) });
  const { id } = await client.submit('exec', command('a'), { in: '1h' });
  await client.update(id, { input: command('b') });
  same((await plain.get(id)).input, command('b'));
});

test('steps, upstreams and hooks get large values, and a workflow can be submitted again', async () => {
  const workflow = steps()
    .add('first', make, 'j')
    .add('second', sizes, big('k'), { after: ['first'] });
  same(await (await client.submit(workflow, undefined)).lastResult(), [keyOf(big('k')), keyOf(big('j'))]);
  await assert.rejects(plain.submit(workflow, undefined), /DTASK_STORE/);
  same(await (await client.submit(steps().add('only', make, 'l'), undefined)).lastResult(), big('l'));
  await client.submit(echo, big('m'), { onFinish: hook });
  await until(() => outcomes.length > 0);
  same(outcomes, [[big('m'), big('m')]]);
});

test('smaller values are stored where a broadcast or a whole workflow has a lower limit', async () => {
  const input = big('L', 50_000);
  const broadcast = await client.submit(echo, input, { broadcast: true, in: '1h' });
  same((await client.get(broadcast.id)).input, input);
  let workflow: Steps<string> = steps();
  for (let at = 0; at < 25; at++) workflow = workflow.add(`s${at}`, echo, input);
  same(
    Object.values(await (await client.submit(workflow, undefined)).lastResult<object>()),
    Array(25).fill(input),
  );
});

const produce = step(([letter, length]: Parameters<typeof big>) => big(letter, length));
const twice = loop(async (state: string, flow) => {
  if (!state) return big('s');
  await flow.call('inside', echo, 1);
  return flow.done(state);
});
const everything = durable('everything', async (input: string, flow) => {
  const stepped = await flow.step('step', produce, ['n', 5 * MIB]);
  const called = await flow.call('call', echo, big('o'));
  const mapped = await flow.map('map', echo, [big('p'), 'small', big('q')]);
  const { value: won } = await flow.first('race', { tasks: { only: { type: echo, input: big('r') } } });
  const looped = await flow.loop('loop', '', twice);
  await flow.undo('undo', echo, big('t'));
  return [input, stepped, called, mapped, won, looped, await flow.event('early'), await flow.event('late')];
});

test('a durable function has large steps, children, maps, races, loops and events', async (t) => {
  const job = await client.submit(everything, big('u'));
  assert.equal(await job.send('early', big('v')), 'buffered');
  work(t, [everything], store);
  await until(async () => (await all(client.journal(job.id))).some(({ name }) => name === 'late'), 300);
  const unwritable = new Client({
    ...scheduler,
    store: { get: (key) => store.get(key), put: () => assert.fail() },
  });
  assert.deepEqual(await check({ tasks: [everything], client: unwritable, print() {} }), {
    runs: 1,
    problems: [],
  });
  await job.send('late', big('w'));
  const mapped = [big('p'), 'small', big('q')];
  same(await job.result(), [
    big('u'),
    big('n', 5 * MIB),
    big('o'),
    mapped,
    ...[...'rsvw'].map((it) => big(it)),
  ]);
  same((await all(client.journal(job.id))).find(({ name }) => name === 'step')!.value, big('n', 5 * MIB));
});

test('a run continues when a store is switched on, although its inputs would now be stored', async (t) => {
  const size = task('size', (text: string) => text.length);
  const input = big('x', 100_000);
  const midway = durable('midway', async (_: void, flow) => {
    const results = [await flow.call('same', size, input), await flow.call('same', size, `${input}y`)];
    return [...results, ...(await flow.map('map', size, [input])), await flow.event('go')];
  });
  const without = work(t, [midway, size]);
  const job = await client.submit(midway, undefined);
  await until(async () => (await all(client.journal(job.id))).some(({ name }) => name === 'go'));
  await without.stop();
  work(t, [midway, size], store);
  await job.send('go', 1);
  assert.deepEqual(await job.result({ timeout: '30s' }), [100_000, 100_001, 100_000, 1]);
});

test('a reader without a store, or with a missing or damaged value, gets a StoreError', async () => {
  const value = big('y');
  const job = await client.submit(echo, value);
  await job.result();
  const expect = async (reader: Client, reason: string) => {
    await assert.rejects(reader.result(job.id), isStoreError(reason));
    await assert.rejects(reader.resultText(job.id), isStoreError(reason));
    const [info, [execution]] = [await reader.get(job.id), await all(reader.executions(job.id))];
    assert.equal(JSON.parse(JSON.stringify(info)).status, 'succeeded');
    assert.throws(() => info.input, isStoreError(reason));
    assert.throws(() => execution!.output, isStoreError(reason));
  };
  await expect(plain, 'STORE_NOT_CONFIGURED');
  for (const damaged of [JSON.stringify(big('z')), '']) {
    writeFileSync(fileOf(value), damaged);
    await expect(client, 'BLOB_DAMAGED');
  }
  rmSync(fileOf(value));
  await expect(client, 'BLOB_MISSING');
});

test('a value that Node.js cannot hold as a string is not downloaded', async () => {
  const payload = `dtask-blob:sha256:${keyOf(1)}:${constants.MAX_STRING_LENGTH + 1}`;
  const body = JSON.stringify({ id: 'huge', type: 'unserved', payload: { base64: btoa(payload) } });
  await fetch(`${scheduler.page}/v1/tasks`, {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body,
  });
  const info = await client.get('huge');
  assert.throws(() => info.input, isStoreError('BLOB_TOO_LARGE'));
});

test('a worker without the value never calls the handler, and retries whatever the rules say', async (t) => {
  const options = { retries: 1, backoff: { base: 1 }, noRetryOn: [Error] };
  const picky = task<string>('picky', () => assert.fail('the handler ran'), options);
  const follower = task('follower', (_: void, { upstreams }) => upstreams['first']!.value, options);
  work(t, [picky, follower]);
  const job = await client.submit(picky, big('A'));
  await assert.rejects(job.result(), { errorClass: 'StoreError', detail: /without a store.*DTASK_STORE/ });
  assert.equal((await client.wait(job.id)).attempts, 2);
  const workflow = steps()
    .add('first', make, 'B')
    .add('second', follower, undefined, { after: ['first'] });
  const { id } = await client.submit(workflow, undefined);
  await assert.rejects(client.result(id), { errorClass: 'StoreError' });
  assert.equal((await client.wait((await client.steps(id))['second']!.taskId)).attempts, 2);
});

test('a durable function cannot catch the loss of a recorded value', async (t) => {
  const catching = durable('catching', async (_: void, flow) => {
    const value = await flow.step('step', produce, ['C']).catch(() => 'caught');
    await flow.event('go');
    return value.slice(0, 6);
  });
  work(t, [catching], store);
  const job = await client.submit(catching, undefined, { retries: 0 });
  await until(async () => (await all(client.journal(job.id))).some(({ name }) => name === 'go'));
  rmSync(fileOf(big('C')));
  await job.send('go');
  await assert.rejects(job.result(), { errorClass: 'StoreError', detail: /is not in the store/ });
});

test('a store that fails briefly costs no attempt, and repeats no handler or step', async (t) => {
  let [requests, runs] = [0, 0];
  const fail = () => assert.equal(++requests % 3, 0);
  const flaky: Store = {
    put: (...given) => (fail(), store.put(...given)),
    get: async (key) => (fail(), store.get(key)),
  };
  const once = task('once', (text: string) => text + ++runs, { retries: 0 });
  const count = step(() => big('D') + ++runs);
  const stepping = durable('stepping', (_: void, flow) => flow.step('step', count), {
    retries: 0,
  });
  work(t, [once, stepping], flaky);
  same(await (await client.submit(once, big('D'))).result(), `${big('D')}1`);
  same(await (await client.submit(stepping, undefined)).result(), `${big('D')}2`);
  assert.equal(requests, 12);
});

test('a store that hangs does not outlast a timeout, and one that is down submits nothing', async (t) => {
  const slow = task('slow', () => big('E'), { retries: 0, timeout: '1s' });
  work(t, [slow], { put: () => new Promise(() => {}), get: () => undefined });
  const failed = assert.rejects((await client.submit(slow, undefined)).result(), /timed out/);
  const down = new Client({
    ...scheduler,
    store: { put: () => Promise.reject(new Error('503')), get: () => undefined },
  });
  await assert.rejects(down.submit(echo, big('F'), { id: 'down' }), {
    reason: 'STORE_UNAVAILABLE',
    message: /503/,
  });
  await assert.rejects(client.get('down'), { reason: 'NOT_FOUND' });
  await failed;
});

test('without a store, each error about a size points to the store', async (t) => {
  const tasks: Task<void, any>[] = [
    task('result', () => big('G')),
    durable('step', (_: void, flow) => flow.step('step', produce, ['G', 5 * MIB])),
    durable('child', (_: void, flow) => flow.call('child', echo, big('G'))),
  ];
  work(t, tasks);
  for (const it of tasks)
    await assert.rejects((await plain.submit(it, undefined)).result(), /TOO_LARGE.*DTASK_STORE/);
  for (const size of [2 * MIB, 17 * MIB])
    await assert.rejects(plain.submit(echo, big('G', size)), /DTASK_STORE/);
  await assert.rejects(plain.submitMany(echo, [big('G')]), /DTASK_STORE/);
  const { id } = await plain.submit(tasks[1]!, undefined, { in: '1h' });
  await assert.rejects(plain.send(id, 'event', big('G', MIB / 2)), /DTASK_STORE/);
});

test('the testing kit has the limits of a program with or without a store', async () => {
  same(await run(echo, big('H'), { store }), big('H'));
  await assert.rejects(run(echo, big('H')), /RESULT_TOO_LARGE/);
  for (const begin of [() => inline({ tasks: [echo], store }), capture]) {
    const recording = begin();
    try {
      const job = await client.submit(echo, big('I'));
      same(recording.submitted[0]!.input, big('I'));
      if (begin !== capture) same(await job.result(), big('I'));
      await assert.rejects(plain.submit(echo, big('I')), { reason: 'PAYLOAD_TOO_LARGE' });
    } finally {
      recording.restore();
    }
  }
  const copy = step((text: string) => text);
  const explored = durable(
    'explored',
    async (text: string, flow) => (await flow.step('step', copy, text)).length,
  );
  assert.equal((await explore(explored, big('J'), { store })).scenarios[0]!.status, 'succeeded');
});

test('DTASK_STORE is the default store, and null turns it off', async (t) => {
  process.env['DTASK_STORE'] = folder;
  t.after(() => delete process.env['DTASK_STORE']);
  const { servers } = scheduler;
  same(await (await new Client({ servers }).submit(echo, big('K'))).result(), big('K'));
  await assert.rejects(new Client({ servers, store: null }).submit(echo, big('K')), DTaskError);
});

test('a store without put and get is refused', async () => {
  for (const invalid of ['/mnt/values', { get: store.get }, false, 0, '']) {
    const config = { servers: scheduler.servers, store: invalid } as {};
    assert.throws(() => new Worker({ ...config, tasks: [echo] }), /put and get.*new FolderStore/);
    assert.throws(() => new Client(config), /put and get/);
    await assert.rejects(run(echo, 1, { store: invalid as never }), /put and get/);
  }
});

test('no reader without the store takes a reference for the value', async (t) => {
  const missing = isStoreError('STORE_NOT_CONFIGURED');
  const seen: Outcome[] = [];
  const bare = task('bare-hook', (outcome: Outcome) => void seen.push(outcome));
  const parent = durable('bare-parent', (_: void, flow) =>
    flow.call('child', make, 'N').catch(() => 'caught'),
  );
  const waiter = durable('bare-waiter', (_: void, flow) => flow.event('go').catch(() => 'caught'));
  const follower = task('bare-follower', (id: string, { upstreams }) => upstreams[id]!.result!(plain));
  work(t, [bare, parent, waiter, follower]);

  const pushed = await plain.submit(make, 'N');
  await assert.rejects(pushed.result(), missing);
  await assert.rejects(plain.output((await all(plain.executions(pushed.id)))[0]!.id), missing);
  await assert.rejects((await plain.submit(steps().add('a', make, 'N'), undefined)).lastResult(), missing);

  await client.submit(echo, big('N'), { id: 'bare-input', onFinish: bare });
  await until(() => seen.length > 0);
  assert.throws(() => seen[0]!.input, missing);
  assert.throws(() => seen[0]!.result, missing);
  const [listed] = await all(plain.list({ prefix: 'bare-input', withInput: true }));
  assert.throws(() => listed!.input, missing);

  const jobs = [
    await plain.submit(parent, undefined, { retries: 0 }),
    await plain.submit(waiter, undefined, { retries: 0 }),
    await plain.submit(follower, pushed.id, { retries: 0, afterTask: [pushed.id] }),
  ];
  await client.send(jobs[1]!.id, 'go', big('N'));
  for (const job of jobs)
    await assert.rejects(job.result(), { errorClass: 'StoreError', detail: /without a store/ });
  const settled = (await all(plain.journal(jobs[0]!.id))).find(({ action }) => action === 'succeeded');
  assert.throws(() => settled!.value, missing);
});

test('a task that was submitted before the store was configured stays a repeat', async () => {
  const [input, id] = [big('L', 100_000), 'before-the-store'];
  await plain.submit(echo, input, { id });
  const [batched] = await client.submitBatch([{ type: echo, input, id }]);
  assert.deepEqual(
    [(await client.submit(echo, input, { id })).created, (batched as Submitted).created],
    [false, false],
  );
  for (const other of [big('M', 100_000), big('M'), big('M', 17 * MIB)])
    await assert.rejects(client.submit(echo, other, { id }), { reason: 'ID_CONFLICT' });
});

test('the result of a finished task can be read without any time to wait', async () => {
  const job = await client.submit(echo, 'ready');
  await job.result();
  // A busy node is likely to report the task as not done.
  const reads = Array.from({ length: 200 }, () => client.result(job.id, { timeout: 0 }));
  assert.deepEqual(await Promise.all(reads), Array(200).fill('ready'));
});

test('a folder renews and repairs a value, leaves no temporary file, and takes only hashes as keys', async () => {
  const own = join(folder, 'new', 'store');
  const [fresh, key, bytes] = [new FolderStore(own), keyOf(7), Buffer.from('7')];
  const file = join(own, key.slice(0, 2), key);
  assert.equal(await fresh.get(key), undefined);
  await Promise.all([1, 2, 3].map(() => fresh.put(key, bytes)));
  writeFileSync(file, '8');
  utimesSync(file, 1, 1);
  await fresh.put(key, bytes);
  assert.deepEqual([await fresh.get(key), statSync(file).mtimeMs > 1_000], [bytes, true]);
  const modes = [own, join(file, '..'), file].map((it) => statSync(it).mode & 0o777);
  assert.deepEqual(modes, [0o700, 0o700, 0o600]);
  rmSync(file);
  mkdirSync(file);
  await assert.rejects(fresh.put(key, bytes), { code: 'EISDIR' });
  assert.deepEqual(readdirSync(own), [key.slice(0, 2)]);
  await assert.rejects(fresh.get('../other'), /invalid key/);
});

test('files get the group and permissions of an existing folder', async () => {
  const [uid, gid] = process.geteuid!()
    ? [process.geteuid!(), Math.max(...process.getgroups!())]
    : [65534, 65533];
  for (const mode of [0o700, 0o750, 0o755, 0o2770]) {
    const [own, key] = [join(folder, `shared-${mode}`), keyOf(7)];
    mkdirSync(own);
    chownSync(own, uid, gid);
    chmodSync(own, mode);
    await new FolderStore(own).put(key, Buffer.from('7'));
    const [inner, file] = [statSync(join(own, key.slice(0, 2))), statSync(join(own, key.slice(0, 2), key))];
    assert.deepEqual([inner.mode & 0o7777, file.mode & 0o7777], [mode, mode & 0o666]);
    assert.deepEqual([inner.uid, inner.gid, file.uid, file.gid], [uid, gid, uid, gid]);
  }
});
