// Under kills and freezes of producers, relays and the node, the cluster accepts each committed task once and no
// other. DTASK_LONG=1 injects 25 times as many faults.
import assert from 'node:assert/strict';
import { fork, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Outbox, Worker, task } from 'dtask';
import { Database, startPostgres } from './databases.js';
import { dtask, freeAddress, kill, start, temporary, until } from './kit.js';

const ROUNDS = process.env['DTASK_LONG'] ? 25 : 1;
const FAULTS = [
  'kill relay',
  'kill producer',
  'freeze relay',
  'kill node',
  'kill relay',
  'lose answer',
  'freeze producer',
];

// Each start of a node adds a listener.
process.setMaxListeners(0);

async function survive(url: string, folder: string): Promise<string> {
  const [grpc, http] = [await freeAddress(), await freeAddress()];
  const startNode = () =>
    start('dev', '--dir', join(folder, 'node'), '--workers', '0', '--grpc', grpc, '--http', http);
  let node = startNode();
  const client = new Client({ servers: grpc });
  const database = new Database(url);
  await new Outbox({ database: database.handle }).createTable();
  await database.query('CREATE TABLE orders (id text)');
  await until(() => client.queues().catch(() => false));
  dtask('cluster', 'settings', '--dedup-ids-max', '10', '--server', grpc);

  // A task that is accepted again is due at another time, which a repeated attempt is not.
  const accepted = new Map<string, Set<number>>();
  const confirm = task('confirm', (order: string, { scheduledFor }) => {
    accepted.set(order, (accepted.get(order) ?? new Set<number>()).add(scheduledFor.getTime()));
  });
  const worker = new Worker({ servers: grpc, tasks: [confirm], slots: 200, notify() {} });
  void worker.run();
  const children: [role: string, child: ChildProcess][] = [];
  const thaws: Promise<unknown>[] = [];
  const spawn = async (role: string) => {
    const child = fork(join(import.meta.dirname, 'outbox-process.js'), [role, url, grpc], {
      silent: true,
      execArgv: [],
    });
    child.stderr!.resume();
    children.push([role, child]);
    await once(child, 'message');
  };
  const take = (role: string) =>
    children.splice(
      children.findIndex((it) => it[0] === role),
      1,
    )[0]![1];
  const end = (child: ChildProcess) => (assert.equal(child.exitCode, null), kill(child));
  const count = async (from: string) =>
    Number((await database.query(`SELECT count(*) AS n FROM ${from}`))[0].n);
  try {
    await Promise.all(['producer', 'relay', 'relay'].map(spawn));
    await until(() => accepted.size > 20);
    for (const fault of Array.from({ length: ROUNDS }, () =>
      FAULTS.toSorted(() => Math.random() - 0.5),
    ).flat()) {
      await sleep(Math.random() * 200);
      const [action, role] = fault.split(' ') as [string, string];
      if (role === 'node') {
        await kill(node);
        node = startNode();
        await until(() => client.queues().catch(() => false));
      } else if (action === 'lose') {
        // The relays die while their requests wait for the node, which then accepts them.
        node.kill('SIGSTOP');
        await sleep(200);
        await Promise.all([take('relay'), take('relay')].map(end));
        node.kill('SIGCONT');
        await Promise.all(['relay', 'relay'].map(spawn));
      } else if (action === 'kill') {
        await end(take(role));
        await spawn(role);
      } else {
        const child = take(role);
        children.push([role, child]);
        child.kill('SIGSTOP');
        // A relay stays frozen for longer than its lease, while the other faults continue.
        thaws.push(sleep(role === 'relay' ? 2_500 : 300).then(() => child.kill('SIGCONT')));
      }
    }
    await end(take('producer'));
    // A frozen process may hold a lock of SQLite, for which this one would block.
    await Promise.all(thaws);
    await until(async () => (await count('dtask_outbox WHERE error IS NULL')) === 0);
    await Promise.all([take('relay'), take('relay')].map(end));
    assert.deepEqual(await database.query('SELECT task_id, error FROM dtask_outbox'), []);
    await until(
      async () => (await client.count({ type: 'confirm', status: ['waiting', 'ready', 'running'] })) === 0,
      100,
    );
    const orders = (await database.query('SELECT id FROM orders')).map(({ id }) => id);
    assert.deepEqual([...accepted.keys()].sort(), orders.sort());
    assert.deepEqual(
      [...accepted].filter(([, times]) => times.size > 1),
      [],
    );
    return `${orders.length} tasks were accepted once under ${ROUNDS * FAULTS.length} faults`;
  } finally {
    for (const [, child] of children) child.kill('SIGKILL');
    await worker.stop().finally(() => kill(node));
    rmSync(folder, { recursive: true });
  }
}

describe('each committed task is accepted exactly once', { concurrency: true }, () => {
  test('on PostgreSQL', async (t) => t.diagnostic(await survive(startPostgres(), temporary())));
  test('on SQLite', async (t) => {
    const folder = temporary();
    t.diagnostic(await survive(join(folder, 'shop.db'), folder));
  });
});
