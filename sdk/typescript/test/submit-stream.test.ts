// Submits that share a stream, and results that are pushed: against a real scheduler, and against nodes that fail.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { after, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Metadata, Server, ServerCredentials, loadPackageDefinition, status } from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { Client, Submitted, task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { dtask } from './kit.js';

const echo = task('echo', (value: unknown) => value);
const runNumber = task('run-number', (_: void, { run }) => run);
const fails = task('fails', () => Promise.reject(new RangeError('no')), { retries: 0 });
const slow = task('slow', () => sleep(600, 'late'));
const scheduler = await startScheduler({ tasks: [echo, runNumber, fails, slow] });
const client = new Client(scheduler);
after(() => scheduler.stop());

test('concurrent submits have their own errors, cancellations and results', async () => {
  await client.submit(echo, 0, { id: 'taken' });
  const stop = new AbortController();
  const submits = Array.from({ length: 250 }, (_, at) =>
    client.submit(echo, at, { 7: { id: 'taken' }, 8: { id: 'aborted', signal: stop.signal } }[at]),
  );
  queueMicrotask(() => stop.abort());
  const results = submits.map((it) =>
    it.then((handle) => handle.result()).catch((error) => error.reason ?? error.name),
  );
  const expected = submits.map((_, at) => ({ 7: 'ID_CONFLICT', 8: 'AbortError' })[at] ?? at);
  assert.deepEqual(await Promise.all(results), expected);
  await assert.rejects(client.get('aborted'), { reason: 'NOT_FOUND' });
});

test('only the first read of a result uses a push', async () => {
  const [many] = await client.submitMany(echo, ['pushed']);
  assert.ok(many instanceof Submitted);
  for (const handle of [many, await client.submit(echo, 'pushed')]) {
    // The node pushes the result before it answers this wait.
    await client.wait(handle.id);
    dtask('task', 'delete', handle.id, '--server', scheduler.servers[0]!);
    assert.equal(await handle.result(), 'pushed');
    await assert.rejects(handle.result(), { reason: 'NOT_FOUND' });
  }
});

test('a result is that of the latest run after this process has run the task again', async () => {
  const handle = await client.submit(runNumber, undefined);
  await client.wait(handle.id);
  await new Client(scheduler).trigger(handle.id);
  assert.equal(await handle.result(), 2);
});

test('failures, large results, late results and timeouts are as without a push', async () => {
  await assert.rejects((await client.submit(fails, undefined)).result(), { errorClass: 'RangeError' });
  const large = 'x'.repeat(5_000);
  assert.equal(await (await client.submit(echo, large)).result(), large);
  assert.equal(await (await client.submit(slow, undefined)).result(), 'late');
  await assert.rejects((await client.submit('nobody', 1)).result({ timeout: 20 }), { name: 'WaitTimeout' });
});

test('a program waits for its result, and then exits although its stream is open', async () => {
  const program = `const { Client } = await import('dtask');
    console.log(await (await new Client().submit('echo', 'heard')).result());
    await (await new Client().submit('nobody', 1));
    setTimeout(() => console.log('still running'), 1500).unref();`;
  assert.equal(await outputOf(program, scheduler.servers.join()), 'heard\n');
});

async function outputOf(program: string, servers: string): Promise<string> {
  const options = { env: { ...process.env, DTASK_SERVER: servers } };
  return (await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program], options))
    .stdout;
}

const definition = loadSync('dtask/v1/task.proto', {
  includeDirs: [process.env['DTASK_PROTO']!],
  defaults: true,
});
const { TaskService } = (loadPackageDefinition(definition) as any).dtask.v1;

/** A client of a node with this stream handler, and whether each unary submit was marked as a resend, by id. */
async function scripted(t: TestContext, SubmitWithResults?: (stream: any) => void) {
  const [node, marks] = [new Server(), {} as Record<string, boolean>];
  node.addService(TaskService.service, {
    ...(SubmitWithResults && { SubmitWithResults }),
    SubmitTask({ request }: any, done: any) {
      marks[request.task.id] = request.retry;
      done(null, { id: request.task.id, created: true });
    },
  });
  const port = await new Promise((resolve) =>
    node.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (_, bound) => resolve(bound)),
  );
  t.after(() => node.forceShutdown());
  const servers = `127.0.0.1:${port}`;
  const own = new Client({ servers });
  return { submit: (id: string) => own.submit('mail', null, { id }), own, marks, servers };
}

const accept = ({ tasks }: any) => ({
  batch: { results: tasks.map(({ id }: any) => ({ accepted: { id, created: true } })) },
});

test('the submits of one turn share messages in order, and unread results stop being pushed', async (t) => {
  const messages: any[] = [];
  const { submit, own } = await scripted(t, (stream) =>
    stream.on('data', (message: any) => (messages.push(message), stream.write(accept(message)))),
  );
  const ids = Array.from({ length: 150 }, (_, at) => `t${at}`);
  await Promise.all(ids.map(submit));
  assert.deepEqual(
    messages.map(({ tasks }) => tasks.map(({ id }: any) => id)),
    [ids.slice(0, 100), ids.slice(100)],
  );
  for (let batch = 0; batch < 4; batch++) await own.submitMany('mail', Array(5_000).fill(null));
  assert.deepEqual(
    messages.map((it) => it.pushResults),
    [true, true, true, true, true, false],
  );
});

test('after a failure, exactly the submits that may have been accepted are marked as resends', async (t) => {
  for (const [code, expected] of [
    [status.INVALID_ARGUMENT, { first: false, second: true }],
    [status.UNAVAILABLE, { first: true, second: true }],
  ] as const) {
    let [received, onFirst] = [0, () => {}];
    const arrived = new Promise<void>((resolve) => (onFirst = resolve));
    const { submit, marks } = await scripted(t, (stream) => {
      stream.sendMetadata(new Metadata());
      stream.on('data', () => (++received === 1 ? onFirst() : stream.emit('error', { code })));
    });
    const first = submit('first');
    await arrived;
    await Promise.all([first, submit('second')]);
    assert.deepEqual(marks, expected);
  }
});

test('a server without the stream gets unmarked unary submits', async (t) => {
  const { submit, marks } = await scripted(t);
  await Promise.all(['a', 'b'].map(submit));
  await submit('c');
  assert.deepEqual(marks, { a: false, b: false, c: false });
});

test('an aborted submit does not keep its program alive', async (t) => {
  const { servers } = await scripted(t, (stream) => stream.resume());
  const program = `const { Client } = await import('dtask');
    await new Client().submit('mail', 1, { signal: AbortSignal.timeout(500) }).catch(() => console.log('aborted'));
    setTimeout(() => console.log('still running'), 3000).unref();`;
  assert.equal(await outputOf(program, servers), 'aborted\n');
});
