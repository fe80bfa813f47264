import assert from 'node:assert/strict';
import { test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { CallSites } from './call-sites.js';

const names = (source: string) => [...CallSites.of(runInNewContext(source) as object).looped];
const PAY = "await flow.step('pay', pay)";

test('a call outside a loop is single, whatever precedes it', () => {
  for (const body of [
    `for (const x of xs) { x.replace(/^https?:\\/\\//, '');\n}\n${PAY}`,
    `for (const x of xs) { x.replace(/\\(/g, ''); }\n${PAY}`,
    `for (const x of xs) n += x\n${PAY}`,
    `do { n++ } while (n < 2)\n${PAY}`,
    `all[Symbol.for('a')] = ${PAY}`,
    `for (const x of ${PAY}) n++`,
    `for (let n = ${PAY}; n > 0; n--);`,
  ])
    assert.deepEqual(names(`async () => { ${body} }`), [], body);
});

test('a call is found in each kind of loop and function', () => {
  for (const body of [
    `s.replace(/'/g, ''); for (const x of xs) { ${PAY} }`,
    `for (const x in xs) if (x) { n++ } else { ${PAY} }`,
    `do { ${PAY} } while (n)`,
    `while (${PAY});`,
    `for (;;) for (const x of ${PAY});`,
    'for await (const x of xs) await step(`pay`, pay), await step(`pay ${x}`, pay)',
  ])
    for (const source of [
      `async () => { ${body} }`,
      `(async function () { ${body} })`,
      `new (class { #n; async run() { this.#n = super.n; ${body} } })().run`,
    ])
      assert.deepEqual(names(source), ['pay'], source);
});

test('a bound function has no source to read', () => {
  assert.deepEqual(names(`(async () => { for (;;) ${PAY} }).bind(null)`), []);
});

/** `BODY` stands for the body of the call `pay`, or of one whose name is not constant. */
function isDistinct(code: string, name = 'pay'): boolean {
  const body = '() => pay(row)';
  const sites = CallSites.of(runInNewContext(`async () => { ${code.replaceAll('BODY', body)} }`) as object);
  return sites.isDistinct(name, runInNewContext(`const pay = ${body}; pay`));
}

test('a call is distinct outside loops, or if its name has the item of each loop', () => {
  for (const code of [
    "if (a) try { await flow.step('pay', pay) } catch {}",
    'await flow.step(NAME, BODY)',
    'await flow.step(`pay ${order.id}`, pay)',
    "await flow.loop('month', 0, async () => flow.step('pay', pay))",
    "for (const row of rows) await flow.loop('pay', { row }, BODY)",
    'for (const row of rows) await flow.step(`pay ${row.id}`, BODY)',
    "for (const { id: key } of rows) { const name = 'pay ' + key; await flow.step(name, BODY) }",
    'for (const [i, row] of rows.entries()) await flow.step(`pay ${row}`, BODY)',
    'for (const [key, row] of Object.entries(rows)) await flow.step(key, BODY)',
    'for (let i = 0; i < n; i++) { const row = rows[i]; await flow.step(row.id, BODY) }',
    'for (const shop of shops) for (const row of shop.rows) await flow.step(shop.id + row.id, BODY)',
    "const rows = await flow.step('list', list); await flow.loop('pay', 0, (i) => flow.step('one', () => rows[i]))",
  ])
    assert.ok(isDistinct(code), code);
});

test('a call is not distinct in another function, or if its name is only a position', () => {
  for (const code of [
    'await payAll(flow)',
    "for (const row of rows) await flow.step('pay', BODY)",
    "await flow.step('pay', pay); while (more()) await flow.step('pay', pay)",
    "for (const row of rows) await flow.loop('pay', 0, BODY)",
    "await rows.reduce((last, row) => last.then(() => flow.step('pay', BODY)), start)",
    "async function next([row, ...rest]) { await flow.step('pay', BODY); await next(rest) }",
    'for (const row of rows) await flow.step(NAME, BODY)',
    'for (const row of rows) await flow.step(`pay ${n++} ${order.row}`, BODY)',
    'for (const row of rows) await flow.step(`pay ${row.currency}`, BODY)',
    'for (const row of rows) await flow.step(`pay ${row.customerId}`, BODY)',
    "await flow.loop('pay', 0, payNext)",
    'for (const { currency } of rows) await flow.step(currency, BODY)',
    'for (const row of rows) await flow.step(`pay ${rows.indexOf(row)}`, BODY)',
    "for (const row of rows) await flow.step(row.id ? 'pay' : 'refund', BODY)",
    'for (const row of rows) await flow.step(NAMES[mode], BODY)',
    "const rows = await unpaid(); await flow.loop('pay', 0, (i) => flow.step('one', () => payNth(rows, i)))",
    "await flow.loop('each', 0, async () => { const [row] = await unpaid(); await flow.step('pay', BODY) })",
    'for (const [i, row] of rows.entries()) await flow.step(`pay ${i} of ${order.id}`, BODY)',
    'for (const row of rows) for (const phase of row.phases) await flow.step(phase.name, BODY)',
    'for (let i = 0; i < n; i++) await flow.step(`pay ${i}`, BODY)',
    'for (const row of rows) for (const part of PARTS) await flow.step(part, BODY)',
  ])
    assert.ok(!isDistinct(code), code);
});

test('an item that looks like the first position is not distinct', () => {
  const code = 'for (const [i, row] of Object.entries(rows)) await flow.step(`pay-${i}`, BODY)';
  const names = ['pay-0', 'pay 001', 'part 1 of all', 'pay-17', 'pay 2027-01-02'];
  assert.deepEqual(
    names.map((it) => isDistinct(code, it)),
    [false, false, false, true, true],
  );
});

test('long formulas and chains neither hang nor throw', () => {
  const formulas = Array.from({ length: 60 }, (_, n) => `const v${n + 1} = v${n} + v${n};`).join('');
  assert.ok(isDistinct(`for (const v0 of rows) { ${formulas} await flow.step(v60, BODY) }`));
  assert.ok(!isDistinct(`a${'.b()'.repeat(2_000)}; for (;;) await flow.step('pay', BODY)`));
});

test("a body's changes to the variables of its function are found", () => {
  for (const [body, variable] of [
    ['() => (total -= 10)', 'total'],
    ['() => order.items[0].count++', 'order'],
    ['async () => pay(rows.shift())', 'rows'],
    ['() => seen.add(1)', 'seen'],
    ['() => redis.set(total, rows[0]).push()', undefined],
    ['() => redis.push(1)', undefined],
    ['() => moduleLevel.push(rows.length)', undefined],
    ['(total) => { const { rows = seen } = get(); rows.push(total++) }', undefined],
  ]) {
    const variables = 'let total = 0, [rows] = get(), seen = new Set(), redis = connect()';
    const sites = CallSites.of(
      runInNewContext(`async (order) => { ${variables}; await flow.step('a', ${body}) }`),
    );
    assert.equal(sites.changedBy(runInNewContext(body!)), variable, body);
  }
});
