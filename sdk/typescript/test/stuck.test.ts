// A function that does not end when asked costs its process, and nobody else a retry.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { test } from 'node:test';
import { Client, type Execution } from 'dtask';
import { startScheduler } from 'dtask/testing';

test(
  'the process ends, the stuck attempt has timed out, the others are handed back and go on',
  { timeout: 90_000 },
  async () => {
    const scheduler = await startScheduler();
    const client = new Client(scheduler);
    const env = { ...process.env, DTASK_SERVER: scheduler.servers.join() };
    const begin = () =>
      spawn('node', [join(import.meta.dirname, 'stuck-worker.js')], { env, stdio: 'ignore' });
    const first = begin();
    const second = once(first, 'exit').then(([code]) => ({ code, process: begin() }));
    try {
      const innocent = await client.submit('innocent', 8, { retries: 0 });
      const deaf = await client.submit('deaf', null, { retries: 0, timeout: '1s' });
      await assert.rejects(deaf.result({ timeout: '30s' }), /failed: .*timed_out/);
      assert.equal(await innocent.result({ timeout: '30s' }), 'done');
      const ends: Execution['status'][] = [];
      for await (const { status } of client.executions(innocent.id)) ends.push(status);
      assert.deepEqual(ends, ['succeeded', 'interrupted']);
      assert.equal((await second).code, 70);
    } finally {
      (await second).process.kill('SIGKILL');
      await scheduler.stop();
    }
  },
);

test('an at-most-once task that ignores its signal is not repeated after a drain', async () => {
  const scheduler = await startScheduler();
  const client = new Client(scheduler);
  const env = { ...process.env, DTASK_SERVER: scheduler.servers.join(), DTASK_DRAIN_TIMEOUT: '100ms' };
  const worker = spawn('node', [join(import.meta.dirname, 'stuck-worker.js')], { env, stdio: 'ignore' });
  try {
    const charge = await client.submit('deaf', null, { delivery: 'at_most_once' });
    const log = client.logs(charge.id, { follow: true });
    assert.equal((await log.next()).value, 'started\n');
    await log.return();
    worker.kill('SIGTERM');
    await assert.rejects(charge.result({ timeout: '30s' }), /outcome_unknown/);
  } finally {
    worker.kill('SIGKILL');
    await scheduler.stop();
  }
});
