import assert from 'node:assert/strict';
import { test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { loopedCalls } from './replay/looped-calls.js';

const names = (source: string) => [...loopedCalls(runInNewContext(source) as object)];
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
