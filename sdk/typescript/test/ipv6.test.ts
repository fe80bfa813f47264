// A secured cluster that listens only on the IPv6 loopback address.
import assert from 'node:assert/strict';
import { networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Client, Worker, task } from 'dtask';
import { dtask, freeAddress, kill, start, temporary } from './kit.js';

const hasIpv6 = Object.values(networkInterfaces()).some((all) => all?.some((it) => it.address === '::1'));
const skip = !hasIpv6 && 'this machine has no IPv6 loopback address';

test('a client and a worker connect to the IPv6 address in their access file', { skip }, async () => {
  const folder = temporary();
  const key = join(folder, 'cluster.key');
  const [grpc, http] = [(await freeAddress()).replace('127.0.0.1', '[::1]'), await freeAddress()];
  dtask('cluster', 'key', key);
  const node = ['--id', '1', '--data', join(folder, 'data'), '--peer', `1=${grpc}`];
  const scheduler = start('serve', '--cluster-key', key, ...node, '--grpc', grpc, '--http', http);
  try {
    const admin = ['--cluster-key', key, '--server', grpc];
    const accessOf = (role: string) => {
      dtask('token', 'create', role, '--role', role, '--out', join(folder, role), ...admin);
      return join(folder, role);
    };
    const client = new Client({ access: accessOf('submit') });
    const double = task('double', (value: number) => 2 * value);
    const worker = new Worker({ access: accessOf('worker'), tasks: [double] });
    void worker.run();
    try {
      assert.equal(await (await client.submit(double, 21)).result({ timeout: '30s' }), 42);
    } finally {
      await worker.stop();
    }
  } finally {
    await kill(scheduler);
  }
});
