// The rule for values over generated ones, and the reading of stored values, which are plain JSON.
import assert from 'node:assert/strict';
import { afterEach, test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { DTaskError, ValueRefused, configure, task } from 'dtask';
import { run } from 'dtask/testing';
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

afterEach(() => configure({ exactValues: true }));

/** Sends a value as an input or as a result. */
async function send(value: unknown, way: 'input' | 'schema' | 'result') {
  let [arrived, error]: [unknown, string?] = [undefined];
  const receive = (it: unknown) => void (arrived = it);
  // The array keeps a promise from being awaited.
  const sent = [value];
  const warnings = await warningsOf(async () => {
    if (way === 'result') {
      const giver = task('giver', () => sent);
      await run(giver, undefined).then(receive, (it) => {
        error = it instanceof DTaskError && it.reason === 'RESULT_INEXACT' ? it.message : assert.fail(it);
      });
    } else {
      const receiver =
        way === 'input' ? task('taker', receive) : task('taker', receive, { schema: z.unknown() });
      await run(receiver, sent).catch(
        (it) => (error = it instanceof ValueRefused ? it.message : assert.fail(it)),
      );
    }
  });
  assert.deepEqual(warnings, []);
  return { sent, arrived, error };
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

test('a value arrives equal with the same prototypes, or is refused with its path', async () => {
  const seen = new Set<boolean>();
  const property = fc.asyncProperty(anything, way, async (value, how) => {
    const { sent, arrived, error } = await send(value, how);
    if (error) assert.ok(isForeign(partNamed(error, sent)), error);
    else assert.ok(isDeepStrictEqual(arrived, sent) && hasSamePrototypes(arrived, sent));
    seen.add(!error);
  });
  await fc.assert(property, RUNS);
  assert.equal(seen.size, 2);
});

test('without exactValues, a value arrives as plain JSON unless JSON cannot hold it', async () => {
  configure({ exactValues: false });
  const property = fc.asyncProperty(anything, way, async (value, how) => {
    const { sent, arrived, error } = await send(value, how);
    if (error) assert.throws(() => JSON.stringify(sent));
    else assert.deepEqual(arrived, JSON.parse(JSON.stringify(sent)));
  });
  await fc.assert(property, RUNS);
});

test('plain JSON and undefined properties are never refused', async () => {
  const property = fc.asyncProperty(trees(leaf), way, async (value, how) => {
    const { arrived, error } = await send({ value, again: value, missing: undefined }, how);
    assert.deepEqual([arrived, error], [[{ value, again: value }], undefined]);
  });
  await fc.assert(property, RUNS);
});

test('a value that JSON.stringify has written is read as by JSON.parse', () => {
  const property = fc.property(trees(leaf), fc.boolean(), (value, exactValues) => {
    configure({ exactValues });
    const bytes = codec.plain.encode(value);
    assert.deepEqual(codec.decode(bytes), codec.plain.decode(bytes));
  });
  fc.assert(property, RUNS);
});

test('an integer from another language keeps its digits, unless exactValues is off', () => {
  const integers = fc.oneof(
    fc.bigInt(),
    fc.bigInt(-(2n ** 64n), 2n ** 64n),
    fc.bigInt(2n ** 53n - 2n, 2n ** 53n + 9n),
  );
  const property = fc.property(integers, trees(leaf), fc.boolean(), (id, other, exactValues) => {
    configure({ exactValues });
    const bytes = Buffer.from(`[${JSON.stringify(other)}, {"id":\n${id}}]`);
    const read = codec.decode(bytes) as [unknown, { id: unknown }];
    if (exactValues) assert.deepEqual([read[0], String(read[1].id)], [other, String(id)]);
    else assert.deepEqual(read, codec.plain.decode(bytes));
  });
  fc.assert(property, RUNS);
});
