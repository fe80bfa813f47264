// Nothing in a run starts while its earlier work is running. Work that does not end costs the worker its process.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test, type TestContext } from 'node:test';
import { Client, durable, task, type SubmitOptions } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { supervised, temporary, until } from './kit.js';
import type { Plan } from './overlap-worker.js';

const WAIT = { timeout: '80s' } as const;
/** Longer than the 5 s that a step's body gets, but shorter than the 5 s more that its attempt gets. */
const SLOW = 7_000;
const ENDLESS = 600_000;
const PROGRAM = join(import.meta.dirname, 'overlap-worker.js');

const scheduler = await startScheduler();
const client = new Client(scheduler);
const folder = temporary();
after(async () => {
  await scheduler.stop();
  rmSync(folder, { recursive: true });
});

function supervise(t: TestContext, { lease = '90s', command = [process.execPath, PROGRAM] } = {}) {
  const { queue, exits } = supervised(t, scheduler.servers, command, lease);

  async function submit(type: string, duration: number, options: SubmitOptions & { isDurable?: true } = {}) {
    const { isDurable, ...others } = options;
    const file = join(folder, randomUUID());
    const stub = isDurable ? durable(type, stubRun) : task(type, stubRun);
    const job = await client.submit(
      stub,
      { file, duration },
      { queue, retries: 0, backoff: { base: 1 }, ...others },
    );
    const events = () => (existsSync(file) ? readFileSync(file, 'utf8').trim().replaceAll('\n', ' ') : '');
    return { id: job.id, result: () => job.result(WAIT), events };
  }
  return { exits, submit };
}

/** Stands for the handler, which only the worker has. */
const stubRun = (plan: Plan): unknown => plan;

async function outcomesOf(id: string): Promise<string[]> {
  const outcomes: string[] = [];
  for await (const { status } of client.executions(id)) outcomes.unshift(status);
  return outcomes;
}

describe('earlier work', { concurrency: true }, () => {
  const TIMEOUTS = [
    { type: 'step-retry', retries: 0, next: 'start end', result: 'done' },
    { type: 'step-delay', retries: 0, next: 'start end', result: 'done' },
    { type: 'task-retry', retries: 1, next: 'start end', result: 'done' },
    { type: 'caught', retries: 0, next: 'refund', result: 'StepTimeout' },
  ];

  test('the body of a step that has timed out ends first', { concurrency: true }, async (t) => {
    const worker = supervise(t);
    const cases = TIMEOUTS.flatMap(({ type, retries, next, result }) =>
      [1_000, SLOW].map((duration) =>
        t.test(`${type}, ${duration} ms`, async () => {
          const job = await worker.submit(type, duration, { isDurable: true, retries });
          assert.deepEqual([await job.result(), job.events()], [result, `start end ${next}`]);
        }),
      ),
    );
    await Promise.all(cases);
    assert.deepEqual(worker.exits, []);
  });

  test(
    'a body that never ends costs its process, and only a try of its step',
    { concurrency: true },
    async (t) => {
      const worker = supervise(t);
      const cases = TIMEOUTS.map(({ type, retries, next, result }) =>
        t.test(type, async () => {
          const job = await worker.submit(type, ENDLESS, { isDurable: true, retries });
          assert.deepEqual([await job.result(), job.events()], [result, `start ${next}`]);
          assert.deepEqual(worker.exits, [70]);
        }),
      );
      await Promise.all(cases);
    },
  );

  test('other work that outlasts its handler ends first', { concurrency: true }, async (t) => {
    const worker = supervise(t);
    const retried = (type: string, events: string, options: Parameters<typeof worker.submit>[2]) =>
      t.test(type, async () => {
        // Work that is to be stopped must not end by itself first on a busy machine.
        const duration = events === 'start start end' ? 15_000 : 2_500;
        const job = await worker.submit(type, duration, options);
        assert.deepEqual([await job.result(), job.events()], ['done', events]);
      });
    await Promise.all([
      retried('impatient', 'start end start end', { retries: 1 }),
      retried('blocked-thread', 'start end start end', { retries: 1 }),
      retried('insistent', 'start end start end', { retries: 1 }),
      retried('timer', 'start start end', { retries: 1 }),
      retried('step-timer', 'start start end', { isDurable: true }),
      retried('earlier-step', 'end', { isDurable: true }),
      retried('again', 'start start end', {}),
      retried('subprocess', 'start start end', { retries: 1 }),
      retried('step-subprocess', 'start start end', { isDurable: true }),
      t.test('a compensation waits for a step that its function has abandoned', async () => {
        const job = await worker.submit('raced', 2_500, { isDurable: true });
        await assert.rejects(job.result(), /while the step `pay` was running/);
        assert.equal(job.events(), 'start end refund');
      }),
      t.test('a body that cannot resume counts as ended', async () => {
        assert.equal(await (await worker.submit('stranded', 0, { isDurable: true })).result(), 'StepTimeout');
        await assert.rejects(
          (await worker.submit('nested', 0, { isDurable: true })).result(),
          /inside a step/,
        );
      }),
    ]);
    assert.deepEqual(worker.exits, []);
  });

  test('a thread that stays blocked costs its process', async (t) => {
    const worker = supervise(t);
    const job = await worker.submit('blocked-thread', 30_000, { retries: 1 });
    assert.deepEqual([await job.result(), job.events()], ['done', 'start start end']);
    assert.deepEqual([await outcomesOf(job.id), worker.exits.length], [['failed', 'succeeded'], 1]);
  });

  test('a branch of Promise.all that never ends costs its process', async (t) => {
    const worker = supervise(t);
    const job = await worker.submit('branch', ENDLESS, { retries: 1 });
    assert.deepEqual([await job.result(), job.events()], ['done', 'start start end']);
    assert.deepEqual([await outcomesOf(job.id), worker.exits], [['failed', 'succeeded'], [70]]);
  });

  test('at-most-once tasks finish before the process exits, and the others are requeued', async (t) => {
    const worker = supervise(t);
    const declared = await worker.submit('once', 20_000);
    const submitted = await worker.submit('deaf', 14_000, { delivery: 'at_most_once' });
    const bystander = await worker.submit('bystander', ENDLESS);
    await until(() => bystander.events() && declared.events());
    const stuck = await worker.submit('deaf', ENDLESS, { timeout: '1s', retries: 1 });
    for (const job of [declared, submitted])
      assert.deepEqual([await job.result(), await outcomesOf(job.id)], ['done', ['succeeded']]);
    assert.deepEqual([await stuck.result(), stuck.events(), worker.exits], ['done', 'start start end', [70]]);
    assert.deepEqual([await bystander.result(), bystander.events()], ['done', 'start cleanup start']);
    assert.deepEqual(await outcomesOf(bystander.id), ['interrupted', 'succeeded']);
  });

  test("an at-most-once task finishes even if that takes longer than the stuck attempt's lease", async (t) => {
    const worker = supervise(t, { lease: '15s' });
    const charge = await worker.submit('deaf', 42_000, { delivery: 'at_most_once' });
    await until(charge.events);
    const stuck = await worker.submit('deaf', ENDLESS, { timeout: '1s', retries: 1 });
    assert.deepEqual([await charge.result(), stuck.events()], ['done', 'start']);
    assert.deepEqual([await stuck.result(), worker.exits], ['done', [70]]);
  });

  test("another worker's at-most-once task cannot keep the process beyond that lease, and runs once", async (t) => {
    const worker = supervise(t, { lease: '15s' });
    const charge = await worker.submit('once', ENDLESS, { retries: 3 });
    await until(charge.events);
    const stuck = await worker.submit('deaf', ENDLESS, { timeout: '1s', retries: 1 });
    assert.deepEqual([await stuck.result(), worker.exits], ['done', [70]]);
    await assert.rejects(charge.result(), /outcome_unknown/);
    assert.equal(charge.events(), 'start');
  });

  test('the crash of a worker that a script has started is reported long before its lease expires', async (t) => {
    const worker = supervise(t, {
      lease: '1h',
      command: ['sh', '-c', `"${process.execPath}" "${PROGRAM}"; exec sleep 90`],
    });
    await assert.rejects((await worker.submit('crash', 0)).result(), /the worker process exited/);
  });
});
