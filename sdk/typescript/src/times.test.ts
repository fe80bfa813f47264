import assert from 'node:assert/strict';
import { test } from 'node:test';
import { micros, millis } from './times.js';

test('durations are numbers with units, larger units first', () => {
  const read = ['1h30m', '250ms', '7d', '2m', '1w1d1h1m1s1ms'].map(millis);
  assert.deepEqual(read, [5_400_000, 250, 604_800_000, 120_000, 694_861_001]);
  assert.equal(millis(1_500), 1_500);
  for (const wrong of ['', '5', '30m1h', '1.5h', 'soon'])
    assert.throws(() => millis(wrong), /such as 1h30m/, wrong);
});

test('a moment has an offset', () => {
  assert.equal(micros('2026-03-01T09:00:00+01:00'), Date.UTC(2026, 2, 1, 8) * 1_000);
  assert.equal(micros(new Date(5)), 5_000);
  for (const wrong of ['2026-03-01T09:00:00', 'tomorrow', '2026-13-01T09:00:00Z']) {
    assert.throws(() => micros(wrong), /such as 2026/, wrong);
  }
});
