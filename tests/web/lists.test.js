// Task labels, filter URLs and the arithmetic of the run table and the workflow timeline.
import assert from 'node:assert/strict';
import { test } from 'node:test';

// lit-html needs a document when it loads.
Object.assign(globalThis, { document: { createComment: () => ({}), createTreeWalker: () => ({}) } });
const WEB = '../../runtime/web';
const { many } = await import(`${WEB}/acts.js`);
const { options } = await import(`${WEB}/command.js`);
const { withQuery } = await import(`${WEB}/filters.js`);
const { labels } = await import(`${WEB}/identity.js`);
const { hasWait } = await import(`${WEB}/runs.js`);
const { attemptStatus } = await import(`${WEB}/shape.js`);
const { withTimes } = await import(`${WEB}/parts.js`);
const { ticks, timeAxis } = await import(`${WEB}/axis.js`);
const { sentence } = await import(`${WEB}/pages/now.js`);
const { intervals } = await import(`${WEB}/timeline.js`);

const UUID = '01a2b3b9-5fb6-7761-a2a0-4632a3b5e946';

test('a generated ID follows the name or type, and a chosen ID comes first', () => {
  const cases = [
    [{ id: UUID, name: 'refund', type: 'charge' }, ['refund', '…a3b5e946']],
    [{ id: UUID, name: UUID, type: 'charge' }, ['charge', '…a3b5e946']],
    [{ id: UUID }, ['…a3b5e946', '']],
    [{ id: `${UUID}:17`, type: 'charge' }, ['charge', '…a3b5e946:17']],
    [{ id: `shop/${UUID}`, name: UUID, type: 'charge' }, ['charge', 'shop/…a3b5e946']],
    [{ id: `${UUID}~9~load`, name: `${UUID}~load`, type: 'exec' }, ['…a3b5e946~9~load', '']],
    [{ id: 'backup', name: 'Database backup', type: 'exec' }, ['backup', 'Database backup']],
    [{ id: 'backup', name: 'backup', type: 'exec' }, ['backup', '']],
  ];
  for (const [task, expected] of cases) assert.deepEqual(labels(task), expected);
});

test('changing a filter keeps the others and returns to the first page', () => {
  const at = { path: '/tasks', search: '?tag=a=1,b=2&queue=mail&page_token=x' };
  assert.equal(withQuery(at, { type: 'a&b', queue: '' }), '/tasks?tag=a%3D1&tag=b%3D2&type=a%26b');
  assert.equal(withQuery(at, { tag: null, queue: null }), '/tasks');
});

test('a run has a wait only if its fire time and its start belong together', () => {
  const run = { cause: 'schedule', attempts: 1, started_at: '2026-03-17T12:00:00Z' };
  assert.ok(hasWait(run));
  for (const change of [{ cause: 'retry' }, { cause: 'backfill' }, { attempts: 2 }, { started_at: null }])
    assert.ok(!hasWait({ ...run, ...change }), JSON.stringify(change));
});

test('timeline intervals count from the first due step and extend to now while unfinished', () => {
  const time = (ms) => (ms === undefined ? null : new Date(ms).toISOString());
  const run = (due, start, end) => ({
    scheduled_for: time(due),
    started_at: time(start),
    finished_at: time(end),
  });
  assert.deepEqual(intervals([run(1000, 1200, 2000), run(2000, 2500), run(2000), undefined], 5000), [
    { due: 0, start: 200, end: 1000 },
    { due: 1000, start: 1500, end: 4000 },
    { due: 1000, start: 4000, end: 4000 },
    undefined,
  ]);
});

test('a timeline has 1 to 6 round ticks', () => {
  assert.deepEqual(ticks(2100), [0, 500, 1000, 1500, 2000]);
  for (let length = 1; length < 1e11; length *= 3)
    assert.ok(ticks(length).length >= 1 && ticks(length).length <= 6, `${length} ms`);
});

test('switches of the address become the options that select the same tasks', () => {
  const cases = {
    'recurring=false&queue=true': ['--one-off', '--queue', 'true'],
    'recurring=0&failing=1': ['--failing'],
    'one_off=true&failing=false': ['--one-off'],
  };
  const known = ['recurring', 'failing', 'one_off', 'queue'];
  for (const [search, words] of Object.entries(cases))
    assert.deepEqual(options(new URLSearchParams(search), known), words);
});

test('a bulk action names its schedules, and says when tasks may be missing', () => {
  const answer = { count: 3, done: 3, schedule_count: 1, schedules: ['weekly'], partial: true };
  const act = many('delete', {}, answer, []);
  assert.equal(act.title, 'Delete at least 2 one-off tasks and 1 schedule?');
  for (const text of [act.explains, act.done(answer)]) {
    assert.match(text, /dtask task undelete weekly/);
    assert.match(text, /history database is unavailable/);
  }
});

test('a pause by filter says that it stops schedules, also if the count did not reach them', () => {
  const queue = { filter: { queue: 'mail' } };
  const act = many('pause', queue, { count: 3, schedule_count: 1, schedules: ['weekly'] }, []);
  assert.equal(act.button, 'Pause 2 one-off tasks and 1 schedule');
  assert.match(act.explains, /schedules do not fire until.*dtask task resume weekly/);
  const capped = { count: 10_000, capped: true, schedule_count: 0 };
  assert.match(many('pause', queue, capped, []).explains, /schedules do not fire/);
  assert.doesNotMatch(many('pause', { filter: { one_off: true } }, capped, []).explains, /schedules/);
  assert.doesNotMatch(many('pause', queue, { count: 3, schedule_count: 0 }, []).explains, /schedules/);
});

test('a time axis shortens long waits and keeps the proportions of steps', () => {
  const DAY = 86_400_000;
  const step = { start: 0, end: 200, isWork: true };
  const wait = { start: 200, end: DAY, isWork: false };
  const { x, breaks, marks } = timeAxis([step, wait, { start: DAY, end: DAY + 400, isWork: true }]);
  assert.ok(x(200) > 5 && x(DAY) > 50);
  assert.equal(Math.round((100 * (x(DAY + 400) - x(DAY))) / x(200)), 200);
  assert.deepEqual([breaks.length, marks[1].x], [1, x(DAY)]);
  assert.deepEqual(timeAxis([step, { ...wait, end: 900 }]).breaks, []);
  for (const bars of [[], [{ ...step, end: 0 }]]) assert.equal(timeAxis(bars).x(0), 0);
});

test('only an interrupted attempt without an error is shown as suspended', () => {
  assert.equal(attemptStatus({ status: 'interrupted', error: '' }), 'suspended');
  assert.equal(attemptStatus({ status: 'interrupted', error: 'the worker shut down' }), 'interrupted');
});

test('a timestamp in a message is shown in the zone of the page', () => {
  const at = { zone: 'Asia/Tokyo', now: Date.parse('2030-01-01T00:00:00Z') };
  const [text, time] = withTimes('sleeping until 2030-01-01T01:30:00.123456Z', at);
  assert.equal(text, 'sleeping until ');
  assert.match(time.values[1], /10:30/);
});

test('the headline counts the groups of errors, not their messages', () => {
  const troubles = ['row 1', 'row 2', 'row 3'].map((error) => ({ kind: 'failing', count: 2, error }));
  const headline = (/** @type {number} */ groups) => {
    const got = { troubles: { troubles }, errors: { errors: Array(groups).fill({}) } };
    return JSON.stringify(sentence({ got }).values);
  };
  assert.doesNotMatch(headline(1), /different errors/);
  assert.match(headline(2), /with 2 different errors/);
});
