// Console output and unhandled errors belong to the attempt that caused them.
import assert from 'node:assert/strict';
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task } from 'dtask';
import { attempt, startScheduler } from 'dtask/testing';

const scheduler = await startScheduler();
const client = new Client(scheduler);
const env = { ...process.env, DTASK_SERVER: scheduler.servers.join() };
const worker = fork(join(import.meta.dirname, 'careless-worker.js'), { env, silent: true });
let terminal = '';
for (const stream of [worker.stdout, worker.stderr]) stream?.on('data', (data) => (terminal += data));
after(async () => {
  worker.kill('SIGKILL');
  await scheduler.stop();
});

const submit = (name: string, id = name) => client.submit('careless', name, { id, retries: 0 });
const result = async (name: string, id = name) => (await submit(name, id)).result({ timeout: '30s' });

async function logOf(id: string): Promise<string> {
  let log = '';
  for await (const piece of client.logs(id)) log += piece;
  return log;
}

async function printed(pattern: RegExp): Promise<void> {
  for (const until = Date.now() + 30_000; !pattern.test(terminal) && Date.now() < until;) await sleep(10);
  assert.match(terminal, pattern);
}

test('concurrent handlers print to their own logs and to the terminal', async () => {
  const ids = ['a', 'b', 'c'];
  await Promise.all(ids.map((id) => result('chatty', id)));
  for (const id of ids) {
    assert.equal(await logOf(id), `${id} 0\n${id} 1\n${id} 2\n{ taskId: '${id}' }\n`);
    await printed(new RegExp(`^${id} 2$`, 'm'));
  }
});

test('an unhandled error fails only its own attempt, after its handler has ended', async () => {
  const bystander = await submit('bystander');
  await Promise.all([
    assert.rejects(result('forgetful'), /unhandled rejection: forgotten/),
    assert.rejects(result('obedient'), /uncaught exception: from a timer/),
    assert.rejects(result('stranded'), /uncaught exception: before resolve/),
    assert.rejects(result('deaf'), /unhandled rejection: .*a string/),
  ]);
  assert.match(await logOf('forgetful'), /careless-worker\.js/);
  assert.doesNotMatch(await logOf('forgetful'), /scope\.js/);
  assert.match(await logOf('obedient'), /^unhandled error\n/);
  assert.match(await logOf('deaf'), /^returned\n/);
  await result('release');
  assert.equal(await bystander.result(), 'unharmed');
});

test('Fail is not retried after an unhandled rejection', async () => {
  const job = await client.submit('careless', 'declined', { id: 'declined', retries: 2 });
  await assert.rejects(job.result({ timeout: '30s' }), /card declined/);
  assert.equal((await client.get('declined')).lastRun?.attempts, 1);
  assert.match(await logOf('declined'), /stray/);
});

test('an error after the end of its attempt is logged, and the worker continues', async () => {
  await result('late');
  await printed(/uncaught exception after the end of task late .*: Error: after the end/);
  assert.equal(await logOf('late'), '');
  await result('release', 'still-alive');
});

test("the application's own listener takes precedence", async () => {
  worker.send('listen');
  await once(worker, 'message');
  assert.equal(await result('forgetful', 'heard'), 'fine');
  await printed(/host saw Error: forgotten/);
});

test('an error outside any task still ends the process', async () => {
  worker.send('crash');
  assert.deepEqual(await once(worker, 'exit'), [1, null]);
  await printed(/Error: outside any task/);
});

test('catchUnhandled accepts only false and all', async () => {
  const refusal = { name: 'TypeError', message: /catchUnhandled cannot be .*; remove the option/ };
  const nothing = task('nothing', () => {});
  for (const catchUnhandled of [true, 'rejections', 0] as never[]) {
    assert.throws(() => new Worker({ tasks: [nothing], catchUnhandled }), refusal);
    await assert.rejects(attempt(nothing, undefined, { catchUnhandled }), refusal);
  }
  for (const catchUnhandled of [false, 'all'] as const)
    assert.equal((await attempt(nothing, undefined, { catchUnhandled })).outcome, 'succeeded');
});

test('the testing kit captures the console, and then restores it', async (t) => {
  const debug = t.mock.method(console, 'debug', () => {});
  const before = console.debug;
  const talk = task('talk', () => console.debug('said', 1));
  assert.equal((await attempt(talk, undefined)).log, 'said 1\n');
  assert.equal((await attempt(talk, undefined, { captureConsole: false })).log, '');
  assert.equal(debug.mock.callCount(), 2);
  assert.equal(console.debug, before);
});
