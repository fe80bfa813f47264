// `schedule()` against a real scheduler: the cluster ends up with what the program declares, or the call throws.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { Client, task } from 'dtask';
import { startScheduler, type Scheduler } from 'dtask/testing';

const NIGHT = '0 2 * * *';
const NOON = '0 14 * * *';
const report = task('report', (pages: number): number => pages);

let scheduler: Scheduler;
let client: Client;

before(async () => {
  scheduler = await startScheduler({ clock: '2020-03-02T00:00:00Z', tasks: [report] });
  client = new Client(scheduler);
});

after(async () => {
  client.close();
  await scheduler.stop();
});

test('an ended schedule is not restarted and does not throw', async () => {
  const schedules = {
    twice: { every: '1m', maxRuns: 2 },
    until: { every: '1m', endsAt: '2020-03-02T00:02:00Z' },
  };
  for (const [id, when] of Object.entries(schedules)) await client.schedule(id, when, report, 1);
  // The second step passes the hour for which a submit recognizes the id of an ended task.
  for (const step of ['5m', '3h']) {
    await scheduler.skip(step);
    for (const [id, when] of Object.entries(schedules)) {
      for (const pages of [1, 7])
        assert.equal((await client.schedule(id, when, report, pages)).created, false);
      assert.equal((await client.get(id)).status, 'succeeded');
    }
  }
});

test('a schedule whose fire times have passed leaves its id free', async () => {
  const past = { cron: NIGHT, endsAt: '2020-03-01T00:00:00Z' };
  assert.equal((await client.schedule('past', past, report, 1)).created, false);
  assert.equal((await client.schedule('past', { cron: NIGHT }, report, 1)).created, true);
});

test('a rollback restores the first version', async () => {
  for (const [cron, revision] of [
    [NIGHT, 1],
    [NOON, 2],
    [NIGHT, 3],
    [NIGHT, 3],
  ] as const) {
    await client.schedule('rollback', { cron }, report, 1);
    const held = await client.get('rollback');
    assert.deepEqual([held.cron, held.revision], [cron, revision]);
  }
});

test('concurrent declarations create the schedule once and make no needless revision', async () => {
  const calls = Array.from({ length: 8 }, () => client.schedule('fleet', { every: '1d' }, report, 1));
  assert.equal((await Promise.all(calls)).filter(({ created }) => created).length, 1);
  assert.equal((await client.get('fleet')).revision, 1);
});

test('a cancelled schedule throws and names resume', async () => {
  await client.schedule('cancelled', { cron: NIGHT }, report, 1);
  await client.cancel('cancelled');
  for (const step of ['1s', '3h']) {
    await scheduler.skip(step);
    for (const cron of [NIGHT, NOON]) {
      const expected = { reason: 'TERMINAL', message: /dtask task resume cancelled/ };
      await assert.rejects(client.schedule('cancelled', { cron }, report, 1), expected);
    }
  }
});

test('an ended schedule refuses new fire times', async () => {
  await client.schedule('spent', { every: '1m', maxRuns: 1 }, report, 1);
  await scheduler.skip('5m');
  await assert.rejects(
    client.schedule('spent', { every: '1m', maxRuns: 5 }, report, 1),
    /dtask task delete spent/,
  );
});

test('calendars decide the fire times', async (t) => {
  const own = await startScheduler({ clock: '2020-03-02T00:00:00Z', tasks: [report] });
  const client = new Client(own);
  t.after(() => (client.close(), own.stop()));
  await assert.rejects(own.setCalendar('bank', { dates: [{ date: '13-01' }] }), /13-01/);
  await own.setCalendar('bank', { dates: [{ date: '03-02' }, { date: '03-31' }] });
  await own.setCalendar('freeze', {});
  const night = (day: number) => new Date(Date.UTC(2020, 2, day, 2));

  await client.schedule('daily', { cron: NIGHT, calendars: ['bank'] }, report, 1);
  const { nextRunAt, nextOpenAt, calendars, onClosed } = await client.get('daily');
  assert.deepEqual([nextRunAt, nextOpenAt, calendars, onClosed], [night(2), night(3), ['bank'], 'skip']);
  await client.update('daily', { when: { cron: NIGHT, businessDay: 2 } });
  assert.deepEqual((await client.get('daily')).nextRunAt, night(4));
  await client.update('daily', { when: { cron: NIGHT, calendars: [] } });
  const plain = await client.get('daily');
  assert.deepEqual([plain.nextRunAt, plain.calendars, plain.businessDay], [night(2), undefined, undefined]);
  await client.delete('daily');

  const when = { cron: NIGHT, calendars: ['freeze', 'bank'], businessDay: -1, maxRuns: 1 };
  await client.schedule('close', when, report, 1);
  await client.schedule('close', when, report, 1);
  const close = await client.get('close');
  assert.deepEqual([close.nextRunAt, close.businessDay, close.revision], [night(30), -1, 1]);
  await own.skip(new Date('2020-03-30T02:05:00Z'));
  await client.schedule('close', when, report, 1);
  for (const other of [{ businessDay: -2 }, { calendars: ['bank'] }, { onClosed: 'next' as const }])
    await assert.rejects(client.schedule('close', { ...when, ...other }, report, 1), /new fire times/);
});

test('retry takes a payload', async () => {
  const accepted = await client.submit(report, 1);
  assert.equal(await accepted.result(), 1);
  await client.retry(accepted.id, { payload: 9 });
  assert.equal(await accepted.result(), 9);
});

test('skip rejects if the scheduler has just stopped', async () => {
  const stopped = await startScheduler({ clock: new Date('2030-01-01T00:00:00Z') });
  const stopping = stopped.stop();
  await Promise.resolve();
  // The process ends while the event loop is blocked, so the write finds a broken pipe.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  await assert.rejects(stopped.skip('1s'), /exited with status/);
  await stopping;
});
