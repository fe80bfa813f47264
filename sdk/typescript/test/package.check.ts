// Checks the package as a whole. The results do not depend on the version of Node.js, so `check` runs this once.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';

const user = join(import.meta.dirname, '..');
const build = join(user, '../build');
const tarball = join(
  build,
  readdirSync(build).find((name) => name.endsWith('.tgz'))!,
);

function assertSucceeds(program: string, ...words: string[]): void {
  const { status, stdout, stderr } = spawnSync(program, words, { cwd: user, encoding: 'utf8' });
  assert.equal(status, 0, stdout + stderr);
}

test('publint accepts the package', () => assertSucceeds('node_modules/.bin/publint', '--strict', tarball));

test('the types resolve in every module mode', () => assertSucceeds('node_modules/.bin/attw', tarball));

test('a CommonJS project compiles with --module node16', () => {
  const options = ['--module', 'node16', '--target', 'es2022', '--types', 'node', '--strict', '--noEmit'];
  assertSucceeds('tsc', '--ignoreConfig', ...options, 'apps/commonjs.cts');
});
