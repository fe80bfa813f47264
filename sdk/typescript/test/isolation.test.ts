// The code under a testing helper never reaches the real cluster, for which a node of this test stands in.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, durable, step, steps, task } from 'dtask';
import { attempt, capture, explore, run, startScheduler } from 'dtask/testing';
import { freeAddress, kill, start, temporary, until } from './kit.js';

const folder = temporary();
const [grpc, http] = [await freeAddress(), await freeAddress()];
const places = ['--data', join(folder, 'data'), '--peer', `1=${grpc}`, '--grpc', grpc, '--http', http];
const node = start('serve', '--id', '1', '--history', `sqlite:${join(folder, 'history.db')}`, ...places);
after(() => kill(node).then(() => rmSync(folder, { recursive: true })));

/** Clients as an application makes them: with the address in its own settings, and in the environment. */
const real = new Client({ servers: [grpc] });
await until(() => real.workers().catch(() => false));
process.env['DTASK_SERVER'] = grpc;
const ambient = new Client();

const mail = task('mail', (to: string) => `mailed ${to}`);
const bound = task('bound', (to: string) => `bound ${to}`, { client: real });
async function submitEverywhere(): Promise<number> {
  const jobs = [
    await mail.submit('a'),
    await bound.submit('b'),
    await ambient.submit(mail, 'c'),
    await new Client({ servers: [grpc] }).submit('mail', 'd'),
    ...(await real.submitMany(mail, ['e'])),
    await steps().add('a', mail, 'f').submit(),
    await mail.schedule('digest', { cron: '0 0 1 1 *' }, 'g'),
  ];
  return jobs.length;
}
const signUp = task('sign-up', submitEverywhere, { retries: 0 });

afterEach(async () => assert.equal(await real.count(), 0));

test('the submits of a handler under run or attempt are captured', async () => {
  assert.equal(await run(signUp, undefined), 7);
  assert.equal((await attempt(signUp, undefined)).output, 7);
});

test('a submit that the handler does not await is captured too', async () => {
  let late!: Promise<{ created: boolean }>;
  const hasty = task('hasty', () => void (late = sleep(20).then(() => bound.submit('late'))));
  await run(hasty, undefined);
  assert.equal((await late).created, true);
});

test('a submit that the handler leaves to a timer of its module is captured too', async (t) => {
  const waiting: ((job: Promise<unknown>) => void)[] = [];
  const timer = setInterval(() => waiting.pop()?.(real.submit(mail, 'buffered')), 5);
  t.after(() => clearInterval(timer));
  const buffering = task(
    'buffering',
    async () => void (await new Promise((resolve) => waiting.push(resolve))),
  );
  assert.equal((await attempt(buffering, undefined)).outcome, 'succeeded');
});

test('capture lists them, and a wait for one names the helper that can run it', async (t) => {
  const waits = task('waits', async () => (await mail.submit('a')).result());
  await assert.rejects(run(waits, undefined), /never runs/);
  const recording = capture();
  t.after(recording.restore);
  await run(signUp, undefined);
  assert.equal(recording.submitted.length, 7);
  recording.restore();
});

test("the submits of a scheduler's handlers go to that scheduler, even beside a newer one", async (t) => {
  const scheduler = await startScheduler({ tasks: [signUp] });
  t.after(scheduler.stop);
  const newer = await startScheduler();
  t.after(newer.stop);
  const client = new Client(scheduler);
  assert.equal(await (await client.submit(signUp, undefined)).result(), 7);
  assert.deepEqual(
    [await client.count({ type: 'bound' }), await new Client(newer).count({ type: 'bound' })],
    [1, 0],
  );
});

test("a running scheduler replaces the environment's cluster, and that of its tasks", async () => {
  const scheduler = await startScheduler({ tasks: [bound] });
  const worker = new Worker({ tasks: [mail] });
  void worker.run();
  try {
    assert.equal(await (await mail.submit('a')).result(), 'mailed a');
    assert.equal(await (await ambient.submit(mail, 'b')).result(), 'mailed b');
    assert.equal(await (await new Client({ servers: grpc }).submit(mail, 'c')).result(), 'mailed c');
    assert.equal(await (await bound.submit('d')).result(), 'bound d');
    assert.deepEqual(await new Client({ servers: [grpc, grpc] }).workers(), []);
  } finally {
    await worker.stop();
    await scheduler.stop();
  }
  assert.deepEqual([await ambient.workers(), await real.workers()], [[], []]);
});

test("the submits of a function under explore go to explore's scheduler", async () => {
  const notify = step(submitEverywhere);
  const order = durable('order', (_: void, flow) => flow.step('notify', notify));
  (await explore(order, undefined)).assert();
});
