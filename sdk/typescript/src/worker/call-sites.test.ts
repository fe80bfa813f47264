import assert from 'node:assert/strict';
import { test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { CallSites } from './replay/call-sites.js';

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
function isDistinct(code: string): boolean {
  const body = '() => pay(row)';
  const sites = CallSites.of(runInNewContext(`async () => { ${code.replaceAll('BODY', body)} }`) as object);
  return sites.isDistinct('pay', runInNewContext(body));
}

test('a call is distinct outside loops, or if its name has the item of each loop', () => {
  for (const code of [
    "if (a) try { await flow.step('pay', pay) } catch {}",
    'await flow.step(NAME, BODY)',
    "await flow.loop('month', 0, async () => flow.step('pay', pay))",
    "for (const row of rows) await flow.loop('pay', { row }, BODY)",
    'for (const row of rows) await flow.step(`pay ${row.id}`, BODY)',
    "for (const { id: key } of rows) { const name = 'pay ' + key; await flow.step(name, BODY) }",
    'for (const [i, row] of rows.entries()) await flow.step(`pay ${row}`, BODY)',
    'for (const [key, row] of Object.entries(rows)) await flow.step(key, BODY)',
    'for (let i = 0; i < n; i++) { const row = rows[i]; await flow.step(row.id, BODY) }',
    'for (const shop of shops) for (const row of shop.rows) await flow.step(row.id, BODY)',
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
    'for (const [i, row] of rows.entries()) { const n = i + 1; await flow.step(`pay ${n}`, BODY) }',
    'for (const i of rows.keys()) await flow.step(`pay ${i}`, BODY)',
    'for (let i = 0; i < n; i++) await flow.step(`pay ${i}`, BODY)',
    'for (const row of rows) for (const part of PARTS) await flow.step(part, BODY)',
  ])
    assert.ok(!isDistinct(code), code);
});
