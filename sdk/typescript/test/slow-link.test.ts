// Clients and workers reach a secured cluster over a distant or slow link.
import assert from 'node:assert/strict';
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo } from 'node:net';
import { join } from 'node:path';
import { after, before, describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task } from 'dtask';
import { dtask, freeAddress, kill, start, temporary } from './kit.js';

const MEGABYTE = 1_000_000;
const folder = temporary();
const access = join(folder, 'submit.access');
let address: string;
let node: ChildProcess;

async function listening(): Promise<void> {
  for (; node.exitCode === null; await sleep(50)) {
    const socket = connect(Number(address.split(':')[1]), '127.0.0.1');
    if (await once(socket, 'connect').catch(() => false)) return void socket.destroy();
  }
  assert.fail('the node exited');
}

/** Returns addresses that all lead to the node over one slow link. */
async function link(t: TestContext, roundTrip: number, megabits: number, addresses = 3): Promise<string> {
  const targets = Array<string>(addresses).fill(address);
  const words = [process.env['DTASK_SLOW_LINK']!, String(roundTrip), String(megabits), ...targets];
  const proxy = spawn('python3', words, { stdio: ['pipe', 'pipe', 'inherit'] });
  t.after(() => kill(proxy));
  return String(await once(proxy.stdout, 'data')).trim();
}

function client(t: TestContext, servers: string): Client {
  const client = new Client({ access, servers });
  t.after(() => client.close());
  return client;
}

/** Runs tasks with a 1 MB result each, and returns the worker's log. */
async function largeResult(name: string, client: Client, servers: string, count = 1): Promise<string[]> {
  const large = task(name, () => 'x'.repeat(MEGABYTE));
  const log: string[] = [];
  const notify = (line: string) => log.push(line);
  const worker = new Worker({ name, access: join(folder, 'worker.access'), servers, tasks: [large], notify });
  const working = worker.run();
  try {
    const tasks = await Promise.all(Array.from({ length: count }, () => client.submit(large, undefined)));
    for (const task of tasks) assert.equal((await task.result({ timeout: '40s' })).length, MEGABYTE);
  } finally {
    await worker.stop();
    await working;
  }
  return log;
}

describe('a slow link', { concurrency: true }, () => {
  before(async () => {
    const key = join(folder, 'cluster.key');
    address = await freeAddress();
    dtask('cluster', 'key', key);
    const addresses = ['--peer', `1=${address}`, '--grpc', address, '--http', await freeAddress()];
    node = start('serve', '--cluster-key', key, '--id', '1', '--data', join(folder, 'data'), ...addresses);
    await listening();
    for (const role of ['submit', 'worker']) {
      const out = join(folder, `${role}.access`);
      dtask('token', 'create', role, '--role', role, '--out', out, '--cluster-key', key, '--server', address);
    }
  });
  after(() => kill(node));

  for (const [roundTrip, addresses, size] of [
    [300, 1, 0],
    [300, 3, MEGABYTE],
    [0, 3, MEGABYTE],
  ] as const) {
    test(`${size} bytes to ${addresses} addresses at ${roundTrip} ms create one task`, async (t) => {
      const tags = { link: `${roundTrip}-${addresses}` };
      const distant = client(t, await link(t, roundTrip, 10, addresses));
      const { id } = await distant.submit('upload', 'x'.repeat(size), { tags });
      const found: string[] = [];
      for await (const task of client(t, address).list({ tags })) found.push(task.id);
      assert.deepEqual(found, [id]);
    });
  }

  test('the unfinished handshake with a frozen node is closed', { timeout: 20_000 }, async (t) => {
    const frozen = createServer().listen(0, '127.0.0.1');
    t.after(() => frozen.close());
    await once(frozen, 'listening');
    const closed = once(frozen, 'connection').then(([socket]) => once(socket.resume(), 'close'));
    await client(t, `127.0.0.1:${(frozen.address() as AddressInfo).port},${address}`).submit('nothing', null);
    await closed;
  });

  test('a client reads a large result', async (t) => {
    await largeResult('download', client(t, await link(t, 100, 10)), address);
  });

  test('a worker sends the reports that it held back', async (t) => {
    await largeResult('backlog', client(t, address), await link(t, 100, 1000), 4);
  });

  test('a worker delivers a large result at 1 Mbit/s', async (t) => {
    const log = await largeResult('result', client(t, address), await link(t, 400, 1));
    assert.equal(log.length, 1, log.join('\n'));
  });
});
