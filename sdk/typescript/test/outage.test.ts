// After an outage, an existing client and worker work again within 2 s.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client } from 'dtask';
import { freeAddress, kill, start, temporary } from './kit.js';

test('a client whose calls have failed works as soon as the scheduler is back', async () => {
  const [dir, grpc, http] = [temporary(), await freeAddress(), await freeAddress()];
  const client = new Client({ servers: grpc });
  await assert.rejects(client.submit('any', 1), { reason: 'UNREACHABLE' });
  const scheduler = start('dev', '--dir', dir, '--workers', '0', '--grpc', grpc, '--http', http);
  try {
    while (!(await fetch(`http://${http}/v1/workers`).catch(() => undefined))?.ok) await sleep(20);
    assert.equal((await client.submit('any', 1)).created, true);
  } finally {
    await kill(scheduler);
  }
});

// These take over a minute, and need root on Linux.
if (process.env['DTASK_LONG']) {
  describe('recovery takes under 2 s', { concurrency: true }, () => {
    for (const [kind, ...seconds] of [
      ['drop', '3.5', '6.8', '12', '22'],
      ['drop', '24', '27'],
      ['unreachable', '15', '16', '17'],
      ['freeze', '8', '30'],
    ]) {
      test(`${kind} for ${seconds.join(', ')} s`, async (t) => {
        const program = [process.execPath, join(import.meta.dirname, 'outage.js'), kind!, ...seconds];
        const { stdout } = await promisify(execFile)('unshare', ['--net', ...program]);
        t.diagnostic(stdout.trim());
        assert.ok(Math.max(...(JSON.parse(stdout) as number[][]).flat()) < 2_000, stdout);
      });
    }
  });
}
