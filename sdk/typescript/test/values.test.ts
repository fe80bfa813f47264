// Inputs, results, upstream values and saved data arrive as they were sent, or are refused with their path.
import assert from 'node:assert/strict';
import { after, afterEach, test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { Client, configure, steps, task, type Middleware } from 'dtask';
import { attempt, run, startScheduler } from 'dtask/testing';
import { z } from 'zod';
import { dtask } from './kit.js';
import { warningsOf } from './warnings.js';

const LARGE = '1234567890123456789';
const due = new Date('2031-05-01T00:00:00Z');
const describeId = ({ id }: { id: unknown }) => `${typeof id} ${id}`;

const echo = task('echo', (value: unknown) => value);
const plain = task('plain', describeId, { retries: 0 });
const big = task('big', describeId, { schema: z.object({ id: z.bigint() }), retries: 0 });
const coerced = task('coerced', describeId, { schema: z.object({ id: z.coerce.bigint() }), retries: 0 });
const small = task('small', describeId, { schema: z.object({ id: z.number() }), retries: 0 });

const scheduler = await startScheduler({ tasks: [echo, plain, big, coerced, small] });
const client = new Client(scheduler);
after(() => scheduler.stop());
afterEach(() => configure({ exactValues: true }));

/** Submits JSON text, as another language does. */
function submitText(type: string, payload: string): string {
  const id = `text-${Math.random()}`;
  const server = ['--server', scheduler.servers.join()];
  dtask('submit', type, '--id', id, '--payload', payload, '--max-retries', '0', ...server);
  return id;
}

async function countOf(type: string): Promise<number> {
  let count = 0;
  for await (const _ of client.list({ type })) count += 1;
  return count;
}

test('by default, an input that JSON would change is refused with its paths and the fixes', async () => {
  await assert.rejects(client.submit('never', { lines: [{ due }], 'user ids': new Set([1]) }), {
    name: 'ValueRefused',
    message:
      /^task never: input\.lines\[0]\.due is .* Date, but arrives as a string; input\["user ids"] is .* Set.*toISOString.*\[\.\.\.set]/,
  });
});

test('without exactValues, values are plain JSON and nothing is logged', async () => {
  configure({ exactValues: false });
  const dated = task('dated', () => due);
  const warnings = await warningsOf(async () => {
    const job = await client.submit(echo, { lines: [{ due }], ids: new Set([1]) });
    assert.deepEqual(await job.result(), { lines: [{ due: due.toJSON() }], ids: {} });
    assert.equal(await run(dated, undefined), due.toJSON());
    for (const type of ['plain', 'small'])
      assert.equal(await client.result(submitText(type, `{"id": ${LARGE}}`)), 'number 1234567890123456800');
  });
  assert.deepEqual(warnings, []);
});

for (const [exactValues, part] of [
  [false, 1n],
  [true, new Map()],
] as const) {
  test(`every way to submit refuses ${part.constructor.name} before anything is queued`, async () => {
    const { id } = await client.submit(echo, 1);
    await client.wait(id);
    configure({ exactValues });
    const value = { rows: [0, part] };
    const refused = (path: string) => ({ name: 'ValueRefused', path, value });
    await assert.rejects(client.submit('never', value), refused('input.rows[1]'));
    await assert.rejects(client.submitMany<unknown, void>('never', [1, value]), refused('inputs[1].rows[1]'));
    await assert.rejects(client.schedule('never', { every: '1h' }, 'never', value), refused('input.rows[1]'));
    await assert.rejects(client.update(id, { input: value }), refused('input.rows[1]'));
    await assert.rejects(client.send(id, 'go', value), refused('event.rows[1]'));
    await assert.rejects(client.retry(id, { payload: value }), refused('payload.rows[1]'));
    const inStep = async () => client.submit(steps().add('a', 'never', value), undefined, { id: 'never' });
    await assert.rejects(inStep, /task never in step a: input\.rows\[1]/);
    const loose = task('never', () => {}, { schema: z.any() });
    await assert.rejects(client.submitMany(loose, [1, value]), refused('inputs[1].rows[1]'));
    await assert.rejects(run(echo, value), refused('input.rows[1]'));
    await assert.rejects(run(echo, 1, { saved: value }), refused('saved.rows[1]'));
    await assert.rejects(run(echo, 1, { upstreams: { a: value } }), refused('upstreams.a.rows[1]'));
    await assert.rejects(
      run(
        task('gives', () => value),
        undefined,
      ),
      { reason: 'RESULT_INEXACT', message: /result\.rows\[1]/ },
    );
    await assert.rejects(client.submit('never', value), TypeError);
    assert.deepEqual([await countOf('never'), (await client.get(id)).runs], [0, 1]);
  });
}

test('a change that the schema restores or removes is accepted', async () => {
  class Order {
    due = due;
    cache = new Map();
  }
  const schema = z.object({ due: z.date(), key: z.number().default(Math.random) });
  assert.equal(
    await run(
      task('dated', (it) => it.due.getTime(), { schema }),
      new Order(),
    ),
    due.getTime(),
  );
  const renamed = z.object({ due: z.coerce.date() }).transform((it) => ({ day: it.due }));
  await client.submit(
    task('renamed', () => {}, { schema: renamed }),
    { due },
  );
});

test('a change that the schema lets through is refused', async () => {
  const cases: [z.ZodType, unknown][] = [
    [z.unknown(), due],
    [z.string(), due],
    [z.union([z.string(), z.date()]), due],
    [z.number().nullable(), NaN],
    [z.coerce.date(), new Date(NaN)],
    [z.coerce.string(), Buffer.from('text')],
    [z.any().transform((it) => new Set(it.size ? it : [])), new Set([1])],
  ];
  for (const [part, value] of cases) {
    const loose = task('loose', () => {}, { schema: z.object({ due: z.date(), part }) });
    await assert.rejects(client.submit(loose, { due, part: value }), /input\.part is/);
  }
});

test('plain data from another realm, as under Jest, is accepted', async () => {
  assert.deepEqual(await run(echo, runInNewContext('({ rows: [{}] })')), { rows: [{}] });
});

test('middleware runs once, and can convert a result before it is checked', async () => {
  let runs = 0;
  const watch: Middleware = { execute: (_, next) => (runs++, next()) };
  const convert: Middleware = { execute: async (_, next) => String(await next()) };
  for (const value of [5n, new URL('https://example.com/')]) {
    const gives = task('gives', () => value);
    assert.equal(await run(gives, undefined, { middleware: [watch, convert] }), String(value));
    const tried = await attempt(gives, undefined, { middleware: [watch] });
    assert.equal(tried.outcome, 'succeeded');
    assert.throws(() => tried.output, { reason: 'RESULT_INEXACT' });
  }
  assert.equal(runs, 4);
});

test('an integer that a number would round is read as a bigint', async () => {
  const payload = `{"note": "${LARGE}", "id": ${LARGE}}`;
  const id = submitText('plain', payload);
  assert.equal(await client.result(id), `bigint ${LARGE}`);
  assert.deepEqual((await client.get(id)).input, { note: LARGE, id: BigInt(LARGE) });
  await assert.rejects(client.result(submitText('small', payload)), /input\.id: .*expected number/);
});

test('a schema that asks for a bigint gets the exact integer', async () => {
  for (const exactValues of [true, false]) {
    configure({ exactValues });
    // The last one prints unchanged as a number, but BigInt() of that number is 1152921504606846976.
    for (const id of ['5', `-${LARGE}`, '1152921504606847000']) {
      for (const type of ['big', 'coerced']) {
        assert.equal(await client.result(submitText(type, `{"id": ${id}}`)), `bigint ${id}`);
      }
    }
  }
});

test('a Date that the fallback of a schema would replace is refused', async () => {
  const remind = task('remind', () => {}, { schema: z.object({ due: z.date().catch(new Date(5)) }) });
  await assert.rejects(run(remind, { due }), /input\.due .* a different/);
});

test('configure refuses a setting that it would ignore', () => {
  assert.throws(() => configure({ exact: true } as never), /unknown option exact/);
  assert.throws(() => configure({ exactValues: 'false' } as never), /must be true or false/);
});

test('a schema that converts a large number to a bigint still gets the number', async () => {
  const schema = z.object({ wei: z.number().transform(BigInt), id: z.coerce.bigint() });
  const pay = task('pay', ({ wei, id }) => `${wei} ${id}`, { schema });
  assert.equal(await run(pay, { wei: 1e18, id: 2 ** 60 }), '1000000000000000000 1152921504606847000');
});
