// Calls whose meaning is clear are accepted, and a submit that may surprise its author gives a warning.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { EventEmitter, once } from 'node:events';
import { after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect, promisify } from 'node:util';
import { Client, DTaskError, Submitted, steps, task } from 'dtask';
import { run, startScheduler } from 'dtask/testing';
import { kill, start } from './kit.js';
import { warningsOf } from './warnings.js';

const handlers = new EventEmitter();
const echo = task('echo', (value: unknown) => value);
const fails = task('fails', () => Promise.reject(new RangeError('no (error class: Other)')), { retries: 0 });
const chain = task(
  'chain',
  async (): Promise<void> => void (await client.submit('chain', 0, { unique: 'a' })),
);
const scan = task('scan', async (_: void, { signal }) => {
  handlers.emit('started');
  await once(signal, 'abort');
  await sleep(1_000);
});
const scheduler = await startScheduler({ tasks: [echo, fails, chain, scan] });
const { servers } = scheduler;
const client = new Client({ servers });
after(() => scheduler.stop());

/** Gets a value past the compiler, as in a JavaScript program. */
const untyped = (value: unknown) => value as never;
const at = new Date('2099-05-01T00:00:00Z');

describe('harmless options', () => {
  test('one options object serves a submit and the later calls', async () => {
    const options = untyped({ id: 'shared', queue: 'default', retries: 1, timeout: '1m' });
    const job = await client.submit(echo, 1, options);
    assert.deepEqual(await warningsOf(async () => assert.equal(await job.result(options), 1)), []);
    assert.equal((await warningsOf(() => job.result(untyped({ queue: 'other' })))).length, 1);
    assert.equal(await client.result('shared', untyped({ timeout: '1m', logger: console })), 1);
    for (const call of ['wait', 'lastResult', 'get', 'delete'] as const)
      await client[call]('shared', options);
  });

  test('a schedule takes options that change no fire time', async () => {
    await client.schedule('hourly', untyped({ every: '1h', except: [], dstGap: 'skip' }), 'idle', 1);
    await client.schedule('once', untyped({ at, maxRuns: 1, catchUp: '1h' }), 'idle', 1);
  });

  test('unused options are ignored with a warning', async () => {
    const calls = [
      () => steps().add('a', echo, 1, untyped({ name: 'First' })),
      () => run(echo, 1, untyped({ priority: 1 })),
      async () => (await startScheduler({ middleware: [{ execute: (_, next) => next() }] })).stop(),
    ];
    for (const call of calls) assert.notDeepEqual(await warningsOf(call), [], String(call));
  });
});

/** Checks that `quiet` gives no warning, and that `surprising` gives one, however often it is called. */
async function warnsOnce(
  pattern: RegExp,
  surprising: () => unknown,
  quiet = (): unknown => 0,
): Promise<void> {
  assert.deepEqual(await warningsOf(quiet), []);
  const warnings = await warningsOf(async () => [await surprising(), await surprising()]);
  assert.equal(warnings.length, 1, warnings.join('\n'));
  assert.match(warnings[0], pattern);
}

test('an ignored option gives a warning, unless it could select another run', async () => {
  const { id } = await client.submit(echo, 1);
  await warnsOnce(/wait: unknown option priority/, () => client.wait(id, untyped({ priority: 1 })));
  await warnsOnce(/tags has no effect on a step/, () => steps().add('a', echo, 1, untyped({ tags: {} })));
  await assert.rejects(client.cancel(id, untyped({ timeout: 1, runs: 3 })), /unknown option runs/);
  await assert.rejects(client.delete(id, untyped({ run: 3 })), /unknown option run/);
  await assert.rejects(client.retry(id, untyped(3)), /options must be an object, got 3/);
});

test('an id that selects a namespace gives a warning', async () => {
  await warnsOnce(
    /the queue is invoice\/mail/,
    () => client.submit('invoice', 1, { id: 'invoice/42', queue: 'mail' }),
    () => client.submit('invoice', 1, { id: 'invoice/41', queue: 'invoice/mail' }),
  );
  await warnsOnce(/b\/default/, () => client.submitBatch([{ type: 'b', input: 1, id: 'b/1' }]));
  await warnsOnce(/c\/default/, () => client.schedule('c/1', { every: '1h' }, 'c', 1));
});

test('a submit by name warns about the declared options that it lacks', async () => {
  const charge = task('charge', () => {}, { queue: 'bank', retries: 0 });
  await warnsOnce(
    /declared queue, retries/,
    () => client.submit('charge', 1),
    () => client.submit('charge', 1, charge.policies),
  );
});

test('the warning for a name says what applies in its place', async () => {
  task('bill', () => {}, { queue: 'bank', tags: { team: 'a' } });
  task('audit', () => {}, { onFailure: 'page' });
  const hooked = new Client({ servers, onFailure: 'mail' });
  const warnings = await warningsOf(async () => {
    steps().add('a', 'bill', 1, { queue: 'bank' }).add('b', 'bill', 1);
    await client.submitBatch([{ type: 'bill', input: 1, queue: 'bank' }]);
    await client.schedule('bills', { at }, 'bill', 1);
    await client.submit('idle', 1, { onFailure: 'bill' });
    await hooked.submit('audit', 1);
  });
  assert.deepEqual(
    warnings.map((it) => it.match(/so (.*) apply instead of its declared (.*);/)?.slice(1)),
    [
      ["the workflow's inherited options or the defaults", 'queue'],
      ['the defaults', 'tags'],
      ['the defaults', 'queue, tags'],
      ['the defaults of hookQueue and hookRetries', 'queue'],
      ["the client's hooks", 'onFailure'],
    ],
  );
});

test('a reason keeps an ending that only looks like an error class', async () => {
  const { id } = await client.submit(fails, undefined);
  const workflow = await client.submit(steps().add('a', fails, undefined), undefined);
  await client.wait(workflow.id);
  const runs = [
    await client.wait(id),
    (await client.get(id)).lastRun,
    (await client.runs(id).next()).value,
    (await client.steps(workflow.id))['a'],
  ];
  assert.deepEqual(
    runs.map((it) => it?.reason),
    Array(4).fill('no (error class: Other)'),
  );
});

test('a unique key warns if it defeats a debounce or ends a chain', async () => {
  const debounce = { key: 'k', in: '1h', overlap: 'buffer_latest' } as const;
  await warnsOnce(
    /keeps the first input/,
    () => client.submit('index', 1, { ...debounce, unique: 'k' }),
    () => client.submit('index', 1, debounce),
  );
  await warnsOnce(/no successor/, async () =>
    (await client.submit(chain, undefined, { unique: 'a' })).result(),
  );
});

test('tags that drop declared ones give a warning', async () => {
  const tagged = task('tagged', (it: number) => it, { tags: { team: 'a' } });
  await warnsOnce(
    /drop team/,
    () => client.submit(tagged, 1, { tags: { user: 'b' } }),
    async () => {
      await client.submit(tagged, 1, { tags: { team: 'b' } });
      await client.submitBatch([{ type: tagged, input: 1, tags: { user: 'b' } }]);
    },
  );
});

test('refusals that nobody reads give a warning, also when the process exits', async () => {
  const refused = await client.submitMany('idle', [1], { priority: 99 });
  assert.equal(inspect(refused), inspect([...refused]));
  const program = `const client = new (require('dtask').Client)({ servers: '${servers}' });
    const refuse = (type) => client.submitMany(type, [1, 2], { priority: 99 });
    (async () => {
      (await refuse('read')).some((it) => it instanceof Error);
      await refuse('early');
      setInterval(() => {}, 100);
      await require('events').once(process, 'warning');
      await refuse('late');
      process.exit();
    })();`;
  const { stderr } = await promisify(execFile)(process.execPath, ['-e', program], { timeout: 30_000 });
  assert.deepEqual(stderr.match(/\w+(?=: 2 of 2 tasks were refused)/g), ['early', 'late']);
});

test('a submit and a batch wait for the unique key of a task that is being stopped', async () => {
  for (const unique of ['one', 'many']) {
    const [{ id }] = await Promise.all([
      client.submit(scan, undefined, { unique }),
      once(handlers, 'started'),
    ]);
    await client.cancel(id);
    const results =
      unique === 'one'
        ? [await client.submit(scan, undefined, { unique, at })]
        : await client.submitBatch([
            { type: echo, input: 1 },
            { type: scan, input: undefined, unique, at },
          ]);
    for (const it of results) assert.ok(it instanceof Submitted && it.created, inspect(it));
  }
});

test('a payload of any excessive size is PAYLOAD_TOO_LARGE', async () => {
  for (const mebibytes of [2, 9, 17]) {
    const error = await client.submit('idle', 'x'.repeat(mebibytes << 20)).catch((it: unknown) => it);
    assert.equal(error instanceof DTaskError && error.reason, 'PAYLOAD_TOO_LARGE');
  }
});

test('resultText returns the output of a command as it was printed', async (t) => {
  const worker = start('work', '--allow-exec', '--server', servers[0]);
  t.after(() => kill(worker));
  for (const text of ['hello', '007', 'one\ntwo', '1.10', '1234e56', '"a" and "b"', '']) {
    assert.equal(await client.resultText((await client.submit('exec', { argv: ['printf', text] })).id), text);
  }
  const long = await client.submit('exec', { argv: ['seq', '20000'] });
  assert.match(String(await warningsOf(() => long.result())), /only the last 64 KiB/);
  const latin = await client.submit('exec', { argv: ['printf', 'caf\\351'] });
  assert.match(String(await warningsOf(() => client.resultText(latin.id))), /not UTF-8/);
});

test('every read of a result reports the class of the error from its own field', async () => {
  const { id } = await client.submit(fails, undefined);
  const expected = { errorClass: 'RangeError', detail: 'no (error class: Other)' };
  for (const read of ['result', 'lastResult', 'resultText'] as const)
    await assert.rejects(client[read](id), expected);
  const workflow = await client.submit(steps().add('a', fails, undefined), undefined);
  await assert.rejects(workflow.lastResult(), { errorClass: 'RangeError' });
});

test('delays and timeouts use the real clocks', async (t) => {
  const before = new Date();
  t.mock.method(Date, 'now', () => 0);
  t.mock.method(performance, 'now', () => 0);
  const [later] = await client.submitBatch([{ type: 'idle', input: 1, in: '1h' }]);
  assert.ok(later instanceof Submitted);
  assert.ok((await client.get(later.id)).at! > before);
  await assert.rejects(later.result({ timeout: 20 }), { name: 'WaitTimeout' });
});
