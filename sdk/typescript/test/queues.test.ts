// Queue controls, bulk actions, updates, progress and events against a real scheduler.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { after, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Server, ServerCredentials, loadPackageDefinition } from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { Client, task, type Events } from 'dtask';
import { startScheduler } from 'dtask/testing';

const echo = task('echo', (value: number) => value);
const fails = task('fails', () => Promise.reject(new Error('no')), { retries: 0 });
const busy = task('busy', async (_: void, { progress, signal }) => {
  progress(40, 'copying', { files: 2 });
  await sleep(60_000, undefined, { signal });
});
const scheduler = await startScheduler({ tasks: [echo, fails, busy] });
const client = new Client(scheduler);
after(() => scheduler.stop());

test('a purge leaves running tasks, schedules and other queues, and counts follow it', async () => {
  const [queue, options] = [client.queue('mail'), { queue: 'mail' }];
  const running = await client.submit(busy, undefined, options);
  while (!(await running.progress())) await sleep(20);
  assert.equal((await queue.pause({ note: 'relay down' })).paused?.note, 'relay down');
  await client.submit(echo, 1, options);
  await client.submit(echo, 2, { ...options, in: '1h' });
  const other = await client.submit(echo, 3, { in: '1h' });
  assert.deepEqual(await queue.counts({ finished: false }), { waiting: 1, ready: 1, running: 1 });
  await client.schedule('digest', { cron: '@yearly' }, echo, 4, options);
  assert.equal((await queue.purge({ dryRun: true })).matched, 2);
  const purged = await queue.purge();
  assert.deepEqual(purged, { matched: 2, done: 2, refused: 0, errors: [], partial: false, erasing: 0 });
  const { ready, running: active, cancelled, failed } = await queue.counts();
  assert.deepEqual([ready, active, cancelled, failed], [0, 1, 2, 0]);
  for (const id of ['digest', other.id]) assert.equal((await client.get(id)).status, 'waiting');
  assert.equal((await queue.resume()).paused, undefined);
  assert.deepEqual(
    (await client.workers()).map((it) => [it.running, it.types.length]),
    [[1, 3]],
  );

  await client.cancel(running.id);
  await client.wait(running.id);
  assert.deepEqual(await running.progress(), { percent: 40, note: 'copying', data: { files: 2 } });
  for (const name of ['', 'shop/*']) assert.throws(() => client.queue(name), /name of one queue/);
});

test('search filters narrow lists, counts and bulk actions', async () => {
  const queue = 'sought';
  const jobs = await Promise.all(
    [1, 2, 3].map((id) => client.submit('fails', { order: { id } }, { queue, retries: 0 })),
  );
  await Promise.all(jobs.map(({ id }) => client.wait(id)));
  assert.equal(await client.count({ queue, error: 'NO' }), 3);
  assert.equal(await client.count({ queue, finishedBefore: new Date(1) }), 0);
  const second = { queue, payloadFields: { 'order.id': 2 } };
  const found: string[] = [];
  for await (const { id } of client.list(second)) found.push(id);
  assert.deepEqual(found, [jobs[1]!.id]);
  assert.equal((await client.bulk('delete', { queue, exitCode: 0 })).done, 0);
  await assert.rejects(client.bulk('delete', { queue, error: '' }), /error has no value/);
  assert.equal((await client.bulk('delete', second, { rate: 50 })).done, 1);
  assert.equal((await client.bulk('delete', { queue })).done, 2);
});

test('limits are set, kept and removed', async () => {
  const queue = client.queue('api');
  const limits = { concurrency: 2, rate: '100/1m', perKey: 1, keyRate: '10/1m', burst: 5, ordered: true };
  assert.deepEqual((await queue.limit(limits)).limits, limits);
  await queue.limit({ keyRate: null, ordered: false, burst: null, concurrency: undefined });
  assert.deepEqual((await queue.get()).limits, { concurrency: 2, rate: '100/1m', perKey: 1 });
  assert.ok((await client.queues()).some(({ name }) => name === 'api'));
});

test('a bulk action changes the selected tasks, and refuses a filter without a value', async () => {
  for (const batch of ['a', 'a', 'b'])
    await client.wait((await client.submit(fails, undefined, { tags: { batch } })).id);
  assert.equal((await client.bulk('retry', { tags: { batch: 'a' } })).done, 2);
  assert.equal((await client.bulk('delete', { tags: { batch: 'b' }, status: 'failed' })).done, 1);
  for (const filter of [
    {},
    { queue: '' },
    { type: 'echo', queue: undefined },
    { status: [] },
    { tags: { a: undefined } },
  ]) {
    await assert.rejects(client.bulk('delete', filter as never), /filter is empty|has no value/);
  }
  await assert.rejects(client.bulk('delete', { queue: 'a', failing: false }), /failing cannot be false/);
  await assert.rejects(client.bulk('cancel', { queue: 'a' }, { note: 'b' }), /unknown option note/);
  process.env['DTASK_NAMESPACE'] = '';
  const everywhere = client
    .bulk('delete', { queue: 'a' })
    .finally(() => delete process.env['DTASK_NAMESPACE']);
  await assert.rejects(everywhere, /DTASK_NAMESPACE is empty/);
});

test('an empty id, key or queue is refused', async () => {
  for (const options of [{ id: '' }, { key: '' }, { queue: '' }]) {
    const error = new RegExp(`${Object.keys(options)} is empty`);
    await assert.rejects(client.submit('unhandled', 1, options), error);
    await assert.rejects(client.submitBatch([{ type: 'unhandled', input: 1, ...options }]), error);
  }
  await assert.rejects(client.schedule('', { every: '1h' }, 'unhandled', 1), /id is empty/);
});

test('a bulk action with only refusals reports them, also in a dry run', async () => {
  const { id } = await client.submit('refusing', 1);
  for (const dryRun of [false, true]) {
    const { done, refused, errors } = await client.bulk('erase', { type: 'refusing' }, { dryRun });
    assert.deepEqual([done, refused, errors.map((it) => it.id)], [0, 1, [id]]);
  }
});

test('a bulk erase reports remaining data after a page of refusals', async () => {
  const submit = () => client.submit('erased', 1, { onFinish: 'unhandled' });
  await submit();
  await client.cancel((await submit()).id);
  await submit();
  const seen: string[] = [];
  const onProgress = (processed: number, total: number) => seen.push(`${processed}/${total}`);
  const { done, erasing } = await client.bulk('erase', { type: 'erased' }, { rate: 1, onProgress });
  assert.deepEqual([done, erasing, seen], [1, 1, ['0/3', '2/3', '3/3']]);
});

test('a rejection of the progress callback stops a bulk action', async () => {
  for (const input of [1, 2, 3]) await client.submit('stopped', input);
  const onProgress = async (processed: number): Promise<void> => {
    await sleep(1);
    if (processed > 0) throw new Error('enough');
  };
  await assert.rejects(client.bulk('cancel', { type: 'stopped' }, { rate: 1, onProgress }), /enough/);
  assert.equal((await client.bulk('cancel', { type: 'stopped' })).done, 1);
});

test('an update changes and resets options, and keeps the others', async () => {
  const notify = { failure: 'https://hooks.example/ops' };
  const options = {
    in: '1h',
    priority: 2,
    key: 'k',
    tags: { a: 'b' },
    onFinish: 'old',
    hookQueue: 'old',
    notify,
  };
  const { id } = await client.submit(echo, 1, options);
  const { priority, key, tags, revision } = await client.update(id, {
    priority: null,
    tags: {},
    lostRetries: 2,
  });
  assert.deepEqual([priority, key, tags], [5, 'k', {}]);
  await assert.rejects(client.update(id, { priority: 1, revision: revision - 1 }), {
    reason: 'REVISION_MISMATCH',
  });
  await assert.rejects(client.update(id, { onFailure: 'new' }), /onFinish and onFailure together/);
  await client.update(id, { onFinish: null, onFailure: 'new', backoff: null });
  const stored: any = await (await fetch(`${scheduler.page}/v1/tasks/${id}`)).json();
  assert.deepEqual(
    [stored.on_finish || '', stored.on_failure, stored.hook_queue || '', stored.notify],
    ['', 'new', '', notify],
  );
  await client.update(id, { input: 7, when: { in: 0 } });
  assert.equal(await client.result(id), 7);
});

/** A client whose connections to the scheduler can be cut. */
async function cuttable(t: TestContext): Promise<{ client: Client; cut(): void }> {
  const sockets: Socket[] = [];
  const [host, port] = scheduler.servers[0]!.split(':');
  const proxy = createServer((near) => {
    const far = connect(Number(port), host!);
    sockets.push(near, far);
    near
      .on('error', () => {})
      .pipe(far.on('error', () => {}))
      .pipe(near);
  }).listen(0, '127.0.0.1');
  await once(proxy, 'listening');
  const cut = () => sockets.splice(0).forEach((socket) => socket.destroy());
  t.after(() => (proxy.close(), cut()));
  return { client: new Client({ servers: [`127.0.0.1:${(proxy.address() as AddressInfo).port}`] }), cut };
}

async function nextSuccess(events: Events): Promise<string> {
  for (;;) {
    const { value } = await events.next();
    assert.ok(value && !value.missed && value.queue === 'watched' && value.type === 'echo');
    if (value.status === 'succeeded' && value.run === undefined) return value.taskId;
  }
}

test('events of a queue resume after a lost connection, also before the first event', async (t) => {
  const { client: watcher, cut } = await cuttable(t);
  const stop = new AbortController();
  const events = watcher.events({ queue: 'watched', signal: stop.signal });
  await events.ready;
  for (const id of ['first', 'second', 'third']) {
    cut();
    await (await client.submit(echo, 0)).result();
    await (await client.submit(echo, 1, { id, queue: 'watched' })).result();
    assert.equal(await nextSuccess(events), id);
  }
  const pending = nextSuccess(events);
  stop.abort();
  await assert.rejects(pending, { name: 'AbortError' });
});

const definition = loadSync('dtask/v1/task.proto', {
  includeDirs: [process.env['DTASK_PROTO']!],
  defaults: true,
});
const { TaskService } = (loadPackageDefinition(definition) as any).dtask.v1;
const reply = (answer: (request: any) => object) => (call: any, done: any) =>
  done(null, answer(call.request));

async function clientOf(t: TestContext, node: Server): Promise<Client> {
  const port = await new Promise((resolve) =>
    node.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (_, bound) => resolve(bound)),
  );
  t.after(() => node.forceShutdown());
  return new Client({ servers: [`127.0.0.1:${port}`] });
}

test('every page of a bulk action or a purge has the time of its dry run', async (t) => {
  const times: number[] = [];
  const node = new Server();
  node.addService(TaskService.service, {
    ActOnTasks: reply(({ dryRun, asOf, pageToken }) => {
      if (dryRun) return { asOf: 7 };
      times.push(Number(asOf));
      return { asOf: 8, nextPageToken: pageToken ? '' : 'next' };
    }),
  });
  const paged = await clientOf(t, node);
  await paged.bulk('cancel', { queue: 'mail' });
  await paged.queue('mail').purge();
  assert.deepEqual(times, [7, 7, 7, 7]);
});
