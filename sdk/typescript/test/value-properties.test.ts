// The rule for values over generated ones, and the reading of stored values, which are plain JSON.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { ValueRefused, configure, task } from 'dtask';
import { attempt, run } from 'dtask/testing';
import fc from 'fast-check';
import { z } from 'zod';
import { codec } from './codec.js';
import { warningsOf } from './warnings.js';

const RUNS = { seed: 2031, numRuns: process.env['DTASK_LONG'] ? 20_000 : 400 };

class Point {
  x = 1;
  length(): number {
    return this.x;
  }
}
class Rows extends Array {}

const key = fc.oneof(fc.string(), fc.constantFrom('__proto__', 'constructor', 'toJSON', 'size', '0', 'id'));
const leaf = fc.oneof(
  fc.constantFrom(null, true, false, 2 ** 53, 2 ** 60, -1e20, 1e21, '\ud800', '12345678901234567890'),
  fc.string({ unit: 'binary' }),
  // JSON writes -0 as 0, which is equal to it except in a deep comparison.
  fc.double({ noNaN: true, noDefaultInfinity: true }).map((it) => it + 0),
);
const foreign = fc.oneof(
  fc.date(),
  fc.bigInt(),
  fc.uint8Array(),
  fc.float64Array(),
  fc.constantFrom<unknown[]>(
    NaN,
    Infinity,
    -Infinity,
    undefined,
    Symbol('s'),
    () => 1,
    /a/,
    Object(1),
    Object(1n),
  ),
  fc.constantFrom<unknown[]>(new Set([1]), new Map(), new Error('e'), Buffer.from('b'), new ArrayBuffer(1)),
  fc.constantFrom<unknown[]>(
    new Point(),
    new Rows(),
    new URL('https://example.com'),
    Promise.resolve(),
    Array(2),
  ),
  fc.constantFrom<unknown[]>(Object.create({ a: 1 }), { [Symbol('s')]: 1 }, { toJSON: () => ({}) }),
);

function trees(leaves: fc.Arbitrary<unknown>): fc.Arbitrary<unknown> {
  return fc.letrec((tie) => ({
    tree: fc.oneof(
      { maxDepth: 3 },
      leaves,
      fc.array(tie('tree'), { maxLength: 3 }),
      fc
        .array(fc.tuple(key, tie('tree')), { maxLength: 3 })
        .map((entries) => Object.fromEntries(entries.filter(([, it]) => it !== undefined)))
        .filter((it) => typeof it['toJSON'] !== 'function'),
    ),
  })).tree;
}
const anything = trees(fc.oneof(leaf, foreign));

let types = 0;

/** Sends a value to a new task type, as its input or as its result. */
async function send(value: unknown, way: 'input' | 'schema' | 'result') {
  let [arrived, error]: [unknown, string?] = [undefined];
  const type = `type-${types++}`;
  const receive = (it: unknown) => void (arrived = it);
  // The array keeps a promise from being awaited.
  const sent = [value];
  const warnings = await warningsOf(async () => {
    if (way === 'result') {
      const tried = await attempt(
        task(type, () => sent),
        undefined,
      );
      if (tried.error) error = tried.error;
      arrived = tried.output;
    } else {
      const receiver = way === 'input' ? task(type, receive) : task(type, receive, { schema: z.unknown() });
      await run(receiver, sent).catch(
        (it) => (error = it instanceof ValueRefused ? it.message : assert.fail(it)),
      );
    }
  });
  return { sent, arrived, error, warnings };
}

/** The first part that a message names, found by running its path as code. */
function partNamed(message: string, value: unknown): unknown {
  const [, path] = /: (?:input|result)((?:\.[^.[ ]+|\[\d+\]|\["(?:[^"\\]|\\.)*"\])+) is /su.exec(message)!;
  return new Function('value', `return value${path}`)(value);
}

/** Whether JSON changes this part itself, whatever it contains. */
function isForeign(part: unknown): boolean {
  const empty = (it: object) => Object.fromEntries(Reflect.ownKeys(it).map((name) => [name, 0]));
  if (typeof part === 'number') return !Number.isFinite(part);
  if (typeof part !== 'object') return typeof part !== 'string' && typeof part !== 'boolean';
  if (part === null || Object.getPrototypeOf(part) === Array.prototype) return false;
  if (Object.getPrototypeOf(part) !== Object.prototype) return true;
  return (
    typeof Reflect.get(part, 'toJSON') === 'function' || Object.getOwnPropertySymbols(empty(part)).length > 0
  );
}

/** On Node.js 24, a deep comparison checks only the constructors. */
function hasSamePrototypes(arrived: unknown, sent: unknown): boolean {
  if (typeof arrived !== 'object' || arrived === null) return true;
  return (
    Object.getPrototypeOf(arrived) === Object.getPrototypeOf(sent) &&
    Object.entries(arrived).every(([name, it]) => hasSamePrototypes(it, Reflect.get(sent as object, name)))
  );
}

const way = fc.constantFrom('input', 'schema', 'result');

test('a value arrives equal with the same prototypes, or is reported with its path', async () => {
  const seen = new Set<string>();
  const property = fc.asyncProperty(anything, way, fc.boolean(), async (value, how, exactValues) => {
    configure({ exactValues });
    const { sent, arrived, error, warnings } = await send(value, how);
    const reports = error ? [error, ...warnings] : warnings;
    assert.equal(
      reports.length,
      isDeepStrictEqual(arrived, sent) && hasSamePrototypes(arrived, sent) ? 0 : 1,
    );
    if (reports[0]) assert.ok(isForeign(partNamed(reports[0], sent)), reports[0]);
    if (exactValues) assert.deepEqual(warnings, []);
    else if (error) assert.throws(() => JSON.stringify(sent));
    seen.add(error ? 'error' : reports[0] ? 'warning' : 'equal');
  });
  await fc.assert(property, RUNS);
  assert.equal(seen.size, 3);
});

test('plain JSON and undefined properties are never reported', async () => {
  const property = fc.asyncProperty(trees(leaf), way, fc.boolean(), async (value, how, exactValues) => {
    configure({ exactValues });
    const { arrived, error, warnings } = await send({ value, again: value, missing: undefined }, how);
    assert.deepEqual([arrived, error, warnings], [[{ value, again: value }], undefined, []]);
  });
  await fc.assert(property, RUNS);
});

test('a value that JSON.stringify has written is read as by JSON.parse', () => {
  const property = fc.property(trees(leaf), fc.boolean(), (value, exactValues) => {
    configure({ exactValues });
    const bytes = codec.plain.encode(value);
    assert.deepEqual(codec.decode(bytes, { type: 'stored', name: 'input' }), codec.plain.decode(bytes));
  });
  fc.assert(property, RUNS);
});

test('an integer from another language keeps its digits, or is reported with its path', async () => {
  const integers = fc.oneof(
    fc.bigInt(),
    fc.bigInt(-(2n ** 64n), 2n ** 64n),
    fc.bigInt(2n ** 53n - 2n, 2n ** 53n + 9n),
  );
  const property = fc.asyncProperty(integers, trees(leaf), fc.boolean(), async (id, other, exactValues) => {
    configure({ exactValues });
    const bytes = Buffer.from(`[${JSON.stringify(other)}, {"id":\n${id}}]`);
    let read: unknown;
    const warnings = await warningsOf(
      () => (read = codec.decode(bytes, { type: `type-${types++}`, name: 'input' })),
    );
    const [first, second] = read as [unknown, { id: unknown }];
    assert.deepEqual(first, other);
    if (!exactValues) assert.deepEqual(read, codec.plain.decode(bytes));
    if (exactValues || String(second.id) === String(id)) {
      assert.deepEqual([String(second.id), warnings], [String(id), []]);
    } else {
      assert.match(warnings.join(), new RegExp(`input\\[1]\\.id is ${id},`));
    }
  });
  await fc.assert(property, RUNS);
});
