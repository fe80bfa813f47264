// Step options, guards and checks of durable functions, on a real scheduler with a simulated clock.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Fail, TaskFailed, Worker, durable, step, task, type DurableFlow } from 'dtask';
import { check, explore, startScheduler } from 'dtask/testing';

type Body = (flow: DurableFlow) => unknown;

/** Each test registers its function under the id of its task. */
const bodies = new Map<string, Body>();
const anything = durable('anything', (_: void, flow) => bodies.get(flow.context.taskId)!(flow), {
  retryOn: [RangeError],
});
const noted: unknown[] = [];
const note = task('note', (value: unknown) => void noted.push(value));
const listen = durable('listen', (_: void, flow) => flow.event('a/b'));
const nothing = () => {};
const ANY = { anyInput: true } as const;
const echo = step((value: unknown) => value);

const scheduler = await startScheduler({ clock: '2080-01-01T00:00:00Z' });
const client = new Client(scheduler);
const logged: string[] = [];
const worker = new Worker({
  servers: scheduler.servers,
  tasks: [anything, note, listen],
  notify: (line) => logged.push(line),
});
void worker.run();
after(async () => {
  await worker.stop();
  await scheduler.stop();
});

/** Runs a function for 1 minute of the scheduler's time. */
async function start(body: Body, type = anything) {
  const id = `rules-${bodies.size}`;
  bodies.set(id, body);
  const job = await client.submit(type, undefined, { id });
  while ((await client.get(id)).status === 'ready') await sleep(10);
  await scheduler.skip('1m');
  return job;
}

const resultOf = async (body: Body) => (await start(body)).result();
const logOf = ({ id }: { id: string }) => logged.filter((it) => it.startsWith(`task ${id} `)).join('\n');

test('check and the worker stop a single call with another input, until a deploy repairs it', async (t) => {
  t.after(() => (process.exitCode = 0));
  let price = 1;
  const job = await start(async (flow) => {
    const { id } = await flow.start('child', note, price, ANY);
    const paid = await flow.step('single', echo, price);
    await flow.event('go');
    assert.ok(id && !flow.isReplaying);
    return paid;
  });
  price = 2;
  const { problems } = await check({ tasks: [anything], client, print: nothing });
  assert.match(problems.map((it) => it.error).join('\n'), /^DIVERGED: .* `single` another input.*$/);
  await job.send('go');
  await scheduler.skip(0);
  assert.match(logOf(job), /DIVERGED: .* `single` another input/);
  price = 1;
  await scheduler.skip('1h');
  assert.equal(await job.result(), 1);
});

test('check lists every refused call that a replay reaches, and runs none of them', async (t) => {
  t.after(() => (process.exitCode = 0));
  const version = (options: any, event: any) => async (flow: DurableFlow) => {
    await flow.step('first', () => noted.push('first'), options);
    await flow.loop(
      'each',
      0,
      async () => {
        await flow.step('second', () => noted.push('second'), options);
        return flow.done(await flow.event('go', event));
      },
      options,
    );
  };
  const job = await start(version(ANY, {}));
  bodies.set(job.id, version(undefined, { timout: '1d' }));
  const lines: string[] = [];
  const before = noted.length;
  await check({ tasks: [anything], client, print: (it) => lines.push(it) });
  assert.equal(lines.pop(), 'checked 1 unfinished run; 1 would not continue');
  assert.deepEqual(
    lines.map((it) => /DIVERGED: .*?`(.*?)`/.exec(it)?.[1]),
    ['first', 'each', 'each/1/second', 'go'],
  );
  assert.deepEqual([process.exitCode, noted.length], [1, before]);
  await client.cancel(job.id);
});

test('a guard that was false stays false', async () => {
  const answers = await resultOf(async (flow) => {
    const before = flow.context.attempt > 1 && (await flow.changed('v2'));
    await flow.sleep('pause', '1s');
    return [before, await flow.loop('once', 0, async () => flow.done(await flow.changed('v2')), ANY)];
  });
  assert.deepEqual(answers, [false, false]);
});

test('a step uses its own retries, and its last error can be caught', async () => {
  const attempts: number[] = [];
  const caught = await resultOf((flow) => {
    const body = () => Promise.reject(new RangeError(`try ${attempts.push(flow.context.attempt)}`));
    return flow.step('charge', body, { ...ANY, retries: 2 }).catch(String);
  });
  assert.deepEqual([caught, attempts], ['RangeError: try 3', [1, 2, 3]]);
});

test("a step's timeout ends its subprocess, drops its late result and is never permanent by itself", async () => {
  const results = await resultOf(async (flow) => {
    const slow = () => once(spawn('sleep', ['60']), 'exit').then(([, signal]) => noted.push(signal));
    const error = await flow
      .step('slow', slow, { ...ANY, timeout: 20, retries: 0 })
      .catch((it: Error) => it.name);
    const { attempt } = flow.context;
    const timeout = attempt === 1 ? 20 : '30d';
    return [
      error,
      await flow.step(
        'again',
        ({ signal }) => Promise.resolve<unknown>(attempt > 1 || once(signal, 'abort')),
        { ...ANY, timeout },
      ),
    ];
  });
  assert.deepEqual([results, noted.at(-1)], [['StepTimeout', true], 'SIGTERM']);
});

test('now and uuid are recorded, and a parent sends its child an event', async () => {
  const seen: unknown[] = [];
  const send = step((id: string) => client.send(id, 'a/b', 'hello'));
  const heard = await resultOf(async (flow) => {
    const child = await flow.start('child', listen, undefined);
    seen.push([(await flow.now()).toISOString(), await flow.uuid(), child.id]);
    await flow.step('send', send, child.id);
    return flow.join(child);
  });
  assert.deepEqual([heard, seen[0]], ['hello', seen[1]]);
});

test('the worker and the node escape a name alike, and first returns the key as it was given', async () => {
  const key = `/tmp/50%\u0085#${'😀'.repeat(30)}`;
  const job = await start((flow) => flow.first(key, { events: [key, `${key}2`] }));
  assert.equal(await job.send(key, 1), 'delivered');
  assert.deepEqual(await job.result(), { key, value: 1 });
});

test('a released compensation does not run', async () => {
  noted.length = 0;
  const saga: Body = async (flow) => {
    for (const leg of [1, 2]) await flow.undo('refund', note, leg);
    await flow.release('refund');
    await flow.sleep('pause', '1s');
    throw new Fail('no');
  };
  await assert.rejects(resultOf(saga), TaskFailed);
  assert.deepEqual(noted, [1]);
});

test('a paused run stops before its next step, and a retry keeps the key of a failed step', async () => {
  const keys: string[] = [];
  const build = step(async (id: string) => void (await client.pause(id)));
  const deploy = step((_, { idempotencyKey }) => assert.equal(keys.push(idempotencyKey), 2, new Fail('no')));
  const job = await start(async (flow) => {
    await flow.step('build', build, flow.context.taskId);
    await flow.step('deploy', deploy);
  });
  assert.equal(keys.length, 0);
  await client.resume(job.id);
  await assert.rejects(job.result(), TaskFailed);
  await client.retry(job.id);
  await client.result(job.id);
  assert.equal(keys[1], keys[0]);
});

test('explore finds the variables that closures with anyInput lose at a sleep', async () => {
  const lossy = durable('lossy', async (_: void, flow) => {
    let [total, pages] = [100, 0];
    await flow.step('discount', () => (total = 90), ANY);
    await flow.loop('pages', 1, (page) => (pages++, flow.done(page)), ANY);
    await flow.sleep('pause', '1d');
    return [total, pages];
  });
  const { assert: verify } = await explore(lossy, undefined);
  assert.throws(verify, /\[ 100, 0 ]\n.*no replay after a sleep: succeeded: \[ 90, 1 ]\n.*restores only/);
});

test('check replays a run with the time from which it moved', async (t) => {
  const payroll = durable('payroll', async (_: void, flow): Promise<unknown> => {
    await flow.step(`pay ${flow.context.movedFrom?.getUTCDate()}`, echo);
    return flow.event('go');
  });
  const own = await startScheduler({ clock: '2026-01-01T00:00:00Z', tasks: [payroll] });
  const client = new Client(own);
  t.after(() => (client.close(), own.stop()));
  await own.setCalendar('bank', {});
  // January 3 is a Saturday.
  await client.schedule(
    'pay',
    { cron: '0 9 3 1 *', calendars: ['bank'], onClosed: 'next' },
    payroll,
    undefined,
  );
  await own.skip('5d');
  assert.equal((await client.get('pay')).runs, 1);
  assert.deepEqual((await check({ tasks: [payroll], client, print: nothing })).problems, []);
});
