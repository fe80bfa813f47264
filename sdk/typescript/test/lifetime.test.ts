// The state, subprocesses and threads that outlast an attempt, and the ways in which a worker ends.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { build } from 'esbuild';
import { temporary } from './kit.js';

const WAIT = { timeout: '60s' } as const;
const scheduler = await startScheduler();
const client = new Client({ servers: scheduler.servers });
const folder = temporary();

const program = join(import.meta.dirname, 'lifetime-worker.js');
const bundle = join(folder, 'bundle.mjs');
await build({
  entryPoints: [program],
  outfile: bundle,
  bundle: true,
  minify: true,
  platform: 'node',
  format: 'esm',
  banner: { js: "const require = (await import('node:module')).createRequire(import.meta.url);" },
});

function startWorker(queue: string, file = program) {
  const child = spawn(process.execPath, [file, queue], {
    env: { ...process.env, DTASK_SERVER: scheduler.servers.join(), DTASK_QUEUE: queue },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  const worker = { child, stderr: '' };
  child.stderr.on('data', (data) => (worker.stderr += data));
  return worker;
}
const workers = {
  main: startWorker('main'),
  bundled: startWorker('bundled', bundle),
  bare: startWorker('bare'),
  environment: startWorker('environment'),
  late: startWorker('late'),
  freed: startWorker('freed'),
  stuck: startWorker('stuck'),
  recycled: startWorker('recycled'),
};
after(async () => {
  for (const { child } of Object.values(workers)) child.kill('SIGKILL');
  renameSync(folder, `${folder}-done`);
  rmSync(`${folder}-done`, { recursive: true });
  await scheduler.stop();
});

async function until(condition: () => unknown): Promise<void> {
  for (const end = Date.now() + 40_000; !condition(); await sleep(20)) {
    assert.ok(Date.now() < end, `timed out waiting for ${condition}`);
  }
}

/** Cancels a task once its child runs. Returns the file to which the child writes. */
async function cancelled(type: string, queue = 'main'): Promise<string> {
  const file = join(folder, `${queue}-${type}`);
  const { id } = await client.submit(type, file, { queue });
  await until(() => existsSync(file));
  await client.cancel(id);
  await client.wait(id, WAIT);
  return file;
}

const resultOf = async (type: string, input: string, queue: string) =>
  (await client.submit(type, input, { queue })).result(WAIT);

describe('lifetimes', { concurrency: true }, () => {
  for (const ending of ['returns', 'aborts', 'sleeps', 'repeats', 'fails']) {
    test(`a save after a kill is ignored: the handler ${ending}`, async () => {
      const options = { queue: 'freed', timeout: '1s', retries: 1, backoff: { base: 1 } } as const;
      assert.equal(await (await client.submit('save-after-kill', ending, options)).result(WAIT), 'before');
    });
  }

  test('a save that is ignored is logged', async () => {
    const options = { queue: 'freed', timeout: '1s', retries: 0 } as const;
    const { id } = await client.submit('save-after-kill', 'returns', options);
    await client.wait(id, WAIT);
    let log = '';
    for await (const piece of client.logs(id)) log += piece;
    assert.equal(log.match(/not saved, because a subprocess was killed/g)?.length, 1);
  });

  for (const type of [
    'shared',
    'shared-after-await',
    'shared-thread',
    'shared-execSync',
    'shared-before-thread',
    'shared-thread-orphan',
    'unref',
    'unref-thread-subprocess',
  ]) {
    test(`a shared helper outlasts the attempt that started it: ${type}`, async () => {
      const file = await cancelled(type);
      const { size } = statSync(file);
      await until(() => statSync(file).size > size + 4);
    });
  }

  // Another test's thread could take the marker that the helper has got, so this test has its own worker.
  test('the helper of a shared thread with SHARE_ENV outlasts an attempt that starts a thread', async () => {
    const file = await cancelled('shared-thread-SHARE_ENV', 'environment');
    const { size } = statSync(file);
    await until(() => statSync(file).size > size + 4);
  });

  for (const type of [
    'variable',
    'thread-variable',
    'after-shared',
    'local',
    'local-thread',
    'awaited',
    'awaited-without-signal',
    'unmarked-grandchild',
    'thread-subprocess',
    'thread-execSync',
    'thread-server',
    'thread-orphan',
    'execSync-orphan',
    'spawnSync-orphan',
    'endless-cleanup',
  ]) {
    test(`an attempt's own child is killed, and that is logged: ${type}`, async () => {
      const file = await cancelled(type);
      const { size } = statSync(file);
      await sleep(500);
      assert.equal(statSync(file).size, size);
      await until(() => workers.main.stderr.includes(`(type ${type}, run 1, attempt 1): killing `));
    });
  }

  for (const type of ['cleanup', 'cleanup-thread']) {
    test(`work that starts after the stop request gets the grace period: ${type}`, async () => {
      const file = await cancelled(type);
      await until(() => existsSync(`${file}.clean`));
    });
  }

  for (const type of ['cleanup-after-kill', 'cleanup-after-thread-kill']) {
    test(`a handler that a kill frees gets a grace period: ${type}`, async () => {
      assert.ok(existsSync(`${await cancelled(type, 'freed')}.clean`));
      assert.equal(workers.freed.child.exitCode, null);
    });
  }

  test('a handler gets only one grace period after a kill', async () => {
    await cancelled('respawns', 'stuck');
    await until(() => workers.stuck.child.exitCode);
  });

  test('a minified bundle tells shared helpers from its own children', async () => {
    const file = await cancelled('shared', 'bundled');
    await cancelled('execSync-orphan', 'bundled');
    await until(() => workers.bundled.stderr.match(/type execSync-orphan, .*killing/));
    const { size } = statSync(file);
    await until(() => statSync(file).size > size + 4);
  });

  for (const queue of ['main', 'bare']) {
    test(`enterWith does not reach later attempts: ${queue}`, async () => {
      for (const name of 'abc') assert.equal(await resultOf('tenant', name, queue), 'none');
    });
  }

  test('process.exit(0) after an attempt drains the worker, and exits', async (t) => {
    const { recycled } = workers;
    const release = join(folder, 'release');
    const bystander = await client.submit('bystander', release, { queue: 'recycled', retries: 0 });
    await resultOf('recycle', '', 'recycled');
    await until(() => recycled.stderr.includes('process.exit(0)') || recycled.child.exitCode !== null);
    writeFileSync(release, '');
    await t.test('it exits', () => until(() => recycled.child.exitCode === 0));
    await t.test('it drains', async () => assert.equal(await bystander.result(WAIT), 'finished'));
  });

  test('process.exit(1) after an attempt is logged, and the worker continues', async () => {
    await resultOf('late-error', '', 'late');
    await until(() => workers.late.stderr.includes('process.exit(1)'));
    assert.match(workers.late.stderr, /the worker continues; to end it, exit with status 0\n/);
    assert.equal(await resultOf('bystander', folder, 'late'), 'finished');
  });

  const options = { tasks: [task('echo', (text: string) => text)], queues: ['own'], notify: () => {} };

  test('a stop before or during the start is remembered', async () => {
    const early = new Worker({ ...options, servers: scheduler.servers });
    await early.stop();
    await early.run();
    const starting = new Worker({ ...options, servers: scheduler.servers });
    await Promise.all([starting.run(), starting.stop()]);
  });

  test('a worker tries the next node after UNAUTHENTICATED', async (t) => {
    const lagging = createServer().on('stream', (stream) => {
      stream.on('error', () => {});
      stream.respond({ 'content-type': 'application/grpc', 'grpc-status': '16' }, { endStream: true });
    });
    await once(lagging.listen(0, '127.0.0.1'), 'listening');
    const servers = [`127.0.0.1:${(lagging.address() as AddressInfo).port}`, ...scheduler.servers];
    const worker = new Worker({ ...options, servers });
    t.after(() => (lagging.close(), worker.stop()));
    assert.equal(await Promise.race([worker.run(), resultOf('echo', 'served', 'own')]), 'served');
  });
});
