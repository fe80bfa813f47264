// Validation by Standard Schema, with Zod, and the result of a workflow.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, DTaskError, TaskFailed, steps, task } from 'dtask';
import { attempt, run, startScheduler } from 'dtask/testing';
import { z } from 'zod';
import { refusedBatch } from './kit.js';

const schema = z.object({
  due: z.date(),
  lines: z.array(z.object({ count: z.number() })),
  note: z.string().default('none'),
  weight: z.string().transform(Number),
});
const order = task('order', ({ due, note, weight }) => [due.getUTCFullYear(), note, weight + 1], {
  schema,
  retries: 1,
  backoff: { base: '10ms' },
});
const good = { due: new Date('2031-05-01T00:00:00Z'), lines: [{ count: 1 }], weight: '2' };
const bad = { ...good, lines: [{ count: 1 }, { count: 'x' as never }] };
const PATH = /invalid input for task order.*: input\.lines\[1\]\.count: .*expected number/;

let failures = 0;
const echo = task('echo', (value: number) => value);
const flaky = task(
  'flaky',
  () => {
    if (failures++ === 0) throw new Error('once');
    return 'mended';
  },
  { retries: 0 },
);

const scheduler = await startScheduler({ tasks: [order, echo, flaky] });
const client = new Client(scheduler);
after(() => scheduler.stop());

/** Never called: the compiler checks it. */
export function types(): void {
  // @ts-expect-error callers pass the schema's input type, not its output type
  void order.submit({ ...good, weight: 2 });
  // @ts-expect-error a field is missing
  void client.submit(order, { due: new Date() });
  // @ts-expect-error a field is missing
  steps().add('a', order, { due: new Date() });
  // @ts-expect-error the handler gets the schema's output type
  task('wrong', (input: { weight: string }) => input, { schema });
}

test('the handler gets the output of the schema, with a Date as a Date', async () => {
  assert.deepEqual(await (await client.submit(order, good)).result(), [2031, 'none', 3]);
  assert.deepEqual(await run(order, { ...good, note: good.due.toJSON() }), [2031, good.due.toJSON(), 3]);
});

test('a submit, a schedule and a step refuse an input that does not fit', async () => {
  await assert.rejects(client.submit(order, bad, { id: 'bad' }), (error: DTaskError) => {
    assert.deepEqual([error.reason, error.fields[0]?.field], ['FIELD_INVALID', 'input.lines[1].count']);
    return PATH.test(error.message);
  });
  await assert.rejects(client.schedule('bad', { every: '1h' }, order, bad), PATH);
  await assert.rejects(client.submit(steps().add('first', order, bad), undefined, { id: 'bad' }), PATH);
  assert.equal((await client.submit(order, good, { id: 'bad' })).created, true);
});

test('a batch refuses only the inputs that do not fit', async () => {
  const [first, second, third] = await refusedBatch(
    client.submitMany(order, [good, bad, { ...good, weight: '7' }]),
  );
  assert.ok(!(first instanceof Error) && second instanceof DTaskError && !(third instanceof Error));
  assert.match(second.message, PATH);
  assert.deepEqual(await third?.result(), [2031, 'none', 8]);
});

test('an input that JSON would damage is refused at submit', async () => {
  const unique = task('unique', (set) => set.size, { schema: z.set(z.string()) });
  await assert.rejects(client.submit(unique, new Set(['a'])), /fits until it is converted to JSON/);
});

test('an asynchronous schema is awaited', async () => {
  const even = task('even', (it) => it, { schema: z.number().refine(async (it) => it % 2 === 0, 'odd') });
  await assert.rejects(client.submit(even, 1), /input: odd/);
  assert.equal(await run(even, 2), 2);
});

test('a mismatch in the worker is retried', async () => {
  const unchecked = task<unknown>('order', () => {}, order.policies);
  const accepted = await client.submit(unchecked, { ...bad, due: bad.due.toJSON() });
  await assert.rejects(accepted.result(), PATH);
  assert.equal((await client.wait(accepted.id)).attempts, 2);
  assert.equal((await attempt(order, bad)).isFinal, false);
});

test('the same id with the same delay is accepted once', async () => {
  const submit = (delay: string) => client.submit(echo, 1, { id: 'later', in: delay });
  assert.equal((await submit('1h')).created, true);
  const { at } = await client.get('later');
  await new Promise((resolve) => setTimeout(resolve, 5));
  assert.equal((await submit('1h')).created, false);
  assert.deepEqual((await client.get('later')).at, at);
  await assert.rejects(submit('2h'), { reason: 'ID_CONFLICT' });
});

test('lastResult returns the final step, leaving out cleanup steps', async () => {
  const chain = steps()
    .add('first', echo, 1)
    .add('second', echo, 2, { after: ['first'] })
    .add('undo', echo, 3, { after: ['second'], onUpstreamFailure: 'only' })
    .add('always', echo, 4, { after: ['second'], onUpstreamFailure: 'run' });
  const accepted = await client.submit(chain, undefined);
  assert.equal(await accepted.lastResult(), 2);
  assert.equal((await client.result<{ steps: unknown[] }>(accepted.id)).steps.length, 4);
  assert.equal(await (await client.submit(echo, 5)).lastResult(), 5);
});

test('lastResult returns several final steps by name, also those of an earlier run', async () => {
  const accepted = await client.submit(steps().add('a', echo, 1).add('b', flaky, undefined), undefined);
  await assert.rejects(accepted.lastResult(), TaskFailed);
  await client.retry(accepted.id);
  assert.deepEqual(await accepted.lastResult(), { a: 1, b: 'mended' });
});
