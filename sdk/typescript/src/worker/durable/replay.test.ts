// The rule for inputs, refused calls, started steps and held guards, against a journal in memory.
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { beforeEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect, isDeepStrictEqual } from 'node:util';
import { runInNewContext } from 'node:vm';
import { durable, loop, step, type DurableFlow, type Middleware, type StepContext } from '../../index.js';
import { nextToken, runAssignment } from '../../testing/attempt.js';
import { message, type AttemptAssignment, type JournalEntry } from '../../wire/schema.js';
import { STARTED } from './entries.js';
import { exactText } from './exact-text.js';
import { earlierOfStep } from './fingerprint.js';
import { Writes, type Write } from './writes.js';

type Code = (flow: DurableFlow) => unknown;

const ASSIGNMENT = message<AttemptAssignment>('AttemptAssignment');
const ANY = { anyInput: true } as const;

/** One run. Its waits end between two attempts, and its children never do. */
class Run {
  readonly id = `run-${nextToken()}`;
  readonly entries = new Map<string, Partial<JournalEntry>>();
  /** The names of the entries of each write. */
  readonly writes: string[] = [];
  acceptsHeldEntries = true;

  /** Returns `ok` and the result, `waiting`, `again`, `failed` or `retry` and the error, or the divergence. */
  async attempt(code: Code, middleware: Middleware[] = []): Promise<string> {
    for (const entry of this.entries.values()) if (entry.kind !== 'child') entry.state = 'succeeded';
    const journal = { entries: [...this.entries.values()], acceptsHeldEntries: this.acceptsHeldEntries };
    const given = {
      taskId: this.id,
      token: nextToken(),
      run: 1,
      runTimeoutMs: 9_000,
      storesErrorClass: true,
    };
    const assignment = ASSIGNMENT.decode(ASSIGNMENT.encode({ ...given, journal }));
    const writes = Object.assign(new Writes(() => {}), { send: async (write: Write) => this.#apply(write) });
    const task = durable('test', (_: void, flow) => code(flow));
    const { report } = await runAssignment(task, assignment, { middleware }, writes);
    if (report.outcome === 'succeeded') return `ok ${Buffer.from(report.output ?? [])}`.trim();
    if (report.diverged) return report.error!;
    if (report.outcome === 'interrupted') return report.awaits?.length ? 'waiting' : 'again';
    return `${report.notRetryable ? 'failed' : 'retry'} ${report.error}`;
  }

  #apply({ entries = [], forget }: Write): object {
    this.writes.push(entries.map((it) => it.name).join(' '));
    for (const name of this.entries.keys()) {
      if (name === STARTED || (forget && name.startsWith(`${forget}/`))) this.entries.delete(name);
    }
    for (const entry of entries) this.entries.set(entry.name!, entry as JournalEntry);
    return { waits: entries.filter((it) => it.state === 'pending' && it.kind !== 'child'), childNumber: 1 };
  }
}

let paid: unknown[] = [];
beforeEach(() => void (paid = []));
const pay = step((row: unknown) => void paid.push(row));
const lose = () => Promise.reject(new Error('the reply was lost'));
const unanswered = step((_input: unknown, _context) => lose());
const nap = (flow: DurableFlow) => flow.sleep('nap', '1s');

type Spelling = (flow: DurableFlow, rows: string[]) => unknown;
const each =
  (call: (flow: DurableFlow, row: string, at: number, rows: string[]) => unknown): Spelling =>
  async (flow, rows) => {
    for (const [at, row] of rows.entries()) {
      await call(flow, row, at, rows);
      await nap(flow);
    }
  };

test('a list that is read outside a step and shrinks diverges in every spelling', async () => {
  const recursive: Spelling = async (flow, [row, ...others]) =>
    row && (await flow.step('pay', pay, row), await nap(flow), recursive(flow, others));
  const indexed = loop(async (at: number, flow, rows: string[]) => {
    await flow.step('pay', pay, rows[at]);
    await nap(flow);
    return at + 1 < rows.length ? at + 1 : flow.done();
  });
  const withWhile: Spelling = async (flow, rows) => {
    while (rows.length > 0) await flow.step('pay', pay, rows.shift()).then(() => nap(flow));
  };
  const byRow = each((flow, row) => flow.step('pay', pay, row));
  const spellings: [Spelling, string[], RegExp][] = [
    [byRow, ['bob'], /step `pay` another input/],
    [withWhile, ['bob'], /step `pay` another input/],
    [recursive, ['bob'], /step `pay` another input/],
    [each((flow, row, at) => flow.step(`pay-${at}`, pay, row)), ['bob'], /step `pay-0` another input/],
    [(flow, rows) => flow.loop('rows', 0, indexed, rows), ['bob'], /step `rows\/1\/pay` another input/],
    [each((flow, row) => flow.step(`pay-${row}`, pay, row)), ['bob'], /`pay-bob` without .* step `pay-ada`/],
    [byRow, [], /returned without reaching the recorded timer `nap`, the recorded step `pay`/],
  ];
  for (const [spelling, left, error] of spellings) {
    const run = new Run();
    paid = [];
    assert.equal(await run.attempt((flow) => spelling(flow, ['ada', 'bob'])), 'waiting');
    assert.match(
      await run.attempt((flow) => spelling(flow, left)),
      new RegExp(`^DIVERGED: .*${error.source}`),
    );
    assert.deepEqual(paid, ['ada']);
  }
});

test('a loop compares its input also after its first iteration', async () => {
  const body = loop((at: number, flow, _rows: string[]) =>
    at === 0 ? 1 : nap(flow).then(() => flow.done()),
  );
  const run = new Run();
  await run.attempt((flow) => flow.loop('rows', 0, body, ['ada', 'bob']));
  assert.match(
    await run.attempt((flow) => flow.loop('rows', 0, body, ['bob'])),
    /loop `rows\/2` another input/,
  );
  assert.match(await run.attempt((flow) => flow.loop('rows', 0, body, undefined!)), /another input/);
  assert.equal(await run.attempt((flow) => flow.loop('rows', 0, body, ['ada', 'bob'])), 'ok');
});

test('a body that can capture a variable is refused before it runs, and does not compile', async () => {
  let total = 0;
  const spellings = [
    // @ts-expect-error: A closure.
    each((flow, row) => flow.step('pay', () => paid.push(row))),
    // @ts-expect-error: The old option.
    each((flow, _, at, rows) => flow.step('pay', () => paid.push(rows[at]), { input: at })),
    // @ts-expect-error: A closure with an input.
    each((flow, row) => flow.step('pay', (_row: string) => (total += 1), row)),
    // @ts-expect-error: Not a function.
    each((flow, row) => flow.step('pay', Promise.resolve(row), ANY)),
    // @ts-expect-error: A closure as a loop.
    each((flow, row) => flow.loop('pay', 0, () => flow.done(paid.push(row)))),
    // @ts-expect-error: A step as a loop.
    each((flow) => flow.loop('pay', 0, pay)),
  ];
  for (const spelling of spellings) {
    const run = new Run();
    const outcome = await run.attempt((flow) => Promise.resolve(spelling(flow, ['ada'])).catch(() => {}));
    assert.match(
      outcome,
      /^DIVERGED: .* `pay` was not declared .*flow\.(step\(name, pay, id|loop\(name, initial)/,
    );
    assert.deepEqual([paid, total, run.writes], [[], 0, []]);
  }
});

test('a body that is declared inside the run is refused, also if it is recorded', async () => {
  const run = new Run();
  const inline = each((flow, row) =>
    flow.step(
      'pay',
      step(() => paid.push(row)),
    ),
  );
  const code: Code = (flow) => inline(flow, ['ada']);
  assert.equal(await run.attempt(code), 'again');
  assert.match(await run.attempt(code), /^DIVERGED: .* not declared with step\(\) outside/);
  assert.deepEqual(paid, []);
  await run.attempt((flow) => flow.step('pay', pay));
  assert.match(await run.attempt(code), /^DIVERGED: .* not declared with step\(\) outside/);
});

test('a module that a run imports can declare its steps', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'dtask-test-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const file = join(folder, 'steps.mjs');
  const sdk = JSON.stringify(join(__dirname, '../../index.js'));
  writeFileSync(file, `import dtask from ${sdk}; export const double = dtask.step((n) => 2 * n);`);
  const code: Code = async (flow) => flow.step('double', (await import(file)).double, 4);
  const run = new Run();
  assert.deepEqual([await run.attempt(code), await run.attempt(code)], ['again', 'ok 8']);
  assert.equal(await new Run().attempt(code), 'ok 8');
});

test('an input that is not plain data is refused with its path', async () => {
  class Row {
    id = 7;
    pay(): void {}
  }
  const circular: unknown[] = [];
  circular.push({ circular });
  const inputs: [unknown, RegExp][] = [
    [new Row(), /input is an instance of Row/],
    [
      {
        rows: [
          1,
          new (class Dto {
            id = 7;
          })(),
        ],
      },
      /input\.rows\[1] is an instance of Dto/,
    ],
    [new Row().pay, /input is a function/],
    [{ id: 7, pay() {} }, /input\.pay is a function/],
    [new URLSearchParams('id=7'), /instance of URLSearchParams/],
    [Object.create({ id: 7 }), /input is an instance/],
    [{ [Symbol('id')]: 7 }, /hidden properties/],
    [circular, /circular/],
  ];
  for (const [input, error] of inputs) {
    const outcome = await new Run().attempt((flow) => flow.step('pay', pay, input));
    assert.match(outcome, new RegExp(`^DIVERGED: .*${error.source}.*pass the id`));
  }
  assert.deepEqual(paid, []);
  assert.equal(await new Run().attempt((flow) => flow.step('pay', pay, new Row(), ANY)), 'ok');
});

test('two inputs have the same text exactly if they hold the same data', () => {
  let seed = 95;
  const pick = <Item>(items: Item[]): Item => items[(seed = (seed * 48_271) % 2_147_483_647) % items.length]!;
  const leaves = [
    undefined,
    null,
    true,
    0,
    1,
    1n,
    NaN,
    '',
    '1',
    '1n',
    'null',
    '1,1',
    '"',
    new Date(1),
    Buffer.of(1),
  ];
  const generate = (depth: number): unknown => {
    const parts = () => Array.from({ length: pick([0, 1, 1, 2]) }, () => generate(depth - 1));
    const record = () => Object.fromEntries(parts().map((it) => [pick(['a', 'b', 'a":1,"b']), it ?? null]));
    const others = [parts, record, () => new Set(parts()), () => new Map(Object.entries(record()))];
    return depth === 0 || pick([true, false, false]) ? pick(leaves) : pick<() => unknown>(others)();
  };
  const seen = new Map<string, unknown>();
  for (let count = 0; count < 20_000; count++) {
    const value = generate(2);
    const text = exactText(value, 'input');
    if (!seen.has(text)) seen.set(text, value);
    if (!isDeepStrictEqual(seen.get(text), value))
      assert.fail(`${inspect([seen.get(text), value])} are ${text}`);
  }
  assert.ok(seen.size > 2_000);
  assert.equal(
    exactText(runInNewContext('({ b: [new Date(1)], a: 1, c: undefined })'), 'input'),
    exactText({ a: 1, b: [new Date(1)] }, 'input'),
  );
});

test('a body that changes its input fails the run, and is not recorded', async () => {
  const discount = step((order: { total: number }) => (order.total -= 10));
  const throwing = step((rows: string[]) => (rows.pop(), lose()));
  const draining = loop((_: number, flow, rows: string[]) => (rows.pop() ? 0 : flow.done()));
  const codes: Code[] = [
    (flow) => flow.step('change', discount, { total: 100 }),
    (flow) => flow.step('change', throwing, ['ada'], { retries: 1 }),
    (flow) => flow.loop('change', 0, draining, ['ada']),
  ];
  for (const code of codes) {
    const run = new Run();
    assert.match(await run.attempt(code), /^failed .* `change` has changed its input/);
    assert.deepEqual(run.writes, []);
  }
});

test('a loop gets a copy of its initial state, also of one that JSON cannot hold', async () => {
  const push = loop((state: unknown[], flow) => flow.done(state.push(1)));
  for (const shared of [[0], [0n]]) {
    assert.equal(await new Run().attempt((flow) => flow.loop('copy', shared, push)), 'ok 2');
    assert.equal(shared.length, 1);
  }
});

test('an edit inside a body never diverges, and a new or varying input does without anyInput', async () => {
  const edited = step((row: unknown, { idempotencyKey }) => paid.push(row, idempotencyKey));
  const run = new Run();
  await run.attempt((flow) => flow.step('pay', pay));
  assert.equal(await run.attempt((flow) => flow.step('pay', edited)), 'ok');
  assert.match(await run.attempt((flow) => flow.step('pay', pay, Date.now())), /another input.*anyInput/);
  assert.equal(await run.attempt((flow) => flow.step('pay', pay, Date.now(), ANY)), 'ok');
  assert.equal(await run.attempt((flow) => flow.step('pay', () => 1, ANY)), 'ok');
  const timed: Code = async (flow) => flow.step('pay', pay, await flow.now()).then(() => nap(flow));
  const other = new Run();
  assert.deepEqual(
    [await other.attempt(timed), await sleep(2), await other.attempt(timed)],
    ['waiting', undefined, 'ok'],
  );
});

test('an entry of 0.4.0 is compared with the hash of the option input, and a new entry never is', async () => {
  const run = new Run();
  const row = { id: 7, due: new Date(0) };
  run.entries.set('pay', { name: 'pay', kind: 'step', fingerprint: earlierOfStep(row) });
  assert.equal(await run.attempt((flow) => flow.step('pay', pay, row)), 'ok');
  assert.match(await run.attempt((flow) => flow.step('pay', pay, { ...row, id: 8 })), /another input/);
  run.entries.clear();
  await run.attempt((flow) => flow.step('pay', pay, '7'));
  assert.match(await run.attempt((flow) => flow.step('pay', pay, 7n)), /another input/);
});

test('an option that would have no effect is refused, also if its call is recorded', async () => {
  const once = loop((_: number, flow) => flow.done());
  const nothing = step(() => {});
  const calls: [(flow: any, options?: unknown) => unknown, unknown, RegExp][] = [
    [(flow, it) => flow.step('a', pay, 1, it), { retires: 1 }, /unknown option retires/],
    [(flow, it) => flow.step('a', pay, 1, it), { input: 1 }, /flow\.step\(name, body, input, options\)/],
    [(flow, it) => flow.step('a', pay, 1, it), { timeout: 'soon' }, /invalid duration "soon"/],
    [(flow, it) => flow.step('a', pay, 1, it), { retries: -1 }, /retries must be/],
    [(flow, it) => flow.step('a', pay, 1, it), { retryDelay: '1s' }, /comes with retries/],
    [(flow, it) => flow.step('a', pay, 1, it), 250, /options must be an object/],
    [(flow, it) => flow.step('a', pay, it), { retries: 1 }, /options in the position of its input/],
    [(flow, it) => flow.step('a', nothing, it), { retires: 1 }, /options in the position of its input/],
    [(flow, it) => flow.step('a', nothing, it), { retries: 1, timeot: 1 }, /options in the position/],
    [(flow, it) => flow.loop('a', 0, once, it), { anyInptu: true }, /options in the position of its input/],
    [(flow, it) => flow.loop('a', 0, once, 1, it), { retries: 1 }, /unknown option retries/],
    [(flow, it) => flow.event('a', it), { timout: '1s' }, /unknown option timout/],
    [(flow, it) => flow.event('a', it), '3d', /options must be an object/],
    [(flow, it) => flow.sleep('a', '1s', it), { signal: 1 }, /takes only 2/],
    [(flow, it) => flow.start('a', 'child', 1, it), { retires: 1 }, /unknown option retires/],
    [(flow, it) => flow.call('a', 'child', 1, it), { id: 'x' }, /unknown option id/],
    [(flow, it) => flow.first('a', { events: it ?? ['b'] }), 'b', /events must be an array/],
    [(flow, it) => flow.undo('a', 'child', 1, it), { retires: 1 }, /unknown option retires/],
    [(flow, it) => flow.map('a', 'child', [1], it), ANY, /unknown option anyInput/],
    [(flow, it) => flow.first('a', { events: ['b'], ...it! }), { timout: '1s' }, /unknown option timout/],
    [async (flow, it) => flow.join(await flow.start('a', 'child', 1), it), { timeout: 1 }, /takes only 1/],
  ];
  for (const [call, options, error] of calls) {
    const run = new Run();
    const refused = new RegExp(`^DIVERGED: .*${error.source}`);
    assert.match(await run.attempt((flow) => call(flow, options)), refused);
    assert.match(await run.attempt(call), /^(ok|waiting)/);
    assert.match(await run.attempt((flow) => call(flow, options)), refused);
  }
  assert.equal(await new Run().attempt((flow) => flow.step('a', pay, { retries: 1 }, {})), 'ok');
  assert.throws(() => Reflect.apply(step, null, [() => {}, { retries: 1 }]), /options belong in flow.step/);
});

test('a timer around a wait is refused before the wait is recorded', async (t) => {
  const done = new AbortController();
  t.after(() => done.abort());
  const timer = () => sleep(5_000, 'late', done).catch(() => {});
  const approve = async (flow: DurableFlow) => (await flow.event('approval')) ?? 'approved';
  const payFirst = async (flow: DurableFlow) => (await flow.step('pay', pay), approve(flow));
  const limited = (work: Promise<unknown>) =>
    new Promise((resolve) => (void timer().then(resolve), work.then(resolve)));
  const codes: Code[] = [
    (flow) => Promise.race([flow.event('approval'), timer()]),
    (flow) => Promise.any([timer(), flow.call('approval', 'child', 1)]),
    (flow) => Promise.race([timer(), flow.event('approval').then(String)]),
    (flow) => Promise.race([timer(), payFirst(flow)]),
    (flow) => Promise.race([timer(), sleep(1).then(() => approve(flow))]),
    (flow) => limited(approve(flow)),
    (flow) => limited(payFirst(flow)),
    (flow) => new Promise((resolve) => (void timer().then(resolve), flow.event('approval').then(resolve))),
  ];
  for (const code of codes) {
    const run = new Run();
    assert.match(
      await run.attempt(code),
      /^DIVERGED: a timer.* around `approval`.*{ timeout }/,
      String(code),
    );
    assert.ok(!run.entries.has('approval'));
  }
  const recorded = new Run();
  await recorded.attempt(approve);
  assert.match(await recorded.attempt(codes[0]!), /^DIVERGED: a timer/);
});

test('a timer or a race that is not around the wait is accepted', async (t) => {
  const done = new AbortController();
  t.after(() => done.abort());
  const timer = () => sleep(5_000, 'late', done).catch(() => {});
  const racing = step(() => void Promise.race([timer(), timer()]));
  const code: Code = async (flow) => {
    await flow.step('inside', racing);
    await Promise.race([flow.step('won', pay), timer()]);
    void timer();
    await nap(flow);
  };
  const middleware: Middleware = { execute: (_, next) => Promise.race([next(), timer()]) };
  const log = async () => void (await Promise.resolve(), timer());
  const logging: Code = async (flow) => (void log(), nap(flow));
  for (const it of [code, nap, logging]) assert.equal(await new Run().attempt(it, [middleware]), 'waiting');
});

test('no body reads its key before its start is committed', async () => {
  const read = (context?: StepContext) => void paid.push(context!.idempotencyKey);
  const bodies: [(...given: any[]) => unknown, unknown, boolean][] = [
    [(_, context) => read(context), undefined, true],
    [(...given) => read(given[1]), 7, true],
    [(...given) => read(given[1]), undefined, false],
    [(_, context = undefined) => read(context), 7, false],
    [
      (_, ...others) =>
        Promise.resolve(others[0])
          .then(read)
          .catch(() => {}),
      7,
      false,
    ],
  ];
  for (const [body, input, isVisible] of bodies) {
    const [run, declared] = [new Run(), step<unknown, unknown>(body)];
    paid = [];
    const outcome = await run.attempt((flow) => flow.step('pay', declared, input));
    assert.match(outcome, isVisible ? /^ok/ : /^failed .* name both parameters/);
    assert.deepEqual([run.writes, paid.length], isVisible ? [[STARTED, 'pay'], 1] : [[], 0]);
  }
});

test('code that skips, renames or changes a started step diverges, and a guard before it is false', async () => {
  const run = new Run();
  assert.match(await run.attempt((flow) => flow.step('pay', unanswered, 1)), /^retry/);
  for (const code of [() => {}, nap, (flow) => flow.step('charge', pay, 1)] satisfies Code[])
    assert.match(await run.attempt(code), /^DIVERGED: .* without reaching the started step `pay`;/);
  assert.match(await run.attempt((flow) => flow.step('pay', pay, 2)), /step `pay` another input/);
  await run.attempt(async (flow) => flow.step((await flow.changed('v2')) ? 'charge' : 'pay', pay, 1));
  assert.deepEqual([run.writes, paid], [[STARTED, 'pay'], [1]]);
});

test('a divergence names 3 unread entries, first the started step and those of its kind', async () => {
  const run = new Run();
  await run.attempt(async (flow) => {
    for (const name of ['b', 'a']) await flow.step(name, pay);
    for (const name of ['y', 'x']) await flow.undo(name, 'child', 1);
    await flow.step('z', unanswered);
  });
  assert.match(
    await run.attempt((flow) => flow.undo('new', 'child', 1)),
    /undo `new` without reaching the started step `z`, the recorded undo `x`, the recorded undo `y` and 2 more;/,
  );
});

test('a guard is committed with the next write, unless the cluster is below feature level 5', async () => {
  const guarded = loop(async (_: number, flow) => flow.done(await flow.changed('inner')));
  const cases: [Code, string[]][] = [
    [() => {}, []],
    [nap, ['v2#changed nap']],
    [(flow) => flow.step('pay', pay), ['v2#changed #started', 'pay']],
    [(flow) => flow.map('all', 'child', [1, 2]), ['v2#changed all all/0 all/1']],
    [(flow) => flow.loop('once', 0, guarded), ['v2#changed once']],
  ];
  for (const [next, writes] of cases) {
    const run = new Run();
    await run.attempt(async (flow) => (await flow.changed('v2')) && next(flow));
    assert.deepEqual(run.writes, writes);
  }
  const old = Object.assign(new Run(), { acceptsHeldEntries: false });
  await old.attempt(async (flow) => (await flow.changed('v2')) && flow.step('pay', pay));
  assert.deepEqual(old.writes, ['v2#changed', 'pay']);
});
