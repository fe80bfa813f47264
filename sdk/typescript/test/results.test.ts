// A task whose result is inexact succeeds once, and every reader of that result refuses it.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { after, test } from 'node:test';
import { Client, DTaskError, FolderStore, configure, durable, steps, task, type Outcome } from 'dtask';
import { inline, startScheduler } from 'dtask/testing';
import { kill, start, temporary, until } from './kit.js';

const circular: Record<string, unknown> = {};
circular['self'] = circular;
const VALUES = {
  date: { due: new Date(0) },
  bigint: { id: 5n },
  circular,
  large: { text: 'x'.repeat(2 << 20), seen: new Set() },
  getter: {
    get broken() {
      throw new Error('first line\nsecond line');
    },
  },
};
type Kind = keyof typeof VALUES;

let calls = 0;
const give = task('give', (kind: Kind): unknown => (calls++, VALUES[kind]));
const quote = task('quote', (text: string) => text);
const follow = task('follow', (name: string, { upstreams }) => upstreams[name]!.value);
const ignore = task('ignore', (name: string, { upstreams }) => upstreams[name]!.status);
const outcomes: Outcome[] = [];
const hook = task('hook', (outcome: Outcome) => void outcomes.push(outcome));
const parent = durable('parent', (kind: Kind, flow) => flow.call('child', give, kind));
const saga = durable('saga', async (_: void, flow) => {
  await flow.undo('refund', give, 'date');
  return new Date(0);
});

let isWaiting = false;
const pricing = durable('pricing', async (_: void, flow) => {
  const command = { argv: ['printf', '19.90'], text: false };
  const price = await flow.call('price', 'exec', command).catch(() => 'caught');
  await flow.now('charge');
  isWaiting = true;
  await flow.event('go');
  return price;
});

const folder = temporary();
const tasks = [give, quote, follow, ignore, hook, parent, saga, pricing];
const scheduler = await startScheduler({ tasks, store: new FolderStore(folder) });
const client = new Client(scheduler);
after(() => scheduler.stop().then(() => rmSync(folder, { recursive: true })));

const inexact = (id: string, problem: RegExp) => (error: unknown) => {
  assert.ok(error instanceof DTaskError);
  assert.equal(error.reason, 'RESULT_INEXACT');
  assert.ok(error.message.includes(id), error.message);
  assert.match(error.message, problem);
  return true;
};

for (const [kind, problem] of [
  ['date', /result\.due is an instance of Date, but arrives as a string \(convert .*toISOString\(\)\)$/],
  ['bigint', /result\.id is a BigInt/],
  ['circular', /result\.self is a circular reference/],
  ['large', /result\.seen is an instance of Set/],
  ['getter', /first line second line/],
] as const) {
  test(`a task with the inexact result ${kind} runs once, and a client cannot read that result`, async () => {
    calls = 0;
    const job = await client.submit(give, kind);
    const refused = inexact(job.id, problem);
    await assert.rejects(job.result(), refused);
    for (const read of ['result', 'resultText', 'lastResult'] as const)
      await assert.rejects(client[read](job.id), refused);
    const { value: execution } = await client.executions(job.id).next();
    assert.throws(() => execution!.output, refused);
    await assert.rejects(client.output(execution!.id), refused);
    assert.deepEqual([(await client.wait(job.id)).status, calls], ['succeeded', 1]);
  });
}

test('the stored result is the prefix, one line and the nearest JSON', async () => {
  const stored = async (kind: Kind) => {
    const { id } = await client.submit(give, kind);
    await client.wait(id);
    const { value: execution } = await client.executions(id).next();
    const response = await fetch(`${scheduler.page}/v1/executions/${execution!.id}`);
    return atob(((await response.json()) as { output: { base64: string } }).output.base64);
  };
  assert.match(await stored('date'), /^dtask-inexact:result\.due is .*\n{"due":"1970-01-01T00:00:00.000Z"}$/);
  assert.match(await stored('bigint'), /^dtask-inexact:result\.id is .*\n$/);
});

test('a text that starts like an inexact result is an ordinary value', async () => {
  const text = 'dtask-inexact:no\n1';
  const job = await client.submit(quote, text);
  assert.deepEqual([await job.result(), await client.resultText(job.id)], [text, text]);
});

test('a reader refuses an inexact result even without exactValues', async (t) => {
  const { id } = await client.submit(give, 'date');
  await client.wait(id);
  configure({ exactValues: false });
  t.after(() => configure({ exactValues: true }));
  await assert.rejects(client.result(id), inexact(id, /result\.due/));
});

test('a dependent task fails without a retry only if it reads the result', async () => {
  const { id } = await client.submit(give, 'date');
  assert.equal(await (await client.submit(ignore, id, { afterTask: [id] })).result(), 'succeeded');
  const reader = await client.submit(follow, id, { afterTask: [id] });
  await assert.rejects(reader.result(), { name: 'TaskFailed', detail: /result\.due is an instance of Date/ });
  assert.equal((await client.wait(reader.id)).attempts, 1);
  const workflow = await client.submit(steps().add('only', give, 'date'), undefined);
  await assert.rejects(workflow.lastResult(), inexact(workflow.id, /result\.due/));
});

test('a hook runs, and only reading the result throws', async () => {
  for (const kind of ['date', 'large'] as const) {
    const { id } = await client.submit(give, kind, { onFinish: hook });
    await until(() => outcomes.length > 0);
    const outcome = outcomes.pop()!;
    assert.deepEqual([outcome.status, outcome.input], ['succeeded', kind]);
    assert.throws(() => outcome.result, inexact(id, /is an instance of/));
  }
});

test('a durable function fails at an inexact child without repeating it, and its journal can be listed', async () => {
  calls = 0;
  const job = await client.submit(parent, 'date');
  await assert.rejects(job.result(), { name: 'TaskFailed', detail: /~child\.\d+ succeeded.*result\.due/ });
  assert.equal(calls, 1);
  const changes = [];
  for await (const change of client.journal(job.id)) changes.push(change);
  const settled = changes.find(({ kind, action }) => kind === 'child' && action === 'succeeded');
  assert.throws(() => settled!.value, inexact(job.id, /result\.due/));
});

test("a durable function's own inexact result runs no compensation", async () => {
  calls = 0;
  const job = await client.submit(saga, undefined);
  await assert.rejects(job.result(), inexact(job.id, /result is an instance of Date/));
  assert.equal(calls, 0);
});

test('inline treats an inexact result as a cluster does', async (t) => {
  const recording = inline({ tasks });
  t.after(recording.restore);
  const job = await client.submit(give, 'date');
  await assert.rejects(job.result(), inexact(job.id, /result\.due/));
  assert.equal(recording.submitted[0]!.status, 'succeeded');
  assert.throws(() => recording.submitted[0]!.result, inexact(job.id, /result\.due/));
});

test("a command's inexact output stops a durable run, unless the run has already continued with it", async (t) => {
  const worker = start('work', '--allow-exec', '--server', scheduler.servers.join());
  t.after(() => (configure({ exactValues: true }), kill(worker)));
  await assert.rejects((await client.submit(pricing, undefined)).result(), { detail: /result is 19\.90/ });
  configure({ exactValues: false });
  const job = await client.submit(pricing, undefined);
  await until(() => isWaiting);
  configure({ exactValues: true });
  await job.send('go');
  assert.equal(await job.result(), 19.9);
});

test("a command's output is refused if reading would change it", async (t) => {
  const worker = start('work', '--allow-exec', '--server', scheduler.servers.join());
  t.after(() => kill(worker));
  const print = (text: string) => client.submit('exec', { argv: ['printf', text], text: false });
  assert.equal(await (await client.submit('exec', { argv: ['echo', '1.10'] })).result(), '1.10');
  assert.equal(await (await print('1.5')).result(), 1.5);
  for (const text of ['1.10', '1.0', '1234e56', '1e999']) {
    const job = await print(text);
    await assert.rejects(job.result(), inexact(job.id, /would be read as the number .*resultText/));
    assert.equal(await client.resultText(job.id), text);
  }
  const { id } = await print('caf\\351');
  for (const read of ['result', 'resultText'] as const)
    await assert.rejects(client[read](id), inexact(id, /not UTF-8/));
});
