// Folding a journal's changes into calls.
import assert from 'node:assert/strict';
import { test } from 'node:test';

const WEB = '../../runtime/web';
const { awaitedEvents, fold, incomplete, valueText } = await import(`${WEB}/calls.js`);

/** Each text is `KIND NAME ACTION`, one second after the last. @param {string[]} texts */
const calls = (...texts) =>
  fold(
    texts.map((text, second) => {
      const [kind, name, action] = text.split(' ');
      const child_id = action === 'waiting' ? `a~child.${second}` : '';
      return { kind, name, action, child_id, at: new Date(1000 * second).toISOString() };
    }),
  );

test('a map is one call that lasts as long as its children', () => {
  const begun = ['map m succeeded', 'child m/0 waiting', 'child m/1 waiting', 'child m/1 failed'];
  assert.equal(calls(...begun)[0].status, 'waiting');
  const [map, step, ...others] = calls(...begun, 'child m/0 succeeded', 'step 0 succeeded');
  assert.deepEqual([map.status, Date.parse(map.to), map.items[0].task], ['failed', 4000, 'a~child.1']);
  assert.deepEqual([step.name, step.from, others], ['0', map.to, []]);
});

test('a retry marks what it reuses, and a compensation is apart from its undo', () => {
  const copied = ['undo u succeeded', 'child c reset', '  copied'];
  const rows = calls(...copied, 'child c waiting', 'compensation u waiting');
  assert.deepEqual(
    rows.map((/** @type {any} */ row) => `${row.kind} ${row.status} ${row.reused}`),
    ['undo succeeded true', 'child waiting false', 'compensation waiting false'],
  );
});

test('an awaited event has neither its loop nor its number in its name', () => {
  const rows = calls('event a waiting', 'event a succeeded', 'event l/2/vote#3 waiting', 'event b buffered');
  assert.deepEqual(awaitedEvents(rows), ['vote']);
});

test('a step is timed within its attempt, whatever else happens meanwhile', () => {
  const step = { kind: 'step', action: 'succeeded' };
  const changes = [
    { ...step, name: 'a', at: 't2', execution_id: 1 },
    { kind: 'event', action: 'buffered', name: 'e', at: 't3', execution_id: null },
    { ...step, name: 'b', at: 't4', execution_id: 1 },
    { ...step, name: 'c', at: 't9', execution_id: 2 },
  ];
  const rows = fold(changes, [
    { id: 2, opened_at: 't8' },
    { id: 1, opened_at: 't1' },
  ]);
  assert.deepEqual(
    rows.map((/** @type {any} */ row) => row.from),
    ['t1', 't2', 't8'],
  );
  assert.equal(fold(changes)[0].from, '');
});

test('a release marks its undo, and a retry delay differs from a sleep', () => {
  const changes = [
    { kind: 'undo', name: 'copied', type: '' },
    { kind: 'undo', name: 'u', type: 'refund' },
    { kind: 'undo', name: 'u#2', type: 'refund' },
    { kind: 'change', name: 'u#released', value: { base64: btoa('u#2') } },
    { kind: 'timer', name: 'l/1/pay/retry-1' },
    { kind: 'timer', name: 'l/1/retry-1' },
  ];
  assert.deepEqual(
    fold(changes.map((it) => ({ ...it, action: 'succeeded' }))).map((/** @type {any} */ row) =>
      row.kind === 'undo' ? row.status : row.kind,
    ),
    ['released', 'succeeded', 'released', 'release', 'retry delay', 'timer'],
  );
});

test('the marker of an incomplete value is shown as its problem', () => {
  const base64 = btoa('dtask-inexact:OUTPUT_MASKED: why\n"is ***"');
  assert.equal(valueText({ base64 }), 'Not stored exactly: OUTPUT_MASKED: why');
  for (const value of [null, 'dtask-inexact:text', { base64: btoa('other') }])
    assert.equal(incomplete(value), '');
});
