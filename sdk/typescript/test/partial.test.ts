// While the history database is unavailable, no read looks complete unless it is.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Client, Worker, durable, step, task } from 'dtask';
import { freeAddress, kill, start, temporary, until } from './kit.js';

const folder = temporary();
const [grpc, http] = [await freeAddress(), await freeAddress()];
const places = ['--data', join(folder, 'data'), '--peer', `1=${grpc}`, '--grpc', grpc, '--http', http];
// The folder has no socket, so the database can never be reached.
const node = start('serve', '--id', '1', '--history', `postgresql://shop@/none?host=${folder}`, ...places);
const client = new Client({ servers: grpc });
await until(() => client.workers().catch(() => false));

const report = task('report', (_: void, { progress }) => (progress(100, 'done'), 'reported'));
const one = step(() => 1);
const stepping = durable('stepping', (_: void, flow) => flow.step('step', one));
const worker = new Worker({ servers: grpc, tasks: [report, stepping] });
void worker.run();
after(async () => {
  await worker.stop();
  await kill(node);
  rmSync(folder, { recursive: true });
});

const UNAVAILABLE = { name: 'DTaskError', reason: 'HISTORY_UNAVAILABLE' };

async function collect<Item>(items: AsyncIterable<Item>, into: Item[] = []): Promise<Item[]> {
  for await (const item of items) into.push(item);
  return into;
}

test('a list throws after its last item', async () => {
  const job = await client.submit(stepping, undefined);
  await job.result();
  const listed: { id: string }[] = [];
  await assert.rejects(collect(client.list({ type: 'stepping' }), listed), UNAVAILABLE);
  assert.deepEqual(
    listed.map(({ id }) => id),
    [job.id],
  );
  const others = [
    client.list({ status: 'failed' }),
    client.runs(job.id),
    client.executions(job.id),
    client.journal(job.id),
  ];
  for (const items of others) await assert.rejects(collect<unknown>(items), UNAVAILABLE);
  await assert.rejects(client.count({ status: 'failed' }), UNAVAILABLE);
});

test('a bulk action that could miss tasks changes nothing', async () => {
  const { id } = await client.submit('idle', 1, { queue: 'bulk' });
  for (const dryRun of [true, false])
    await assert.rejects(client.bulk('delete', { queue: 'bulk' }, { dryRun }), UNAVAILABLE);
  assert.equal((await client.get(id)).id, id);
});

test('reads and actions that need only unfinished tasks work', async () => {
  await client.submit('idle', 1, { queue: 'live' });
  assert.equal((await collect(client.list({ queue: 'live', status: ['waiting', 'ready'] }))).length, 1);
  assert.equal((await client.queue('live').purge()).done, 1);
});

test('progress is returned if the attempt is in memory, and otherwise not taken for missing', async () => {
  const job = await client.submit(report, undefined);
  assert.equal(await job.result(), 'reported');
  assert.deepEqual(await job.progress(), { percent: 100, note: 'done' });
  await assert.rejects((await client.submit('idle', 1)).progress(), UNAVAILABLE);
});
