// The values that a handler gets from its context: the results of upstreams, and saved data.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, steps, task } from 'dtask';
import { attempt, run, startScheduler } from 'dtask/testing';
import { dtask, kill, start } from './kit.js';

const echo = task('echo', (value: unknown) => value);
const large = task('large', () => 'x'.repeat(900_000));
const fails = task('fails', () => assert.fail('on purpose'), { retries: 0 });
const forward = task('forward', (id: string, { upstreams }) => upstreams[id]!.value);
const id = task('id', (name: string, { upstreams }): unknown => {
  const { id } = upstreams[name]!.value as { id: unknown };
  return `${typeof id} ${id}`;
});
const read = task('read', (id: string, { upstreams }) => upstreams[id]!.result!(client));

const scheduler = await startScheduler({ tasks: [echo, large, fails, forward, read, id] });
const client: Client = new Client(scheduler);
after(() => scheduler.stop());

async function resultAfter({ id }: { id: string }, handler = read): Promise<unknown> {
  return (await client.submit(handler, id, { afterTask: [id], onUpstreamFailure: 'run' })).result();
}

test('result gives the result of a workflow, and value its step table', async () => {
  const chain = steps()
    .add('first', echo, 1)
    .add('second', echo, { total: 2 }, { after: ['first'] })
    .add('always', echo, 3, { after: ['second'], onUpstreamFailure: 'run' });
  const flow = await client.submit(chain, undefined);
  assert.deepEqual(await resultAfter(flow), { total: 2 });
  assert.deepEqual(await resultAfter(flow, forward), await flow.result());
  const fork = await client.submit(steps().add('a', echo, 1).add('b', echo, 2), undefined);
  assert.deepEqual(await resultAfter(fork), await fork.lastResult());
});

test('result gives the output of any other task, even a large one or a step table', async () => {
  assert.equal(await resultAfter(await client.submit(echo, 5)), 5);
  assert.equal(await resultAfter(await client.submit(large, undefined)), await run(large, undefined));
  assert.equal(await resultAfter(await client.submit(fails, undefined)), undefined);
  const table = await (await client.submit(steps().add('a', echo, 1), undefined)).result();
  assert.deepEqual(await resultAfter(await client.submit(echo, table)), table);
  assert.equal(await run(read, 'a', { upstreams: { a: 7 } }), 7);
});

test('result of a broadcast fails without a retry', async () => {
  const { id } = await client.submit(echo, 1, { broadcast: true });
  const reader = await client.submit(read, id, { afterTask: [id] });
  await assert.rejects(reader.result(), /one result per worker/);
  assert.equal((await client.wait(reader.id)).attempts, 1);
});

test('a handler can return its upstreams as plain data', async () => {
  const all = task('all', (_: void, { upstreams }) => upstreams);
  assert.deepEqual(await run(all, undefined, { upstreams: { a: 7 } }), {
    a: { status: 'succeeded', value: 7 },
  });
});

test('a large integer in the result of a command is exact', async () => {
  const server = ['--server', scheduler.servers.join()];
  const worker = start('work', '--handler', 'cat=cat', ...server);
  try {
    dtask('submit', 'cat', '--id', 'order', '--payload', '{"id": 1234567890123456789}', '--wait', ...server);
  } finally {
    await kill(worker);
  }
  assert.equal(await resultAfter({ id: 'order' }, id), 'bigint 1234567890123456789');
  assert.deepEqual(await client.result('order'), { id: 1234567890123456789n });
});

test('saved data that JSON would change is refused', async () => {
  const saves = task('saves', (_: void, { save }) => save({ seen: new Set([1]) }));
  assert.match((await attempt(saves, undefined)).error, /^task saves: saved\.seen is .* Set/);
});
