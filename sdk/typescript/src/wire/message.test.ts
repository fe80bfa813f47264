import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AttemptReport, WorkerService, message, type TaskSpec } from './schema.js';

const spec = message<TaskSpec>('TaskSpec');

test('enums are words, 64-bit integers are numbers, and optional fields stay absent', () => {
  const sent = { token: 2 ** 53 - 1, outcome: 'timed_out', startedAtUs: -5, againAfterMs: 0 } as const;
  const { token, outcome, startedAtUs, againAfterMs, finishedAtUs, error } = AttemptReport.decode(
    AttemptReport.encode(sent),
  );
  assert.deepEqual({ token, outcome, startedAtUs, againAfterMs }, sent);
  assert.deepEqual([finishedAtUs, error], [undefined, '']);
  assert.deepEqual([...AttemptReport.encode({ outcome: 'timed_out' })], [0x10, 3]);
  assert.equal(AttemptReport.decode(Buffer.alloc(0)).outcome, 'unspecified');
});

test('values that the encoder would change are refused', () => {
  for (const maxRetries of [1.5, Infinity, NaN]) {
    assert.throws(() => spec.encode({ maxRetries }), / retries: .* is not an integer/);
  }
  assert.throws(() => spec.encode({ maxRetries: 2 ** 32 + 1 }), /retries: 4294967297 is too large/);
  assert.throws(() => spec.encode({ maxRuns: -1 }), /maxRuns: -1 is too small/);
  assert.throws(() => spec.encode({ noRetryExit: [2 ** 31] }), /noRetryExit: 2147483648 is too large/);
  assert.throws(() => spec.encode({ broadcast: 'false' as never }), /broadcast: expected a boolean/);
  assert.throws(() => spec.encode({ tags: { a: 1 as never } }), /tags: expected a string/);
  assert.throws(() => spec.encode({ backoff: 'linear' as never }), /expected one of fixed, exponential/);
});

test('half of a surrogate pair is written as valid UTF-8', () => {
  const bytes = AttemptReport.encode({ error: '😀'.slice(0, 1) });
  assert.deepEqual(bytes.subarray(2), Buffer.from('\ufffd'));
});

test('a field of a newer version is skipped, and a truncated message is refused', () => {
  const { answer } = WorkerService.session;
  assert.deepEqual(answer.decode(Buffer.from([0xfa, 0x07, 3, 1, 2, 3])), {});
  const whole = AttemptReport.encode({ output: Buffer.from('a result') });
  assert.throws(() => AttemptReport.decode(whole.subarray(0, 4)), RangeError);
});
