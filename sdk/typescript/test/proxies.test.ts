// Clients and workers behind real proxies. With DTASK_LONG=1, the proxies have their default timeouts.
import assert from 'node:assert/strict';
import { EventEmitter, once, setMaxListeners } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task } from 'dtask';
import { freeAddress, kill, start, temporary } from './kit.js';
import { startProxy, type Proxy } from './proxies.js';

const isLong = Boolean(process.env['DTASK_LONG']);
const [TIMEOUT_SECONDS, QUIET] = isLong ? [undefined, 65_000] : [3, 4_000];
const NAMES = ['nginx', 'haproxy'] as const;

const [dir, grpc, http] = [temporary(), await freeAddress(), await freeAddress()];
const startNode = () => start('dev', '--dir', dir, '--workers', '0', '--grpc', grpc, '--http', http);
let node = startNode();
const proxies = await Promise.all(NAMES.map((name) => startProxy(name, grpc, TIMEOUT_SECONDS)));
after(() => (proxies.forEach((it) => it.stop()), kill(node)));

/** Follows one running task and one that has not started, with a worker, all through a proxy. */
async function observe({ address: servers }: Proxy, queue: string, signal: AbortSignal) {
  const [client, lines] = [new Client({ servers }), new EventEmitter()];
  const speak = task('speak', async (isHeld: boolean, { log, attempt }) => {
    log('started');
    if (isHeld) await once(lines.on('line', log), 'end', { signal });
    return attempt;
  });
  const worker = new Worker({ servers, tasks: [speak], queues: [queue], slots: 2, notify: () => {} });
  void worker.run();
  signal.addEventListener('abort', () => void worker.stop());
  const running = await client.submit(speak, true, { queue });
  const late = await client.submit(speak, false, { queue, afterTask: [running.id] });
  const events = client.events({ queue, signal });
  await events.ready;
  const log = client.logs(running.id, { follow: true, signal });
  assert.equal((await log.next()).value, 'started\n');
  let next = log.next();
  const expected = [running.id, late.id];
  const succeeded = async () => {
    const ids = new Set<string>();
    for await (const it of events) {
      assert.ok(!it.missed);
      if (it.status === 'succeeded' && ids.add(it.taskId).size === expected.length && ids.has(late.id)) break;
    }
    return ids;
  };
  const lateLog = async () => {
    let text = '';
    for await (const piece of client.logs(late.id, { follow: true, signal })) text += piece;
    return text;
  };
  const seen = Promise.all([running.result({ signal }), late.result({ signal }), lateLog(), succeeded()]);
  return {
    stayQuiet: () => assert.rejects(client.wait(late.id, { timeout: QUIET }), { name: 'WaitTimeout' }),
    async check(line: string) {
      expected.push(`${queue}-${line}`);
      assert.equal(await (await client.submit(speak, false, { queue, id: `${queue}-${line}` })).result(), 1);
      lines.emit('line', line);
      assert.equal((await next).value, `${line}\n`);
      next = log.next();
    },
    async finish() {
      lines.emit('end');
      assert.deepEqual(await seen, [1, 1, 'started\n', new Set(expected)]);
      assert.equal((await next).done, true);
    },
  };
}

test('streams, waits and a worker outlast silence, a reload and restarts of the node', async (t) => {
  const done = new AbortController();
  setMaxListeners(20, done.signal);
  t.after(() => done.abort());
  const observers = await Promise.all(proxies.map((it, at) => observe(it, NAMES[at], done.signal)));
  const check = (line: string) => Promise.all(observers.map((it) => it.check(line)));
  await Promise.all(observers.map((it) => it.stayQuiet()));
  await check('quiet');
  for (const proxy of proxies) proxy.reload();
  await sleep(1_500);
  await check('reloaded');
  for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
    node.kill(signal);
    await once(node, 'exit');
    node = startNode();
    await check(signal);
  }
  await Promise.all(observers.map((it) => it.finish()));
});

for (const name of NAMES) {
  test(`more waits than ${name} allows on a connection hold up no other call`, async (t) => {
    const proxy = await startProxy(name, grpc);
    t.after(proxy.stop);
    const { id } = await new Client({ servers: proxy.address }).submit('idle', 1);
    const client = new Client({ servers: proxy.address });
    const waits = Promise.all(Array.from({ length: 150 }, () => client.wait(id)));
    await sleep(300);
    // A call that queued behind the waits would be sent again only after 10 s.
    await client.get(id, { signal: AbortSignal.timeout(9_000) });
    await client.cancel(id);
    assert.ok((await waits).every(({ status }) => status === 'cancelled'));
  });
}
