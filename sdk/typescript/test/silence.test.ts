// A worker leaves a silent node after 2 s, which the conformance suite checks. These cases only look like silence.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import http2 from 'node:http2';
import { connect, createServer, type AddressInfo } from 'node:net';
import { after, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task, type Task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { kill } from './kit.js';

const MEGABYTE = 'x'.repeat(1_000_000);
const scheduler = await startScheduler();
const client = new Client(scheduler);
const node = scheduler.servers[0]!;
after(() => scheduler.stop());

/** Returns an address that leads to `target` at 2 Mbit/s, so that a megabyte takes 4 s. */
async function slowLink(t: TestContext, target: string): Promise<string> {
  const link = spawn('python3', [process.env['DTASK_SLOW_LINK']!, '20', '2', target]);
  t.after(() => kill(link));
  return String(await once(link.stdout, 'data')).trim();
}

/** Runs a task on a worker of its own. Returns the number of connections that the worker has made. */
async function connectionsFor(type: Task<string, string>, input: string, server: string): Promise<number> {
  let connections = 0;
  const counter = createServer((near) => {
    connections++;
    const far = connect(Number(server.split(':')[1]), '127.0.0.1');
    for (const socket of [near, far]) socket.on('error', () => {});
    near.pipe(far).pipe(near);
  });
  await once(counter.listen(0, '127.0.0.1'), 'listening');
  const servers = `127.0.0.1:${(counter.address() as AddressInfo).port}`;
  const worker = new Worker({ name: type.type, servers, tasks: [type], notify: () => {} });
  void worker.run();
  try {
    await (await client.submit(type, input, { retries: 0 })).result({ timeout: '40s' });
    return connections;
  } finally {
    await worker.stop();
    counter.close();
  }
}

test('a worker keeps its connection while it is idle, and after a handler has blocked it', async () => {
  const blocks = task('blocks', async (text: string) => {
    await sleep(3_500);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_500);
    return sleep(500, text);
  });
  assert.equal(await connectionsFor(blocks, '', node), 1);
});

test('a slow upload is not silence', async (t) => {
  const upload = task<string, string>('upload', () => MEGABYTE);
  assert.equal(await connectionsFor(upload, '', await slowLink(t, node)), 1);
});

test('a slow download is not silence', async (t) => {
  const download = task<string, string>('download', () => '');
  assert.equal(await connectionsFor(download, MEGABYTE, await slowLink(t, node)), 1);
});

test('a slow upload to a proxy that sends nothing meanwhile starts again once', async (t) => {
  // With a small flow control window, its window updates would act as receipts.
  const initialWindowSize = 64 << 20;
  const upstream = http2.connect(`http://${node}`);
  const proxy = http2.createServer({ settings: { initialWindowSize } });
  proxy.on('session', (session) => session.setLocalWindowSize(initialWindowSize));
  proxy.on('stream', (near, headers) => {
    const far = upstream.request(headers).on('error', () => {});
    far.on('response', (response) => (near.respond(response), far.pipe(near)));
    near.on('error', () => {}).on('close', () => far.destroy());
    near.pipe(far);
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  t.after(() => (proxy.close(), upstream.destroy()));
  const address = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const upload = task<string, string>('proxied', () => MEGABYTE);
  assert.equal(await connectionsFor(upload, '', await slowLink(t, address)), 2);
});
