// A program that both imports and requires the package gets one copy of its classes and its state.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { test } from 'node:test';

test('import and require return the same objects', async () => {
  for (const entry of ['dtask', 'dtask/testing', 'dtask/opentelemetry']) {
    const [imported, required] = [await import(entry), createRequire(import.meta.url)(entry)];
    assert.notDeepEqual(Object.keys(required), []);
    for (const name of Object.keys(required)) assert.equal(imported[name], required[name], name);
  }
});
