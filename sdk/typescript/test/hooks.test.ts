// Unique keys, hooks, batches, retry rules and cleanup steps. Each scenario runs against a real scheduler and
// with `inline`, which must give the same results.
import assert from 'node:assert/strict';
import { after, afterEach, beforeEach, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, DTaskError, Fail, Retry, Submitted, TaskFailed, Worker, steps, task } from 'dtask';
import type { Outcome } from 'dtask';
import { attempt, capture, inline, startScheduler, type Recording } from 'dtask/testing';
import { refusedBatch } from './kit.js';

class Offline extends Error {}
class Banned extends Offline {}

const outcomes = new Map<string, Outcome[]>();
const record = task(
  'record',
  (it: Outcome) => void outcomes.set(it.taskId, [...(outcomes.get(it.taskId) ?? []), it]),
  {
    queue: 'hooks',
    retries: 2,
  },
);
const echo = task('echo', (text: string, { progress }) => (progress(100, 'done', { length: 1 }), text));
const count = task('count', (items: number[]) => items.length, { tags: { team: 'a' } });
const slow = task('slow', (_: void, { signal }) => sleep(60_000, undefined, { signal }), {
  timeout: 50,
  retries: 0,
});
const ERRORS = {
  offline: () => new Offline('no route'),
  banned: () => new Banned('go away'),
  plain: () => new Error('ENOENT: no file'),
  long: () => new RangeError('é'.repeat(5_000)),
  fail: () => new Fail('never'),
  retry: () => new Retry(0, { cause: new Error('busy') }),
};
const throws = task('throws', (kind: keyof typeof ERRORS) => Promise.reject(ERRORS[kind]()), {
  retries: 1,
  backoff: { base: 1 },
  retryOn: [Offline],
  noRetryOn: [Banned],
});
const clean = task('clean', (_: void, { upstreams }) =>
  Object.values(upstreams).map(({ status, error, errorClass }) => `${status} ${errorClass} ${error}`),
);
let gate = Promise.resolve();
const scan = task('scan', async (path: string) => (await gate, `scanned ${path}`));
const parent = task('parent', async (_: void, { taskId }): Promise<string> => {
  await client.submit(clean, undefined, { id: `${taskId}-next`, afterTask: [taskId] });
  return (await client.submit(echo, 'nested')).result();
});

const tasks = [record, echo, count, slow, throws, clean, scan, parent];
const scheduler = await startScheduler();
const worker = new Worker({ ...scheduler, tasks, notify: () => {} });
void worker.run();
after(() => worker.stop().then(scheduler.stop));
let client: Client;

async function outcomesOf({ id }: { id: string }, number = 1): Promise<Outcome[]> {
  while ((outcomes.get(id)?.length ?? 0) < number) await sleep(10);
  return outcomes.get(id)!;
}

async function failureOf(submitted: Promise<Submitted>): Promise<TaskFailed> {
  const error = await (await submitted).result().catch((thrown: unknown) => thrown);
  assert.ok(error instanceof TaskFailed, String(error));
  return error;
}

for (const mode of ['cluster', 'inline']) {
  describe(mode, () => {
    // With `inline`, a request that left the process would reach this scheduler and be found below.
    const { servers } = scheduler;
    let recording: Recording | undefined;
    beforeEach(() => {
      client = new Client({ servers });
      if (mode === 'inline') recording = inline({ tasks });
    });
    afterEach(async () => {
      recording?.restore();
      for (const { id } of recording?.submitted ?? [])
        await assert.rejects(client.get(id), { reason: 'NOT_FOUND' });
    });

    test('callers with one unique key share a task until it finishes', async () => {
      let open!: () => void;
      gate = new Promise((resolve) => (open = resolve));
      const submits = ['a', 'b', 'c'].map((path) => client.submit(scan, path, { unique: '/my photos' }));
      await Promise.race(submits);
      const [late] = await client.submitBatch([
        { type: scan, input: 'd', id: 'unused', unique: '/my photos' },
      ]);
      if (mode === 'cluster') await Promise.all(submits);
      open();
      const all = [...(await Promise.all(submits)), late as Submitted<string>];
      assert.equal(all.filter(({ created }) => created).length, 1);
      assert.equal(new Set(all.map(({ id }) => id)).size, 1);
      assert.equal(new Set(await Promise.all(all.map((it) => it.result()))).size, 1);

      const next = await client.submit(scan, 'e', { unique: '/my photos', uniqueFor: '1h' });
      assert.equal(await next.result(), 'scanned e');
      assert.equal(await (await client.submit(scan, 'f', { unique: '/my photos' })).result(), 'scanned e');
      await assert.rejects(client.submit(scan, 'g', { unique: '' }), /unique is empty/);
      await assert.rejects(client.submit(scan, 'g', { unique: '\ud800' }), /surrogate/);
      for (const options of [{ unique: 'é'.repeat(513) }, { uniqueFor: '1h' } as const])
        await assert.rejects(client.submit(scan, 'g', options), { reason: 'FIELD_INVALID' });
    });

    test('each item of a batch has its own type, id and options', async () => {
      const batch = client.submitBatch(
        [
          { type: echo, input: 'one', id: `${mode}-1` },
          { type: count, input: [1, 2], priority: 9, tags: { item: 'b' } },
          { type: 'echo', input: 'other', id: `${mode}-1` },
          { type: echo, input: 'first', unique: 'pair', in: 20 },
          { type: echo, input: 'second', unique: 'pair' },
        ],
        { priority: 1, tags: { batch: 'c' } },
      );
      const [text, length, conflict, first, second] = await refusedBatch(batch);
      assert.ok(text instanceof Submitted && length instanceof Submitted && second instanceof Submitted);
      const results = [await text.result(), await length.result()];
      assert.deepEqual([text.id, ...results], [`${mode}-1`, 'one', 2]);
      const { priority, tags } = await client.get(length.id);
      assert.deepEqual([priority, tags], [9, { team: 'a', batch: 'c', item: 'b' }]);
      assert.equal((conflict as DTaskError).reason, 'ID_CONFLICT');
      assert.deepEqual(
        [second.id, second.created, await second.result()],
        [(first as Submitted).id, false, 'first'],
      );
      await assert.rejects(
        client.submitBatch([{ type: echo, input: 1, jobId: 'a' } as never]),
        /item 0: unknown option jobId/,
      );
      const [typed] = await client.submitBatch([{ type: count, input: [1] }]);
      assert.equal((await typed.result()) satisfies number, 1);
      // @ts-expect-error The input must fit the item's type.
      void (() => client.submitBatch([{ type: echo, input: 1 }]));
    });

    test('a hook gets the input and the result, also if they are large', async () => {
      for (const text of ['small', 'é'.repeat(20_000)]) {
        const submitted = await client.submit(echo, text, {
          onFinish: record,
          onFailure: record,
          tags: { a: 'b' },
        });
        const [{ execution, ...outcome }] = (await outcomesOf(submitted)) as [Outcome];
        const task = { taskId: submitted.id, type: 'echo', queue: 'default', run: 1, tags: { a: 'b' } };
        const ending = { status: 'succeeded', reason: '', error: '', attempts: 1 };
        assert.deepEqual(outcome, { ...task, ...ending, input: text, result: text });
        assert.equal(await client.output(execution!), text);
        assert.deepEqual(await submitted.progress(), { percent: 100, note: 'done', data: { length: 1 } });
      }
    });

    test("a client's hooks follow errors and timeouts, unless a submit removes them", async () => {
      const hooked = new Client({ servers, onFailure: record });
      const [failed] = await outcomesOf(await hooked.submit(throws, 'offline'));
      const { status, reason, error, errorClass, attempts, result } = failed!;
      assert.deepEqual(
        [status, reason, error, errorClass, attempts, result],
        ['failed', 'error', 'no route', 'Offline', 2, undefined],
      );
      const without = await failureOf(hooked.submit(throws, 'fail', { onFailure: null }));
      assert.equal((await outcomesOf(await hooked.submit(slow, undefined)))[0]!.reason, 'timeout');
      assert.equal(outcomes.get(without.taskId), undefined);
    });

    test('the class of an error decides about the retry, and reaches the caller', async () => {
      const expected = {
        offline: [2, 'Offline', 'no route'],
        banned: [1, 'Banned', 'go away'],
        plain: [1, undefined, 'ENOENT: no file'],
        long: [1, 'RangeError', 'é'.repeat(2_000)],
        fail: [1, undefined, 'never'],
        retry: [2, 'Retry', 'busy'],
      };
      for (const kind of Object.keys(ERRORS) as (keyof typeof ERRORS)[]) {
        const { taskId, errorClass, detail } = await failureOf(client.submit(throws, kind));
        const { attempts, reason } = await client.wait(taskId);
        assert.deepEqual([attempts, errorClass, detail], expected[kind]);
        assert.equal(reason, detail);
      }
    });

    test('a cleanup step gets the error of the step that failed', async () => {
      const workflow = steps()
        .add('load', throws, 'banned')
        .add('report', echo, 'never', { after: ['load'] })
        .add('clean', clean, undefined, { after: ['report'], onUpstreamFailure: 'only' });
      const { taskId, detail } = await failureOf(client.submit(workflow, undefined, { onFailure: record }));
      const all = await client.steps(taskId);
      const endings = Object.values(all).map(({ status, reason }) => `${status} ${reason}`);
      assert.deepEqual(endings, ['failed go away', 'skipped upstream', 'succeeded ']);
      assert.deepEqual(await client.output(all['clean']!.execution!), ['skipped Banned go away']);
      const [outcome] = await outcomesOf({ id: taskId });
      assert.deepEqual([outcome!.type, outcome!.error, detail], ['steps', detail, 'step load: go away']);
    });

    test('nested submits, dependencies and workflows return their results', async () => {
      const submitted = await client.submit(parent, undefined);
      assert.equal(await submitted.result(), 'nested');
      assert.deepEqual(await client.result(`${submitted.id}-next`), ['succeeded undefined undefined']);
      const workflow = steps()
        .add('first', echo, 'a')
        .add('last', count, [1], { after: ['first'] })
        .add('clean', clean, undefined, { after: ['last'], onUpstreamFailure: 'only' });
      assert.equal(await (await client.submit(workflow, undefined)).lastResult(), 1);
    });
  });
}

test('a hook whose large input is gone still runs, and cannot read another input', async () => {
  client = new Client(scheduler);
  await client.queue('hooks').pause();
  await (await client.submit(echo, 'x'.repeat(20_000), { id: 'reused', onFinish: record })).result();
  await client.delete('reused');
  await client.submit(echo, 'y'.repeat(20_000), { id: 'reused' });
  await client.queue('hooks').resume();
  const [outcome] = await outcomesOf({ id: 'reused' });
  assert.throws(() => outcome!.input, /the input of task reused .* changed or replaced/);
});

test("a hook cannot mistake the task's large input for that of a retry", async () => {
  client = new Client(scheduler);
  const submitted = await client.submit(echo, 'x'.repeat(20_000), { onFinish: record });
  await outcomesOf(submitted);
  await client.retry(submitted.id, { payload: 'y'.repeat(20_000) });
  const [, second] = await outcomesOf(submitted, 2);
  assert.throws(() => second!.input, /the run had an input of its own/);
});

test('a hook outside its namespace fetches the input of its own task', async () => {
  client = new Client(scheduler);
  await client.submit(echo, 'x'.repeat(20_000), { id: 'twin' });
  await client.submit(echo, 'y'.repeat(20_000), { id: 'shop/twin', queue: 'shop/default', onFinish: record });
  const [outcome] = await outcomesOf({ id: 'twin' });
  assert.deepEqual([outcome!.namespace, outcome!.input], ['shop', 'y'.repeat(20_000)]);
});

test('a purge keeps waiting hooks, and counts include tasks that wait for their key', async () => {
  client = new Client(scheduler);
  const queue = client.queue('hooks');
  await queue.pause();
  const submitted = await client.submit(echo, 'a', { onFinish: record });
  await submitted.result();
  await client.submitMany(echo, ['b', 'c', 'd'], { queue: 'hooks', key: 'one' });
  const { waiting, ready } = await queue.counts({ finished: false });
  assert.deepEqual([waiting + ready, (await queue.purge()).done], [4, 3]);
  await queue.resume();
  assert.equal((await outcomesOf(submitted))[0]!.result, 'a');
});

test('a task with a hook can be a step only without it', () => {
  const hooked = task('hooked', () => {}, { onFinish: record });
  assert.throws(() => steps().add('a', hooked, undefined), /pass { onFinish: null } to add/);
  assert.equal(steps().add('a', hooked, undefined, { onFinish: null }).steps.length, 1);
});

test('progress without a percentage fails only its attempt', async () => {
  const wrong = task('wrong', (_: void, { progress }) => progress({ done: 3 } as never));
  assert.match((await attempt(wrong, undefined)).error, /must be a percentage/);
});

test('a hook that the cluster cannot run as defined is an error', () => {
  const hook = (options: object) => task('hook', () => {}, options);
  const owner = (options: object) => () => task('owner', () => {}, options);
  assert.throws(owner({ onFinish: hook({ timeout: '1s' }) }), /cannot apply timeout to the hook hook/);
  assert.throws(owner({ onFinish: hook({ onFailure: record }) }), /cannot apply onFailure/);
  assert.throws(owner({ onFinish: hook({}), onFailure: record }), /differ in queue/);
  assert.throws(owner({ onFinish: () => {} }), /wrap a function with task/);
  assert.throws(owner({ retryOn: ['TypeError'] }), /retryOn must list error classes/);
  // @ts-expect-error A hook takes an outcome.
  assert.throws(() => new Client({ onFinish: count }), /cannot apply tags/);
});

test('an attempt reports the delay of Retry and its last progress', async () => {
  const limited = task('limited', (size: number, { progress }) => {
    progress(5, '', 'x'.repeat(size));
    throw new Retry('2m');
  });
  const { outcome, isFinal, retryAfter, progress } = await attempt(limited, 1);
  assert.deepEqual([outcome, isFinal, retryAfter, progress?.data], ['failed', false, 120_000, 'x']);
  assert.match((await attempt(limited, 5_000)).error, /5002 bytes, but the limit is 4096/);
});

test('capture lists tasks and runs none', async (t) => {
  const recording = capture();
  t.after(recording.restore);
  const hooked = new Client({ servers: scheduler.servers, onFinish: record });
  const submitted = await hooked.submit(scan, 'a', { unique: 'a', priority: 0, timeout: '2s' });
  await hooked.submit(scan, 'b', { unique: 'a' });
  await hooked.submit('record', 1);
  await hooked.schedule('nightly', { cron: '@daily' }, echo, 'c', { onFinish: null });
  const hooks = { onFinish: 'record', hookQueue: 'hooks', hookRetries: 2 };
  assert.deepEqual(
    recording.submitted.map(({ type, input, options, status }) => [type, input, options, status]),
    [
      ['scan', 'a', { unique: 'a', priority: 0, timeout: 2_000, ...hooks }, 'waiting'],
      ['record', 1, { queue: 'hooks', retries: 2 }, 'waiting'],
      ['echo', 'c', { cron: '@daily' }, 'waiting'],
    ],
  );
  await assert.rejects(submitted.result(), /never runs/);
  await assert.rejects(hooked.queue('mail').counts(), /GetQueue needs a cluster/);
  assert.throws(capture, /still active/);
});

test('with inline, a task can wait for a later task of its batch', async (t) => {
  const waits = task('waits', (id: string): Promise<unknown> => client.result(id, { timeout: '5s' }), {
    retries: 0,
  });
  const recording = inline({ tasks: [waits, echo] });
  t.after(recording.restore);
  await client.submitBatch([
    { type: waits, input: 'later' },
    { type: echo, input: 'a', id: 'later' },
  ]);
  assert.deepEqual(
    recording.submitted.map(({ result }) => result),
    ['a', 'a'],
  );
});

test('inline reports a nested submit that it cannot run', async () => {
  const again = task(
    'again',
    async (type: string): Promise<void> => void (await client.submit(type, type, { in: '1h' })),
  );
  for (const [type, error] of [
    ['missing', /no task has the type missing/],
    ['again', /nested 100 deep/],
  ] as const) {
    const recording = inline({ tasks: [again] });
    await client.submit(again, type);
    assert.throws(recording.restore, error);
  }
});
