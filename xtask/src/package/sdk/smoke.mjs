// Runs one task with the installed TypeScript SDK, on the scheduler in DTASK_BIN.
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { Client, task } from 'dtask';
import { startScheduler } from 'dtask/testing';

for (const file of ['LICENSE', 'dist/index.d.ts']) {
  assert.ok(existsSync(`node_modules/dtask/${file}`), `the package has no ${file}`);
}
const double = task('double', (number) => 2 * number);
const scheduler = await startScheduler({ tasks: [double] });
const client = new Client({ servers: scheduler.servers });
try {
  assert.equal(await (await client.submit(double, 21)).result({ timeout: '30s' }), 42);
} finally {
  client.close();
  await scheduler.stop();
}
console.log('the installed TypeScript SDK ran a task');
