// A retry waits for the work that has lost a race, but not for a timeout or a shared promise that has lost one.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test, type TestContext } from 'node:test';
import { Client, durable, task } from 'dtask';
import { startScheduler } from 'dtask/testing';
import { supervised, temporary } from './kit.js';
import type { Plan } from './race-worker.js';

const TYPES = ['handler', 'step'] as const;
const AWAITED: Plan['race'][] = [
  'socket',
  'sleep',
  'timeout first',
  'sentinel',
  'AbortSignal.timeout',
  'two queries',
  "a driver's own timeout",
  'timeout and shutdown',
  'declared shutdown',
  'known shutdown',
  'a query fails first',
  'a later query fails first',
  'a query wins',
  'a query wins before the timeout',
  'the timeout passes after a query has won',
  'Promise.any',
  'limiter with a set',
  'limiter with an array',
  'signal',
];
const IGNORED: Plan['race'][] = [
  'query, timeout',
  'timeout, query',
  'query, cleared timeout',
  'query, signal',
  'query, timeout, signal',
  'mock, timeout',
  'bare mock, timeout',
  'mock, shutdown',
  'shutdown, query, timeout',
  'pause, shutdown',
  'Promise.any with a timeout',
];

const scheduler = await startScheduler();
const client = new Client(scheduler);
const folder = temporary();
after(async () => {
  await scheduler.stop();
  rmSync(folder, { recursive: true });
});

/** Stands for the handler, which only the worker has. */
const stubRun = (plan: Plan): unknown => plan;

function supervise(t: TestContext) {
  const command = [process.execPath, join(import.meta.dirname, 'race-worker.js')];
  const { queue, exits } = supervised(t, scheduler.servers, command);

  /** Returns the events of both tries. */
  async function run(type: (typeof TYPES)[number], race: Plan['race']): Promise<string> {
    const file = join(folder, randomUUID());
    const stub = type === 'step' ? durable(type, stubRun) : task(type, stubRun);
    const limits =
      type === 'step' ? { retries: 0 } : { retries: 1, ...(race === 'signal' && { timeout: 500 }) };
    const job = await client.submit(stub, { file, race }, { queue, backoff: { base: 1 }, ...limits });
    await job.result({ timeout: '80s' });
    return readFileSync(file, 'utf8').trim().replaceAll('\n', ' ');
  }
  return { exits, run };
}

describe('races', { concurrency: true }, () => {
  test('the retry waits for work that has lost', { concurrency: true }, async (t) => {
    const { run, exits } = supervise(t);
    await run('handler', 'another attempt');
    const cases = TYPES.flatMap((type) =>
      AWAITED.map((race) =>
        t.test(`${type}: ${race}`, async () => assert.equal(await run(type, race), 'start end start')),
      ),
    );
    await Promise.all(cases);
    assert.deepEqual(exits, []);
  });

  for (const type of TYPES) {
    test(`the retry of a ${type} is prompt if the work has won`, { concurrency: true }, async (t) => {
      const { run, exits } = supervise(t);
      await run(type, 'another attempt');
      const cases = IGNORED.map((race) =>
        t.test(race, async () => {
          const startedAt = Date.now();
          assert.equal(await run(type, race), 'start start');
          assert.ok(Date.now() - startedAt < 3_500);
        }),
      );
      await Promise.all(cases);
      assert.deepEqual(exits, []);
    });
  }

  test('a loser that never ends costs its process', async (t) => {
    const { run, exits } = supervise(t);
    assert.deepEqual([await run('handler', 'endless'), exits], ['start start', [70]]);
  });
});
