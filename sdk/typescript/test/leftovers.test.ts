// A retry waits for the work that a failed handler or step has left behind, but not for that of a library.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { rmSync, writeFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { createServer, get } from 'node:http';
import { connect, type AddressInfo } from 'node:net';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, durable, step, shared, task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { temporary } from './kit.js';

/** Longer than the 5 s for which the worker awaits a timer. */
const SLOW = 7_000;
const folder = temporary();
/** Responds after as many milliseconds as the path says, with a body that is too large to be buffered. */
const server = createServer(({ url }, response) => {
  setTimeout(() => response.end(Buffer.alloc(1 << 20)), Number(url!.slice(1))).unref();
}).listen(0, '127.0.0.1');
await once(server, 'listening');
const { port } = server.address() as AddressInfo;
const urlOf = (delay: number) => `http://127.0.0.1:${port}/${delay}`;

const fail = () => sleep(20).then(() => Promise.reject(new Error('failed')));
/** Like a query on a pooled connection, it has no timer or request of the attempt. */
const query = (delay: number) => shared(() => sleep(delay));
/** A timeout that does not use `Promise.race`, like that of the package p-timeout. */
const limited = (work: Promise<unknown>, delay: number) =>
  new Promise(
    (resolve, reject) => (work.then(resolve, reject), setTimeout(reject, delay, new Error('late'))),
  );
const stopped = new AbortController();
const { signal } = stopped;

/** Each of these fails, and calls `end` when the work that it has left behind ends. */
const AWAITED: Record<string, (end: () => void) => Promise<unknown>> = {
  'a branch of Promise.all': (end) => Promise.all([query(SLOW).then(end), fail()]),
  'a branch of a nested Promise.all': (end) =>
    Promise.all(new Set([fail(), Promise.all([query(500).then(fail), query(1_000).then(end)])])),
  'a chain of timers': (end) =>
    limited(
      sleep(500).then(() => sleep(500).then(end)),
      20,
    ),
  'an unawaited promise': (end) => (void sleep(500).then(end), fail()),
  'a callback': (end) => (setTimeout(() => setImmediate(end), 500), fail()),
  fetch: (end) => limited(fetch(urlOf(SLOW)).then(end), 1_000),
  'a fetch that has only just begun': (end) => (
    void fetch(urlOf(500)).then(end),
    Promise.reject(new Error())
  ),
  'node:http': (end) => limited(once(get(urlOf(SLOW)), 'response').then(end), 1_000),
  'a file operation': (end) => {
    const pipe = join(folder, randomUUID());
    execFileSync('mkfifo', [pipe]);
    void query(1_000).then(() => writeFileSync(pipe, ''));
    return limited(readFile(pipe).then(end), 20);
  },
};

/** Each of these starts something that must not delay a retry. */
const IGNORED: Record<string, () => unknown> = {
  'an interval': () => {
    const timer = setInterval(() => {}, 200);
    signal.addEventListener('abort', () => clearInterval(timer));
  },
  'a distant timer': () => Promise.race([sleep(1), sleep(30_000, 0, { signal })]),
  'a cleared timer': () => clearTimeout(setTimeout(() => {}, 4_000)),
  'a timer without a reference': () => void setTimeout(() => {}, 4_000).unref(),
  'a shared timer': () => void query(4_000),
  'an open socket': () =>
    once(
      connect({ port, host: '127.0.0.1', signal }).on('error', () => {}),
      'connect',
    ),
  'an unread response': () => Promise.all([fetch(urlOf(0)), once(get(urlOf(0)), 'response')]),
  'a failed request': () => fetch(urlOf(SLOW), { signal: AbortSignal.timeout(200) }).catch(() => {}),
  'a Promise.all that is not rejected': () => void Promise.all([once(signal, 'abort'), 1]),
  'a branch that cannot settle': () => Promise.all([new Promise(() => {}), fail()]),
};

const tries = new Map<string, () => unknown>();
const handler = task('handler', (id: string) => tries.get(id)!());
const work = step((id: string) => tries.get(id)!());
const stepping = durable('step', (id: string, flow) =>
  flow.step('work', work, id, { retries: 1, retryDelay: 0 }),
);

const scheduler = await startScheduler();
const client = new Client(scheduler);
const worker = new Worker({ ...scheduler, tasks: [handler, stepping], slots: 100, notify() {} });
void worker.run();
after(async () => {
  stopped.abort();
  await worker.stop().then(scheduler.stop);
  server.close().closeAllConnections();
  rmSync(folder, { recursive: true });
});

/** Runs `first` in the first try, and returns the result of `second` in the next. */
async function retried(type: typeof handler | typeof stepping, first: () => unknown, second: () => unknown) {
  const id = randomUUID();
  tries.set(id, () => (tries.set(id, second), first()));
  const job = await client.submit(type, id, { retries: type === stepping ? 0 : 1, backoff: { base: 1 } });
  return job.result({ timeout: '30s' });
}

describe('leftovers', { concurrency: true }, () => {
  for (const type of [handler, stepping]) {
    for (const [name, start] of Object.entries(AWAITED)) {
      test(`the retry of a ${type.type} waits for ${name}`, async () => {
        let hasEnded = false;
        const first = () => start(() => void (hasEnded = true));
        assert.equal(await retried(type, first, () => hasEnded), true);
      });
    }

    for (const [name, start] of Object.entries(IGNORED)) {
      test(`the retry of a ${type.type} does not wait for ${name}`, async () => {
        let startedAt = 0;
        const first = async () => ((startedAt = Date.now()), await start(), fail());
        assert.ok(Number(await retried(type, first, () => Date.now() - startedAt)) < 3_500);
      });
    }

    test(`a library's endless loop outlasts the ${type.type} that has started it`, async () => {
      let rounds = 0;
      const poll = async () => {
        for (; !signal.aborted; rounds++) await sleep(50);
      };
      const second = async (before = rounds) => (await sleep(500), rounds > before);
      assert.equal(await retried(type, () => (void poll(), fail()), second), true);
    });
  }

  test('Promise.all keeps its behavior in a handler', async () => {
    let calls = 0;
    // oxlint-disable-next-line unicorn/no-thenable -- It stands for a query builder.
    const lazy = { then: (resolve: (value: number) => void) => resolve(++calls) };
    const second = async () => [
      await Promise.all(new Set<unknown>([lazy, 'plain'])),
      await Promise.all(7 as never).catch((error: Error) => error.name),
    ];
    assert.deepEqual(await retried(handler, fail, second), [[1, 'plain'], 'TypeError']);
  });
});
