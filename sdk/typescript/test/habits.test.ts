// Ordinary application code: DTOs, large progress data, hooks and tests under Jest.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { parse } from 'node:querystring';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client, steps, task, type Outcome } from 'dtask';
import { inline, run, startScheduler } from 'dtask/testing';
import { z } from 'zod';
import { warningsOf } from './warnings.js';

const echo = task('echo', (value: unknown) => value);
const strict = task('strict', () => {}, { schema: z.number() });
/** The same type as a client without the schema declares it. */
const unchecked = task<string>('strict', () => {});
const hooks: [id: string, input: unknown][] = [];
const hook = task('hook', ({ input }: Outcome, { taskId }) => void hooks.push([taskId, input]));
const report = task('report', (_: void, { progress, attempt }) => {
  for (const data of ['x'.repeat(5_000), 1n]) progress(50, 'half', data);
  return attempt;
});
const tasks = [echo, strict, hook, report];
const scheduler = await startScheduler({ tasks });
const client = new Client(scheduler);
after(() => scheduler.stop());

// This test comes first, because it needs a cluster whose only task is the welcome task of `dtask dev`.
test('inline gives a hook the same id as a new cluster, and an input that does not fit', async (t) => {
  const scenario = async () => {
    await (await client.submit(steps().add('a', echo, 1), undefined)).result();
    for (const [at, id] of ['first', 'second'].entries()) {
      await client.submit(unchecked, 'text', { id, retries: 0, onFailure: hook });
      while (hooks.length <= at) await sleep(10);
    }
    return hooks.splice(0);
  };
  while ((await client.list().next()).done) await sleep(10);
  const real = await scenario();
  assert.equal(real[0]![1], 'text');
  t.after(inline({ tasks }).restore);
  await client.submit(echo, 'welcome');
  assert.deepEqual(await scenario(), real);
});

test('exact values accept an object that has only data', async () => {
  class Address {
    city = 'Oslo';
  }
  class User extends Address {
    others = [new Address()];
    query = parse('a=1');
    since?: Date;
  }
  class Derived extends Address {
    get label() {
      return this.city;
    }
  }
  assert.deepEqual(await run(echo, new User()), {
    city: 'Oslo',
    others: [{ city: 'Oslo' }],
    query: { a: '1' },
  });
  await assert.rejects(run(echo, Object.assign(new User(), { since: new Date() })), /input\.since is/);
  await assert.rejects(run(echo, new Derived()), /instance of Derived/);
  await assert.rejects(
    run(echo, Object.defineProperty(new Address(), 'hidden', { value: 1 })),
    /instance of Address/,
  );
});

test('progress data that cannot be sent is dropped with one warning', async () => {
  const warnings = await warningsOf(async () => {
    const job = await client.submit(report, undefined);
    assert.deepEqual([await job.result(), await job.progress()], [1, { percent: 50, note: 'half' }]);
  });
  assert.match(warnings.join('\n'), /^the progress of task report .*5002 bytes.*$/);
});

test('progress data that a worker would drop fails a test', async () => {
  await assert.rejects(run(report, undefined), /the progress data has 5002 bytes/);
});

test("a worker runs under Jest's fake timers, and recognizes Node's own errors", async () => {
  const jest = createRequire(import.meta.url).resolve('jest/bin/jest');
  const config = {
    rootDir: join(import.meta.dirname, '../apps'),
    testRegex: 'jest.cjs',
    transform: {},
    testTimeout: 40_000,
  };
  await promisify(execFile)(
    process.execPath,
    [jest, '-i', '--forceExit', '--no-watchman', '--config', JSON.stringify(config)],
    {
      env: { ...process.env, DTASK_SERVER: scheduler.servers.join() },
    },
  );
});
