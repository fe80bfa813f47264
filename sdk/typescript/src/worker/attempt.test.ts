// The report of an attempt.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { message, type AttemptAssignment } from '../wire/schema.js';
import { Attempt } from './attempt.js';

test('an oversized result does not get the class Fail, which a manual retry would trust', () => {
  const attempt = new Attempt(
    message<AttemptAssignment>('AttemptAssignment').decode(Buffer.alloc(0)),
    0,
    0,
    0,
  );
  const { notRetryable, errorClass } = attempt.report({ output: Buffer.alloc(2 << 20), isFinal: false });
  assert.deepEqual([notRetryable, errorClass], [true, 'Error']);
});
