// A closed cluster: certificates of its own authority, and tokens with roles.
import assert from 'node:assert/strict';
import { appendFileSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Client, DTaskError, Worker, task } from 'dtask';
import { dtask, freeAddress, kill, start, temporary } from './kit.js';

const double = task('double', (value: number) => 2 * value);

test('access files open a closed cluster, as far as their roles reach', { timeout: 60_000 }, async () => {
  const folder = temporary();
  const [key, ci, w7] = ['cluster.key', 'ci.access', 'w7.access'].map((name) => join(folder, name)) as [
    string,
    string,
    string,
  ];
  const [grpc, http] = [await freeAddress(), await freeAddress()];
  dtask('cluster', 'key', key);
  // A second key, as during a rotation.
  dtask('cluster', 'key', `${key}.new`);
  appendFileSync(key, readFileSync(`${key}.new`));
  const node = [
    '--id',
    '1',
    '--data',
    join(folder, 'data'),
    '--peer',
    `1=${grpc}`,
    '--grpc',
    grpc,
    '--http',
    http,
  ];
  const scheduler = start('serve', '--cluster-key', key, ...node);
  try {
    const admin = ['--cluster-key', key, '--server', grpc];
    dtask('token', 'create', 'ci', '--role', 'submit', '--out', ci, ...admin);
    dtask('token', 'create', 'w7', '--role', 'worker', '--type', 'double', '--out', w7, ...admin);

    const client = new Client({ access: ci });
    const worker = new Worker({ access: w7, tasks: [double] });
    const working = worker.run();
    const first = await client.submit(double, 21);
    assert.equal(await first.result({ timeout: '20s' }), 42);
    const { tokens } = JSON.parse(dtask('token', 'list', '-o', 'json', ...admin));
    for (const token of tokens) assert.ok(token.trusted_all_at && !token.trusted_some_at, token.name);

    const stranger = new Client({ servers: grpc }).submit(double, 1);
    await assert.rejects(stranger, (error) => {
      assert.ok(error instanceof DTaskError);
      assert.equal(error.reason, 'UNAUTHENTICATED');
      assert.match(error.message, /DTASK_ACCESS/);
      return true;
    });
    await assert.rejects(new Client({ access: w7 }).submit(double, 1), { reason: 'FORBIDDEN' });
    const other = new Worker({ access: w7, tasks: [task('other', () => {})], notify: () => {} });
    await assert.rejects(
      other.run(),
      /rejected this worker: the worker's access token does not allow task type other/,
    );

    const inShop = join(folder, 'shop.access');
    dtask('token', 'create', 'shop', '--role', 'submit', '--namespace', 'shop', '--out', inShop, ...admin);
    assert.equal((await new Client({ access: inShop }).submit('idle', 1, { id: 'shop/1' })).id, '1');
    for (const access of [inShop, ci])
      await assert.rejects(new Client({ access }).submit('idle', 1, { id: 'order/1' }), /namespace order/);

    // One token's quota covers the streams of many processes: their results need no further call.
    const clients = Array.from({ length: 40 }, () => new Client({ access: ci }));
    // An idle stream closes after 2 s, and 40 TLS handshakes can occupy an unoptimized node for longer.
    await Promise.all(clients.map((it) => it.get(first.id)));
    const handles = await Promise.all(clients.map((it, at) => it.submit(double, at)));
    await Promise.all(clients.map((it, at) => it.wait(handles[at]!.id)));
    scheduler.kill('SIGSTOP');
    const results = await Promise.all(handles.map((it) => it.result({ signal: AbortSignal.timeout(5_000) })));
    assert.deepEqual(
      results,
      [...clients.keys()].map((at) => 2 * at),
    );
    scheduler.kill('SIGCONT');

    await worker.stop();
    await working;
  } finally {
    await kill(scheduler);
  }
});
