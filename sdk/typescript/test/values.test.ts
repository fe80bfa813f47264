// Inputs, results, upstream values and saved data arrive as they were sent, or are reported with their path.
import assert from 'node:assert/strict';
import { after, afterEach, test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { Client, ValueRefused, configure, steps, task, type Middleware } from 'dtask';
import { attempt, run, startScheduler } from 'dtask/testing';
import { z } from 'zod';
import { dtask } from './kit.js';
import { warningsOf } from './warnings.js';

const LARGE = '1234567890123456789';
const due = new Date('2031-05-01T00:00:00Z');
const describeId = ({ id }: { id: unknown }) => `${typeof id} ${id}`;

let calls = 0;
const echo = task('echo', (value: unknown) => value);
const plain = task('plain', describeId, { retries: 0 });
const big = task('big', describeId, { schema: z.object({ id: z.bigint() }), retries: 0 });
const coerced = task('coerced', describeId, { schema: z.object({ id: z.coerce.bigint() }), retries: 0 });
const small = task('small', describeId, { schema: z.object({ id: z.number() }), retries: 0 });
const circular = task('circular', () => {
  calls += 1;
  const request: Record<string, unknown> = {};
  request['socket'] = { request };
  return request;
});

const scheduler = await startScheduler({ tasks: [echo, plain, big, coerced, small, circular] });
const client = new Client(scheduler);
after(() => scheduler.stop());
afterEach(() => configure({ exactValues: false }));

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

test('a changed input goes through, with one warning for each task type', async () => {
  const warnings = await warningsOf(async () => {
    for (const type of ['first', 'first', 'second']) {
      const { id } = await client.submit(type, { lines: [{ due }], 'user ids': new Set([1]) });
      assert.deepEqual((await client.get(id)).input, { lines: [{ due: due.toJSON() }], 'user ids': {} });
    }
  });
  assert.equal(warnings.length, 2);
  assert.match(warnings[0]!, /^task first: input\.lines\[0]\.due is .* Date, but arrives as a string; /);
  assert.match(warnings[0]!, /input\["user ids"] is .* Set.*toISOString.*\[\.\.\.set].*exactValues: true/);
});

test('the memory of warnings is limited', async () => {
  const warn = (number: number) =>
    run(
      task(`type-${number}`, () => {}),
      NaN as never,
    );
  const warnings = await warningsOf(async () => {
    for (let number = 0; number <= 1_000; number++) await warn(number);
    await warn(1_000);
    await warn(0);
  });
  assert.equal(warnings.length, 1_002);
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
      /task gives: result\.rows\[1]/,
    );
    await assert.rejects(client.submit('never', value), TypeError);
    assert.deepEqual([await countOf('never'), (await client.get(id)).runs], [0, 1]);
  });
}

test('a change that the schema restores or removes is not reported', async () => {
  configure({ exactValues: true });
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

test('a change that the schema lets through is reported', async () => {
  configure({ exactValues: true });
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

test('plain data from another realm, as under Jest, is not reported', async () => {
  configure({ exactValues: true });
  assert.deepEqual(await run(echo, runInNewContext('({ rows: [{}] })')), { rows: [{}] });
});

test('a circular result fails the task after one attempt', async () => {
  const accepted = await client.submit(circular, undefined);
  await assert.rejects(accepted.result(), /result\.socket\.request is a circular reference/);
  assert.equal(calls, 1);
});

test('middleware can convert an unwritable result, and sees the failure if it does not', async () => {
  let runs = 0;
  const count = task('count', () => BigInt(++runs));
  const seen: unknown[] = [];
  const watch: Middleware = {
    execute: (_, next) => next().catch((error) => (seen.push(error.name), Promise.reject(error))),
  };
  const convert: Middleware = { execute: async (_, next) => String(await next()) };
  assert.equal((await attempt(count, undefined, { middleware: [watch, convert] })).output, '1');
  const { outcome, isFinal } = await attempt(count, undefined, { middleware: [watch] });
  assert.deepEqual([outcome, isFinal, runs, seen], ['failed', true, 2, ['ValueRefused']]);
});

test('with exactValues, middleware sees an unwritable result only as an error', async () => {
  configure({ exactValues: true });
  const count = task('count', () => ({ count: 5n }));
  const tried = (...middleware: Middleware[]) => attempt(count, undefined, { middleware });
  const convert: Middleware = {
    execute: (_, next) =>
      next().catch((error) => {
        assert.ok(error instanceof ValueRefused);
        return String((error.value as { count: bigint }).count);
      }),
  };
  const wrap: Middleware = { execute: (_, next) => next().catch(() => Promise.reject(new Error('wrapped'))) };
  const spoil: Middleware = { execute: async (_, next) => ({ count: BigInt((await next()) as string) }) };
  assert.equal((await tried(convert)).output, '5');
  assert.equal((await tried(convert, spoil, convert)).output, '5');
  for (const [chain, message] of [
    [[wrap], /wrapped/],
    [[spoil, convert], /result\.count is a BigInt/],
  ] as const) {
    const { outcome, isFinal, error } = await tried(...chain);
    assert.deepEqual([outcome, isFinal], ['failed', true]);
    assert.match(error, message);
  }
});

test('a changed result is reported, unless middleware has converted it', async () => {
  const dated = task('dated', () => due);
  const middleware: Middleware[] = [{ execute: async (_, next) => ((await next()) as Date).getTime() }];
  assert.deepEqual(await warningsOf(() => run(dated, undefined, { middleware })), []);
  assert.match((await warningsOf(() => run(dated, undefined))).join(), /^task dated: result is .* Date/);
});

test('an integer that a number rounds is reported, or exact with exactValues', async () => {
  const payload = `{"note": "${LARGE}", "id": ${LARGE}}`;
  const warnings = await warningsOf(async () => {
    for (const type of ['plain', 'plain', 'small']) {
      assert.equal(await client.result(submitText(type, payload)), 'number 1234567890123456800');
    }
  });
  assert.equal(warnings.length, 2);
  assert.match(warnings[0]!, /^task plain: input\.id is 1234567890123456789, but is read as .*exactValues/);
  configure({ exactValues: true });
  const id = submitText('plain', payload);
  assert.equal(await client.result(id), `bigint ${LARGE}`);
  assert.deepEqual((await client.get(id)).input, { note: LARGE, id: BigInt(LARGE) });
  await assert.rejects(client.result(submitText('small', payload)), /input\.id: .*expected number/);
});

test('a schema that asks for a bigint gets the exact integer', async () => {
  const warnings = await warningsOf(async () => {
    // The last one prints unchanged as a number, but BigInt() of that number is 1152921504606846976.
    for (const id of ['5', `-${LARGE}`, '1152921504606847000']) {
      for (const type of ['big', 'coerced']) {
        assert.equal(await client.result(submitText(type, `{"id": ${id}}`)), `bigint ${id}`);
      }
    }
  });
  assert.deepEqual(warnings, []);
});

test('a Date that the fallback of a schema would replace is refused', async () => {
  configure({ exactValues: true });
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
