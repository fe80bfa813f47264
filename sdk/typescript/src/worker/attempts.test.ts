import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { AttemptAssignment } from '../wire/schema.js';
import { Attempts, type Arrival } from './attempts.js';
import { fenceOf } from './timings.js';

const ENDING = { output: Buffer.from('1'), isFinal: false };

function worker(slots = 4) {
  const attempts = new Attempts(slots, fenceOf(15_000));
  const open = (token: number, arrival: Partial<Arrival> = {}, runTimeoutMs = 0) => {
    const assignment = { token, runTimeoutMs, kind: 'k', taskId: 't' } as AttemptAssignment;
    return attempts.open(assignment, { now: 0, leaseFrom: 0, namedFrom: 1, refusal: undefined, ...arrival });
  };
  const outcomes = () => attempts.takeReports().map(({ token, outcome }) => [token, outcome]);
  return { attempts, open, outcomes };
}

test('the moments of leases are those of docs/operations/workers.md', () => {
  const rounded = (lease: number) =>
    Object.values(fenceOf(lease)).map((moment) => Math.round(moment / 1_000));
  assert.deepEqual(
    [rounded(90_000), rounded(15_000)],
    [
      [72, 77, 78],
      [9, 12, 13],
    ],
  );
});

test('a token starts at most once, also after its end', () => {
  const { attempts, open } = worker();
  const attempt = open(5);
  assert.ok(attempt);
  assert.equal(open(5), undefined);
  attempts.end(attempt, ENDING);
  attempts.takeReports();
  attempts.acknowledge([{ first: 1, last: 9 }]);
  assert.equal(open(5), undefined);
  assert.deepEqual(attempts.takeReports(), []);
});

test('what is not started is handed back', () => {
  const { open, outcomes } = worker(1);
  open(1);
  open(2);
  open(3, { refusal: { outcome: 'interrupted', why: 'the worker is shutting down' } });
  assert.deepEqual(outcomes(), [
    [2, 'interrupted'],
    [3, 'interrupted'],
  ]);
  const late = worker();
  assert.equal(late.open(1, { now: 9_000 }), undefined, 'its lease is over');
  assert.deepEqual(late.outcomes(), [[1, 'interrupted']]);
});

test('only a declined attempt is reported as not started, and never by the watchdog', () => {
  const { attempts, open } = worker();
  open(1, { now: 9_000 });
  open(2);
  const [running, ...others] = attempts.exitReports();
  assert.deepEqual(
    [running?.token, running?.outcome, running?.notStarted, others],
    [2, 'interrupted', undefined, []],
  );
  assert.ok(running?.startedAtUs);
  assert.equal(attempts.takeReports()[0]?.notStarted, true);
});

test('the report of a stopped attempt is kept until it is sent, even without a lease', () => {
  const { attempts, open, outcomes } = worker();
  const attempt = open(1)!;
  attempts.stop(1, 'timed_out', 0);
  attempts.end(attempt, ENDING);
  attempts.extend([], 1, 0, 0);
  assert.deepEqual(outcomes(), [[1, 'timed_out']]);
  attempts.extend([], 2, 0, 0);
  assert.deepEqual(attempts.tokens(), []);
});

test('a stop that overtakes its open is remembered', () => {
  const { attempts, open, outcomes } = worker();
  attempts.stop(7, 'timed_out', 0);
  assert.equal(open(7), undefined);
  assert.deepEqual(outcomes(), [[7, 'timed_out']]);
});

test('a result is held until it is acknowledged, and reported again to the next leader', () => {
  const { attempts, open, outcomes } = worker();
  attempts.end(open(1)!, ENDING);
  attempts.acknowledge([{ first: 1, last: 1 }]);
  assert.deepEqual(attempts.tokens(), [1], 'nobody can acknowledge what was not sent');
  assert.deepEqual([outcomes(), outcomes()], [[[1, 'succeeded']], []]);
  attempts.joined();
  assert.deepEqual(outcomes(), [[1, 'succeeded']]);
  attempts.acknowledge([{ first: 0, last: 1_000_000 }]);
  assert.deepEqual(attempts.tokens(), []);
});

test('an answer stops and forgets what it does not extend, but for what was opened since', () => {
  const { attempts, open } = worker();
  const [kept, lost, newer] = [open(1)!, open(2)!, open(3, { namedFrom: 2 })!];
  attempts.end(open(4)!, ENDING);
  attempts.extend([1], 1, 500, 600);
  assert.deepEqual([kept.halt, lost.halt, newer.halt], [undefined, 'lost', undefined]);
  assert.deepEqual([kept.leaseFrom, newer.leaseFrom], [500, 0]);
  assert.deepEqual(attempts.tokens(), [1, 2, 3]);
  assert.deepEqual(attempts.takeReports(), []);
});

test('a function is asked to end before its lease does, and must be dead by then', () => {
  const { attempts, open } = worker();
  const attempt = open(1)!;
  assert.deepEqual([attempts.due(), attempts.expire(8_999), attempt.signal.aborted], [9_000, [], false]);
  assert.deepEqual([attempts.expire(9_000), attempt.signal.aborted, attempts.due()], [[], true, 12_000]);
  assert.deepEqual(attempts.expire(12_000), [attempt]);
});

test('a stop gives five seconds, a termination none, and neither outlives the lease', () => {
  const { attempts, open } = worker();
  const [cancelled, terminated, late] = [open(1)!, open(2)!, open(3)!];
  attempts.stop(1, 'cancelled', 1_000);
  attempts.stop(2, 'terminated', 1_000);
  assert.deepEqual(attempts.expire(1_500), [terminated]);
  assert.deepEqual(attempts.expire(6_000), [cancelled, terminated]);
  attempts.stop(3, 'cancelled', 11_000);
  assert.ok(attempts.expire(12_000).includes(late));
});

test('cleanup outlasts neither a termination, a shutdown nor the lease', () => {
  const { attempts, open } = worker();
  const all = [open(1)!, open(2)!, open(3)!];
  attempts.stop(1, 'cancelled', 3_000);
  attempts.stop(2, 'terminated', 3_000);
  attempts.stopAll('interrupted', 8_000);
  for (const attempt of all) attempt.allowCleanup(8_000);
  assert.deepEqual(attempts.expire(11_999), all.slice(1));
  assert.deepEqual(attempts.expire(12_000), all);
});

test('of two reasons to end the one that permits less is reported', () => {
  const { attempts, open, outcomes } = worker();
  const attempt = open(1, {}, 50)!;
  attempts.expire(50);
  assert.equal(attempt.halt, 'timed_out');
  attempts.stop(1, 'cancelled', 60);
  attempts.stopAll('interrupted', 70);
  attempts.end(attempt, ENDING);
  assert.deepEqual(outcomes(), [[1, 'cancelled']]);
});

test('a result above a mebibyte fails for good', () => {
  const { attempts, open } = worker();
  attempts.end(open(1)!, { output: Buffer.alloc((1 << 20) + 1), isFinal: false });
  const [report] = attempts.takeReports();
  assert.deepEqual([report?.outcome, report?.notRetryable, report?.output], ['failed', true, undefined]);
  assert.match(report?.error ?? '', /^RESULT_TOO_LARGE/);
});

test('a start is announced once in each session, and only while its attempt runs', () => {
  const { attempts, open } = worker();
  const announced = () => attempts.takeStarted().map(({ token }) => token);
  open(1);
  attempts.end(open(2)!, ENDING);
  assert.deepEqual([announced(), announced()], [[1], []]);
  attempts.joined();
  assert.deepEqual(announced(), [1]);
});
