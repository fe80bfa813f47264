// Whatever ordinary code does in a handler affects only its own attempt, and does not outlive its lease.
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { temporary } from './kit.js';
import { CASES } from './unruly.js';

const WAIT = { timeout: '60s' } as const;
const AS_PID_1 = ['unshare', '--pid', '--fork', '--mount-proc', '--kill-child', '--map-root-user', 'setsid'];
const hasNamespaces = spawnSync(AS_PID_1[0]!, [...AS_PID_1.slice(1), 'true']).status === 0;
// The conformance suite covers Atomics.wait, and the others keep a core busy for the whole lease.
const LONG_BLOCKS = ['Atomics.wait', 'a busy loop', 'a regular expression', 'native code'];
const BLOCKS = ['execSync', ...(process.env['DTASK_LONG'] === '1' ? LONG_BLOCKS : [])];

const scheduler = await startScheduler();
const client = new Client(scheduler);
const folder = temporary();
const newFile = () => join(folder, randomUUID());
after(async () => {
  // This also ends the subprocesses that some cases leave behind.
  renameSync(folder, `${folder}-done`);
  rmSync(`${folder}-done`, { recursive: true });
  await scheduler.stop();
});

/** Starts a worker with a queue of its own. `env` overrides its variables, and `argument` is passed to it. */
function startWorker(t: TestContext, { launcher = [] as string[], env = {}, argument = '' } = {}) {
  const queue = randomUUID();
  const [program, ...words] = [...launcher, 'node', join(import.meta.dirname, 'unruly-worker.js'), argument];
  const settings = { DTASK_SERVER: scheduler.servers.join(), DTASK_QUEUE: queue, DTASK_NAME: queue };
  const child = spawn(program!, words, {
    env: { ...process.env, ...settings, DTASK_SLOTS: '100', ...env },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  t.after(() => child.kill('SIGKILL'));
  const worker = { child, exited: once(child, 'exit'), options: { queue, retries: 0 }, stderr: '' };
  child.stderr.on('data', (data) => (worker.stderr += data));
  return worker;
}

async function until(condition: () => boolean): Promise<void> {
  for (const end = Date.now() + 60_000; !condition(); await sleep(20)) {
    assert.ok(Date.now() < end, `timed out waiting for ${condition}`);
  }
}

const sizeOf = (file: string) => statSync(file, { throwIfNoEntry: false })?.size ?? 0;

async function assertNobodyWrites(file: string): Promise<void> {
  const size = sizeOf(file);
  await sleep(500);
  assert.equal(sizeOf(file), size, 'code of the attempt is still running');
}

describe('containment', { concurrency: true }, () => {
  test('a handler affects only its own attempt', { concurrency: true }, async (t) => {
    const worker = startWorker(t);
    const release = newFile();
    const bystander = await client.submit('bystander', release, worker.options);
    await client.logs(bystander.id, { follow: true }).next();

    const cases = Object.entries(CASES).map(([name, { error, timesOut, isCancelled, keepsWriting }]) =>
      t.test(name, async () => {
        const file = newFile();
        const job = await client.submit(
          'unruly',
          { name, file },
          { ...worker.options, timeout: timesOut ? '1s' : '1m' },
        );
        if (isCancelled) {
          await until(() => existsSync(file));
          await client.cancel(job.id);
        }
        if (error) await assert.rejects(job.result(WAIT), error);
        else assert.equal(await job.result(WAIT), true);
        const size = sizeOf(file);
        if (keepsWriting) await until(() => sizeOf(file) > size + 4);
        else await assertNobodyWrites(file);
      }),
    );
    await Promise.all(cases);

    writeFileSync(release, '');
    assert.equal(await bystander.result(WAIT), worker.child.pid, worker.stderr);
    let log = '';
    for await (const piece of client.logs(bystander.id)) log += piece;
    assert.equal(log, 'started\n');
    assert.match(worker.stderr, /after the end of task .*called process\.exit\(1\)/);
  });

  for (const name of BLOCKS) {
    for (const launcher of [[], AS_PID_1]) {
      const isPid1 = launcher === AS_PID_1;
      const skip = isPid1 && !hasNamespaces && 'this system does not allow PID namespaces';
      test(
        `a worker${isPid1 ? ' that is PID 1 and' : ' that'} is blocked by ${name} does not outlive its lease`,
        { skip },
        async (t) => {
          const worker = startWorker(t, { launcher, env: { DTASK_LEASE: '15s' } });
          const file = newFile();
          const job = await client.submit('block', { name, file }, worker.options);
          await assert.rejects(job.result(WAIT), /the worker process exited|lease/);
          assert.ok(sizeOf(file) > 0);
          await assertNobodyWrites(file);
          assert.notEqual(
            worker.child.exitCode ?? worker.child.signalCode,
            null,
            'the worker is still running',
          );
        },
      );
    }
  }

  test("a crashed worker's subprocesses are dead when its attempts are reported", async (t) => {
    const worker = startWorker(t);
    const file = newFile();
    const job = await client.submit('unruly', { name: 'an abandoned subprocess', file }, worker.options);
    await until(() => existsSync(file));
    worker.child.kill('SIGKILL');
    await assert.rejects(job.result(WAIT), /the worker process exited|lease/);
    await assertNobodyWrites(file);
  });

  test("the application's listener for unhandled errors can exit", async (t) => {
    const worker = startWorker(t, { argument: 'exit-on-rejection' });
    await client.submit('unruly', { name: 'an unhandled rejection with null' }, worker.options);
    assert.deepEqual(await worker.exited, [9, null]);
  });

  test('a worker warns when every slot waits for another task', async (t) => {
    const worker = startWorker(t, { env: { DTASK_SLOTS: '2' } });
    await client.submitMany('parent', [null, null], worker.options);
    await until(() =>
      /every slot \(2\) is waiting for the result of another task.* parent/.test(worker.stderr),
    );
  });
});
