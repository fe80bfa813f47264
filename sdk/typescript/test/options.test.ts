// An unknown, contradictory or inapplicable option is an error, and `undefined` means not given.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, Worker, steps, task, type Middleware } from 'dtask';
import { tracing } from 'dtask/opentelemetry';
import { attempt, run, startScheduler } from 'dtask/testing';

const echo = task('echo', (value: number) => value, { queue: 'mail', retries: 7 });
const scheduler = await startScheduler({ tasks: [echo] });
const client = new Client(scheduler);
after(() => scheduler.stop());

/** Gets options past the compiler, as in a JavaScript program. */
const untyped = (options: unknown) => options as never;
const cron = '0 2 * * *';
const at = '2031-05-01T00:00:00Z';

test('a schedule takes exactly one kind of time, and only the options of that kind', async () => {
  const cases: [unknown, RegExp][] = [
    [{ every: '1h', cron }, /every and cron contradict/],
    [{ in: '1h', every: '1h' }, /in and every contradict/],
    [{ at, cron }, /at and cron contradict/],
    [{ every: '1h', except: ['12-25'] }, /except has no effect with every/],
    [{ every: '1h', calendars: ['bank'] }, /calendars has no effect with every/],
    [{ cron, calendars: 'bank' }, /calendars must be an array/],
    [{ cron, calendars: ['bank'], businessDay: -1.5 }, /businessDay: -1.5 is not an integer/],
    [{ cron, from: 'finish' }, /from has no effect with cron/],
    [{ at, maxRuns: 3 }, /maxRuns has no effect with at/],
    [{ every: '1h', timezone: 'Europe/Paris' }, /timezone has no effect with every; remove it, or use cron/],
    [{ every: '1h', dstGap: 'skip' }, /dstGap has no effect with every/],
    [{ at, jitter: '1m' }, /jitter has no effect with at/],
    [{ cron: undefined }, /no time is given/],
    [undefined, /no time is given/],
    [{ at: '2031-02-30T00:00:00Z' }, /invalid time/],
  ];
  for (const [when, message] of cases) {
    await assert.rejects(client.schedule('refused', untyped(when), echo, 1), message);
  }
  for (const delay of ['1h', 0] as const) {
    const options = { id: 'refused', at, in: delay };
    await assert.rejects(client.submit(echo, 1, options), /at and in contradict/);
    await assert.rejects(client.submitBatch([{ type: echo, input: 1, ...options }]), /at and in contradict/);
  }
  assert.equal((await client.submit(echo, 1, { id: 'refused' })).created, true);
});

test('an undefined option is not given, so it overrides no default', async () => {
  const unset = untyped({ queue: undefined, retries: undefined, other: undefined, tags: { a: undefined } });
  await client.schedule('nightly', untyped({ at: undefined, every: undefined, cron }), echo, 1, unset);
  for (const id of ['nightly', (await client.submit(echo, 1, unset)).id]) {
    const { queue, retries, tags } = await client.get(id);
    assert.deepEqual([queue, retries, tags], ['mail', 7, {}]);
  }
  assert.equal((await client.get('nightly')).cron, cron);
  assert.equal(steps().add('a', echo, 1, untyped({ queue: undefined })).steps[0]?.queue, 'mail');
});

test('a submit option overrides the default of its task', async () => {
  assert.equal((await client.get((await client.submit(echo, 1, { retries: 0 })).id)).retries, 0);
});

test('every call refuses an unknown option', async () => {
  const { id } = await client.submit(echo, 1);
  const wrong = untyped({ delay: 5 });
  const byId = [
    'result',
    'lastResult',
    'wait',
    'get',
    'steps',
    'trigger',
    'retry',
    'pause',
    'resume',
    'cancel',
    'delete',
  ] as const;
  const calls = [
    ...byId.map((name) => () => client[name](id, wrong)),
    ...(['runs', 'executions', 'logs'] as const).map((name) => () => client[name](id, wrong).next()),
    () => client.list(wrong).next(),
    () => client.output(1, wrong),
    () => client.submit(echo, 1, wrong),
    () => client.submit(echo, 1, { backoff: wrong }),
    () => client.submitMany(echo, [], wrong),
    () => client.schedule('wrong', { cron }, echo, 1, wrong),
    () => new Client(wrong),
    () => new Worker(untyped({ tasks: [echo], delay: 5 })),
    () => new Client({ servers: scheduler.servers, access: wrong }),
    () => task('wrong', () => {}, wrong),
    () => steps().add('a', echo, 1, wrong),
    () => tracing(wrong),
    () => run(echo, 1, wrong),
    () => attempt(echo, 1, wrong),
    () => startScheduler(wrong).then((it) => it.stop()),
  ];
  for (const call of calls) await assert.rejects(async () => call(), /unknown option delay/, String(call));
});

test('an option that would have no effect is refused', async () => {
  const cases: [() => unknown, RegExp][] = [
    [() => client.submit(steps().add('a', echo, 1), 5), /payload/],
    [() => client.list({ recurring: false, failing: true }).next(), /failing selects only schedules/],
    [() => client.submit(echo, 1, untyped({ tags: new Map([['a', 'b']]) })), /tags must be an object/],
    [() => client.submit(echo, 1, untyped({ afterTask: 'import' })), /afterTask must be an array/],
    [() => client.cancel('nightly', untyped(3)), /options must be an object, got 3/],
    [() => client.get('nightly', untyped(AbortSignal.abort())), /options must be an object/],
  ];
  for (const [call, message] of cases) await assert.rejects(async () => call(), message);
});

test('an option of another call is refused', async () => {
  const { id } = await client.submit(echo, 1);
  const cases: [() => unknown, RegExp][] = [
    [() => new Client(untyped({ ...scheduler, tasks: [echo] })), /Client: unknown option tasks/],
    [() => client.get(id, untyped({ timeout: '1m' })), /get: unknown option timeout/],
    [() => client.wait(id, untyped({ timeout: '1m', priority: 1 })), /wait: unknown option priority/],
    [() => client.retry(id, untyped({ queue: 'other' })), /retry: unknown option queue/],
    [() => client.delete(id, untyped({ run: 3 })), /delete: unknown option run/],
    [() => client.list(untyped({ type: 'echo', id })).next(), /list: unknown option id/],
    [() => client.list(untyped({ pageSize: 1 })).next(), /list: unknown option pageSize/],
    [() => task('later', () => {}, untyped({ in: '1h' })), /task later: unknown option in/],
    [() => run(echo, 1, untyped({ priority: 1 })), /run: unknown option priority/],
    [() => steps().add('a', echo, 1, untyped({ name: 'First' })), /a step cannot have the option name/],
    [() => steps().add('a', echo, 1, untyped({ tags: { a: 'b' } })), /a step cannot have the option tags/],
    [() => startScheduler({ middleware: [tracing()] }).then((it) => it.stop()), /no effect without tasks/],
  ];
  for (const [call, message] of cases) await assert.rejects(async () => call(), message, String(call));
});

test('a worker refuses an option of the wrong shape', () => {
  const worker = (options: object) => () => new Worker({ ...scheduler, tasks: [echo], ...options });
  assert.throws(worker({ queues: 'mail' }), /queues must be an array/);
  assert.throws(worker({ labels: { gpu: 'a100' } }), /labels must be an array/);
  assert.throws(worker({ outbox: '/var/mail' }), /outbox is not an Outbox/);
  assert.doesNotThrow(worker({ slots: undefined }));
});

test('options that have an effect keep working, even where the types do not offer them', async () => {
  const tagged = task('echo', (value: number) => value, { tags: { team: 'shop' }, owner: 'shop' });
  assert.equal(await (await client.submit(steps().add('a', tagged, 1), undefined)).lastResult(), 1);
  const { id } = await client.submit(echo, 1);
  assert.equal(
    await run(
      task('reads', async (_: void, context) => (await client.get(id, context)).id),
      undefined,
    ),
    id,
  );
  new Client({ ...scheduler, middleware: [] }).close();
});

test('submit middleware can take an option of its own', async (t) => {
  const takesTenant: Middleware = {
    submit: ({ options }, next) => (Reflect.deleteProperty(options, 'tenant'), next()),
  };
  const own = new Client({ ...scheduler, middleware: [takesTenant] });
  t.after(() => own.close());
  await own.submit(echo, 1, untyped({ tenant: 'acme' }));
  await own.submitMany(echo, [1], untyped({ tenant: 'acme' }));
  await assert.rejects(own.submit(echo, 1, untyped({ delay: 5 })), /unknown option delay/);
});
