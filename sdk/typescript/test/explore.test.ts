// The test kit for durable functions: `explore` and `check`.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { Again, Client, Fail, TimedOut, durable, loop, step, task, type Flow } from 'dtask';
import { check, explore, startScheduler, type Scenario } from 'dtask/testing';
import { z } from 'zod';

const refund = task<string>('refund', () => {});
const ship = task('ship', (item: string, { attempt }) => {
  if (item === 'b' && attempt === 1) throw new Error('try again');
  if (item === 'broken') throw new Fail('broken');
  return `label ${item}`;
});

const nothing = step(() => {});
const key = step((_, { idempotencyKey }) => idempotencyKey);

const line = ({ fault, at, status, repeated, compensations }: Scenario) =>
  [fault, at, status, ...repeated, ...compensations].filter(Boolean).join(', ');

test('explore crashes, cancels and times out a saga at each record', async () => {
  const order = durable('order', async (id: string, flow) => {
    await flow.undo('refund', refund, id);
    const receipt = await flow.step('charge', key);
    const by = await flow.event<string>('approval', { timeout: '3d' });
    await flow.sleep('pause', '30d');
    return { receipt, by, labels: await flow.map('ship', ship, ['a', 'b']) };
  });
  const seen: string[] = [];
  const report = await explore(order, 'A7', {
    tasks: [refund, ship],
    events: { approval: 'ada' },
    afterEach: (scenario) => seen.push(line(scenario)),
  });
  report.assert();
  assert.throws(() => report.assert('failed'), /expected the status failed\n {2}no fault: succeeded/);
  const labels: string[] | undefined = report.scenarios[0].result?.labels;
  assert.deepEqual(labels, ['label a', 'label b']);
  const faults = (at: string) => [
    `crash before, ${at}, succeeded${at === 'charge' ? ', charge' : ''}`,
    `crash after, ${at}, succeeded`,
    `cancel after, ${at}, cancelled, refund`,
  ];
  const timeout = 'timeout of, approval, failed, refund';
  assert.deepEqual(seen, [
    'none, succeeded',
    ...['refund', 'charge', 'approval'].flatMap(faults),
    timeout,
    ...['pause', 'ship'].flatMap(faults),
  ]);
});

test('explore reports an effect that is not idempotent, and calls that vary between attempts', async () => {
  let balance = 0;
  const add = step(() => (balance += 5));
  const pay = durable('pay', (_: void, flow) => flow.step('pay', add));
  const twice = await explore(pay, undefined, { afterEach: () => (balance = 0) });
  assert.deepEqual(twice.differences.map(line), ['crash before, pay, succeeded, pay']);
  assert.throws(twice.assert, /1 of 4 scenarios .*\n.*no fault: succeeded: 5\n.*`pay`: succeeded: 10$/);

  const varying = durable('varying', (_: void, flow) => flow.step(`try ${flow.context.attempt}`, nothing));
  const report = await explore(varying, undefined);
  assert.deepEqual(report.divergences.map(line), ['crash after, try 1, diverged']);
  assert.throws(report.assert, /DIVERGED: .* new step `try 2`/);
});

test('explore lets a race between tasks time out, and reports a wait that never ends', async () => {
  const race = durable('race', async (_: void, flow) => {
    try {
      return await flow.first('quote', { tasks: { a: { type: ship, input: 'a' } }, timeout: '1h' });
    } catch (error) {
      return error instanceof TimedOut && flow.event('manual');
    }
  });
  const { scenarios } = await explore(race, undefined, { tasks: [ship] });
  assert.deepEqual(scenarios[0].result, { key: 'a', value: 'label a' });
  assert.equal(line(scenarios.at(-1)!), 'timeout of, quote, stuck');
  assert.match(scenarios.at(-1)!.error, /manual/);
});

test('explore says what it lacks, and ends a function that never ends', async () => {
  const of = (body: (flow: Flow) => unknown) => durable('lacking', (_: void, flow) => body(flow));
  const poll = loop((_: number, flow) => flow.sleep('pause', '1m').then(() => 0));
  const endless = of((flow) => flow.loop('poll', 0, poll));
  await assert.rejects(
    explore(endless, undefined, { maxScenarios: 9 }),
    /more than 9 scenarios; use a smaller/,
  );
  const calling = of((flow) => flow.call('a', ship, 'a').catch(() => {}));
  await assert.rejects(explore(calling, undefined), /task type ship is missing/);
  const waiting = of((flow) => flow.event('approval'));
  await assert.rejects(explore(waiting, undefined), /never finishes .*approval/);
  await assert.rejects(
    explore(
      of(() => {}),
      undefined,
      { events: [['aproval']] },
    ),
    /waited for the event aproval/,
  );
  await assert.rejects(explore(ship, 'a'), /pass the result of durable/);
});

test('explore reports a compensation that fails when its step never happened', async () => {
  let isCharged = false;
  const strict = task('strict', () => {
    if (!isCharged) throw new Fail('no such charge');
  });
  const charge = step(() => (isCharged = true));
  const pay = durable('pay', async (_: void, flow) => {
    await flow.undo('refund', strict, undefined);
    await flow.step('charge', charge);
  });
  const report = await explore(pay, undefined, { tasks: [strict], afterEach: () => (isCharged = false) });
  assert.throws(
    report.assert,
    /1 of 7 scenarios .*\n.*\n.*cancel after `refund`: .*compensation failed: refund/,
  );
});

test('explore gives up on a step that never returns', async () => {
  const block = step(() => new Promise(() => {}));
  const blocked = durable('blocked', (_: void, flow) => flow.step('wait', block));
  await assert.rejects(
    explore(blocked, undefined, { timeout: '500ms' }),
    /the scenario with no fault has not finished within 500 ms/,
  );
});

test("explore leaves out the task's notifications, unique key and dependencies", async () => {
  // The node would refuse this URL.
  const declared = { notify: { failure: 'no URL' }, unique: 'a', uniqueFor: '1d', afterTask: ['absent'] };
  const single = durable('single', (_: void, flow) => flow.step('a', nothing), {
    ...declared,
    onUpstreamFailure: 'run',
  });
  (await explore(single, undefined)).assert();
});

test('check replays past a child that a retry has reset', async (t) => {
  const version = (name: string) =>
    durable('order', async (_: void, flow) => {
      await flow.start('child', 'unserved', 1);
      await flow.step(name, nothing);
      await flow.event('never');
    });
  const scheduler = await startScheduler({
    clock: '2080-01-01T00:00:00Z',
    tasks: [version('old')],
    // This keeps the retried run from starting its child again.
    middleware: [{ execute: ({ run }, next) => (run > 1 ? Promise.reject(new Again('1d')) : next()) }],
  });
  t.after(() => scheduler.stop());
  t.after(() => (process.exitCode = 0));
  const client = new Client(scheduler);
  const { id } = await client.submit(version('old'), undefined);
  for (const action of ['cancel', 'retry'] as const) {
    await scheduler.skip(0);
    await client[action](id);
  }
  await scheduler.skip(0);
  const checked = (name: string) => check({ tasks: [version(name)], client, print: () => {} });
  assert.deepEqual(await checked('old'), { runs: 1, problems: [] });
  assert.match((await checked('new')).problems[0]?.error ?? 'it passed', /DIVERGED: .* new step `new`/);
});

test('check reports a run whose type has become a plain task', async (t) => {
  const scheduler = await startScheduler();
  t.after(() => scheduler.stop());
  t.after(() => (process.exitCode = 0));
  const client = new Client(scheduler);
  await client.submit(
    durable<void>('order', () => {}),
    undefined,
  );
  await client.submit(ship, 'a');
  const plain = task('order', () => assert.fail('it must not run'));
  for (const others of [[durable('other', () => {})], []]) {
    const { runs, problems } = await check({ tasks: [plain, ship, ...others], client, print: () => {} });
    assert.equal(runs, 1);
    assert.match(problems[0]!.error, /the task is durable, but order is a plain function/);
  }
});

test('check replays runs, schedules and durable children, and changes nothing', async (t) => {
  const ran: string[] = [];
  const record = step((name: string) => ran.push(name));
  const child = durable<boolean>('order', () => {});
  const monthly = loop(async (month: number, flow, isParent: boolean) => {
    await flow.undo('refund', refund, 'x');
    await flow.step('key', key);
    if (month === 2 && isParent) await flow.call('child', child, false);
    if (month === 2) await flow.event('never');
    return month + 1;
  });
  const version = (extra: (flow: Flow) => unknown) =>
    durable('order', async (isParent: boolean, flow) => {
      await extra(flow);
      await flow.step('charge', record, 'charge');
      await flow.map('ship', ship, ['a', 'broken']).catch(() => {});
      await flow.first('quote', { tasks: { a: { type: ship, input: 'a' } }, events: ['stop'] });
      await flow.loop('month', 1, monthly, isParent);
    });
  const old = version(() => {});
  const scheduler = await startScheduler({ clock: '2080-01-01T00:00:00Z', tasks: [old, ship] });
  t.after(() => scheduler.stop());
  t.after(() => (process.exitCode = 0));
  const client = new Client(scheduler);
  await client.submit(old, true, { id: 'parent' });
  await client.submit(old, false, { id: 'ending' });
  await client.schedule('hourly', { every: '1h' }, old, false, { overlap: 'allow' });
  await scheduler.skip('150m');
  // No worker runs its compensation, so this run stays unfinished, but is never replayed.
  await client.cancel('ending');
  await scheduler.skip(0);
  assert.equal((await client.get('ending')).wait?.code, 'compensating');
  const state = async () => {
    const changes = [];
    for await (const change of client.journal('parent')) changes.push(change);
    return [changes, ran.length];
  };
  const before = await state();
  const checked = async (...tasks: Parameters<typeof check>[0]['tasks']) => {
    const lines: string[] = [];
    process.exitCode = 0;
    await check({ tasks, client, print: (it) => lines.push(it) });
    return { exitCode: process.exitCode, lines };
  };

  const passed = { exitCode: 0, lines: ['checked 4 unfinished runs; 0 would not continue'] };
  assert.deepEqual(await checked(old, ship), passed);
  const added = (flow: Flow) => flow.step('scan', record, 'scan');
  assert.deepEqual(
    await checked(version(async (flow) => (await flow.changed('scan')) && added(flow))),
    passed,
  );

  const { exitCode, lines } = await checked(version(added));
  assert.deepEqual([exitCode, lines.pop()], [1, 'checked 4 unfinished runs; 4 would not continue']);
  const runs = lines.map((it) =>
    /^task (.*): DIVERGED: .* new step `scan`/.exec(it)?.[1]?.replace(/\.\d+/, ''),
  );
  assert.deepEqual(runs.sort(), ['hourly, run 1', 'hourly, run 2', 'parent, run 1', 'parent~child, run 1']);

  const stricter = durable('order', () => {}, { schema: z.string() });
  assert.match((await checked(stricter)).lines[0]!, /invalid input for task order/);
  assert.deepEqual(await state(), before);
  await assert.rejects(check({ tasks: [ship], client }), /no durable function/);
});

test('check runs no step of a run that has read its whole journal', async (t) => {
  const scheduler = await startScheduler();
  t.after(() => scheduler.stop());
  const client = new Client(scheduler);
  const first = step(() => (hasRun = true));
  const fresh = durable('fresh', (_: void, flow) => flow.step('first', first));
  let hasRun = false;
  await client.submit(fresh, undefined);
  assert.deepEqual(await check({ tasks: [fresh], client, print: () => {} }), { runs: 1, problems: [] });
  assert.equal(hasRun, false);
});

test('check refuses an incomplete list of tasks or of changes', async (t) => {
  const PARTIAL = '1801';
  // A ListTasksResponse with the durable task `a`, whose first run is waiting.
  const ONE_TASK = '0a0d0a0161ca010410012801d80601';
  let tasks = PARTIAL;
  const node = createServer((request, response) => {
    const body = Buffer.from(request.url.endsWith('/ListTasks') ? tasks : PARTIAL, 'hex');
    response.setHeader('content-type', 'application/grpc');
    response.addTrailers({ 'grpc-status': '0' });
    response.end(Buffer.concat([Buffer.from([0, 0, 0, 0, body.length]), body]));
  }).listen(0, '127.0.0.1');
  await once(node, 'listening');
  const client = new Client({ servers: `127.0.0.1:${(node.address() as AddressInfo).port}` });
  t.after(() => (client.close(), node.close()));
  const options = { tasks: [durable('order', () => {})], client };
  await assert.rejects(check(options), { reason: 'HISTORY_UNAVAILABLE', detail: /the tasks of type order/ });
  tasks = ONE_TASK;
  await assert.rejects(check(options), { reason: 'HISTORY_UNAVAILABLE', detail: /the journal of task a/ });
});
