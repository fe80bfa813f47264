// Several addresses: a dead node and a frozen one cost a fraction of a second.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { after, before, test } from 'node:test';
import { Client } from 'dtask';
import { startScheduler, type Scheduler } from 'dtask/testing';

let scheduler: Scheduler;
let frozen: Server;
const held: Socket[] = [];
const opened: Client[] = [];

before(async () => {
  scheduler = await startScheduler({ nodes: 3 });
  // The kernel accepts connections for a frozen process, too.
  frozen = createServer((socket) => held.push(socket)).listen(0, '127.0.0.1');
  await once(frozen, 'listening');
});

after(async () => {
  opened.forEach((client) => client.close());
  frozen.close();
  held.forEach((socket) => socket.destroy());
  await scheduler.stop();
});

function client(...servers: string[]): Client {
  const client = new Client({ servers });
  opened.push(client);
  return client;
}

async function took(work: Promise<unknown>): Promise<number> {
  const begun = performance.now();
  await work;
  return performance.now() - begun;
}

test('a new cluster has the newest feature level as soon as it has started', async () => {
  const { level } = (await (await fetch(`${scheduler.page}/v1/cluster`)).json()) as { level: number };
  assert.equal(level, 5);
});

test('every node takes a submit, whoever leads', async () => {
  for (const server of scheduler.servers) {
    assert.equal((await client(server).submit('nothing', null)).created, true);
  }
});

test('a dead node, and one that is frozen from the start, cost less than a second', async () => {
  const { port } = frozen.address() as AddressInfo;
  const asked = client('127.0.0.1:1', `127.0.0.1:${port}`, ...scheduler.servers);
  assert.ok((await took(asked.submit('nothing', null))) < 1_000);
  assert.ok((await took(asked.submit('nothing', null))) < 200, 'it is not asked again');
});

test('a node that freezes in the midst costs less than a second, and nothing is done twice', async () => {
  const [host, port] = scheduler.servers[0]!.split(':') as [string, string];
  const sockets: [Socket, Socket][] = [];
  const relay = createServer((near) => {
    const far = connect(Number(port), host);
    sockets.push([near, far]);
    near.pipe(far).on('error', () => {});
    far.pipe(near).on('error', () => {});
  }).listen(0, '127.0.0.1');
  await once(relay, 'listening');
  const asked = client(`127.0.0.1:${(relay.address() as AddressInfo).port}`, scheduler.servers[1]!);
  await asked.submit('nothing', null);
  // Questions arrive, answers do not.
  for (const [near, far] of sockets) far.unpipe(near).pause();
  let id = '';
  const submit = asked.submit('nothing', null, { tags: { sent: 'twice' } }).then((it) => {
    assert.equal(it.created, true);
    id = it.id;
  });
  assert.ok((await took(submit)) < 1_000);
  const found: string[] = [];
  for await (const task of asked.list({ tags: { sent: 'twice' } })) found.push(task.id);
  assert.deepEqual(found, [id]);
  sockets.flat().forEach((socket) => socket.destroy());
  relay.close();
});

test('where nobody listens, that is said within seconds, with what to do', async () => {
  const asked = client('127.0.0.1:1');
  await assert.rejects(asked.submit('nothing', null), (error: Error) => {
    assert.match(error.message, /cannot connect to 127.0.0.1:1 \(check that a scheduler is running/);
    return true;
  });
});
