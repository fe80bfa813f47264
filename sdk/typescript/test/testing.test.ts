// dtask/testing, as users have it: no scheduler is needed.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Fail, Stopped, TaskFailed, configure, task } from 'dtask';
import { attempt, run } from 'dtask/testing';

test("input and result go through JSON, and the result's type says so", async (t) => {
  configure({ exactValues: false });
  t.after(() => configure({ exactValues: true }));
  const later = task('later', ({ by }: { by: number }) => ({ at: new Date(by), gone: undefined }));
  const { outcome, output, log } = await attempt(later, { by: 1_000 });
  const at: string | undefined = output?.at;
  // @ts-expect-error an input of another type does not compile
  const wrong = () => later.submit({ by: 'noon' });
  assert.ok(wrong);
  assert.deepEqual([outcome, at, log], ['succeeded', '1970-01-01T00:00:01.000Z', '']);
  assert.deepEqual(output, { at });
});

test('a function sees which attempt it is, and its log is kept with the stack of what it throws', async () => {
  const moody = task('moody', (_: void, { run, attempt, taskId, log }) => {
    log('try', { attempt });
    throw new RangeError(`${taskId} ${run}/${attempt}`);
  });
  const { outcome, error, isFinal, log } = await attempt(moody, undefined, {
    taskId: 'm',
    run: 7,
    attempt: 2,
  });
  assert.deepEqual([outcome, error, isFinal], ['failed', 'm 7/2', false]);
  assert.match(log, /^try \{ attempt: 2 \}\nRangeError: m 7\/2\n +at .*testing\.test/);
});

test('a run has its retries, and Fail ends it', async () => {
  const third = task('third', (_: void, { attempt }) => {
    if (attempt < 3) throw new Error('not yet');
    return attempt;
  });
  assert.equal(await run(third, undefined), 3);
  await assert.rejects(run(third, undefined, { retries: 1 }), (error) => {
    assert.ok(error instanceof TaskFailed);
    assert.deepEqual([error.status, error.detail], ['failed', 'not yet']);
    return true;
  });
  let attempts = 0;
  const never = task('never', () => {
    attempts += 1;
    throw new Fail('no such address');
  });
  await assert.rejects(run(never, undefined), /no such address/);
  assert.equal(attempts, 1);
});

test('cancel and timeout abort the signal, and decide the outcome', async () => {
  const long = task('long', async (_: void, { signal }) => {
    await sleep(60_000, undefined, { signal }).catch(() => {});
    return (signal.reason as Stopped).reason;
  });
  const late = await attempt(long, undefined, { timeout: 20 });
  assert.deepEqual([late.outcome, late.isFinal, late.output], ['timed_out', false, undefined]);
  const cancelled = await attempt(long, undefined, { signal: AbortSignal.timeout(20) });
  assert.deepEqual([cancelled.outcome, cancelled.isFinal], ['cancelled', true]);
});

test('a function that ignores its signal is told of', async () => {
  const deaf = task('deaf', () => sleep(20_000, undefined, { ref: false }));
  await assert.rejects(
    attempt(deaf, undefined, { timeout: 10 }),
    /deaf did not stop after its signal was aborted/,
  );
});

test('a result that cannot be JSON succeeds, and cannot be read', async () => {
  const big = task('big', () => 1n);
  assert.equal((await attempt(big, undefined)).outcome, 'succeeded');
  await assert.rejects(run(big, undefined), { reason: 'RESULT_INEXACT', message: /BigInt/ });
});

test("a test's fake timers do not time out the attempt", async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const waits = task('waits', () => new Promise((resolve) => setTimeout(resolve, 120_000)));
  const tried = attempt(waits, undefined, { timeout: '1m' });
  await new Promise(setImmediate);
  t.mock.timers.tick(120_000);
  assert.equal((await tried).outcome, 'succeeded');
});

test('run does not retry an at-most-once task by default', async () => {
  let attempts = 0;
  const fail = () => assert.fail(`attempt ${++attempts}`);
  await assert.rejects(run(task('once', fail, { delivery: 'at_most_once' }), undefined), TaskFailed);
  assert.equal(attempts, 1);
});
