// Checks the package as a whole. The results do not depend on the version of Node.js, so `check` runs this once.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { test } from 'node:test';
import { breakingChanges } from './api.js';
import { temporary } from './kit.js';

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

test('the public API of each release still works', async () => {
  const releases = readdirSync(join(build, 'releases')).map((name) => join(build, 'releases', name));
  assert.notDeepEqual(releases, []);
  const fileOf = (folder: string, name: string) => createRequire(join(folder, 'package.json')).resolve(name);
  const typesOf = (file: string) => file.replace(/\.js$/, '.d.ts');
  const pairs = [];
  for (const release of releases) {
    const { version, exports } = JSON.parse(readFileSync(join(release, 'package.json'), 'utf8'));
    for (const entry of Object.keys(exports).map((path) => join('dtask', path))) {
      const [name, before, after] = [`${entry} ${version}`, fileOf(release, entry), fileOf(build, entry)];
      const current = await import(entry);
      for (const [key, value] of Object.entries(await import(before))) {
        assert.equal(typeof current[key], typeof value, `${name}: ${key} is missing at run time`);
      }
      pairs.push({ name, before: typesOf(before), after: typesOf(after) });
    }
  }
  // One change can be reached in many ways, and the shortest paths are the clearest.
  assert.deepEqual(
    breakingChanges(pairs)
      .sort((a, b) => a.length - b.length)
      .slice(0, 10),
    [],
  );
});

test('the API comparison rejects breaking changes and accepts additions', (t) => {
  const api = `
    interface Options { queue?: string; at?: Date | string; mode?: 'a' | 'b'; hook?: (info: Info) => void }
    interface Info { id: string; status: 'waiting' | 'done'; tags: Record<string, string> }
    export type Name = string;
    export declare class Client<T> { #private; get(id: string, options?: Options): Promise<Info[]>; own(): Client<T[]> }
    export declare function use<T>(value: T): void;
    export {};`;
  const edits: [from: string, to: string, breaks: boolean][] = [
    ['export type Name', 'type Name', true],
    ['export declare function', 'declare function', true],
    ['get(', 'fetch(', true],
    ['queue?: string;', '', true],
    ['queue?', 'queue', true],
    ['queue?', 'slots: number; queue?', true],
    ['Date | string', 'Date', true],
    ["'a' | 'b'", "'a'", true],
    ['options?', 'options', true],
    [', options?: Options', '', true],
    ['get(id: string', "get(id: 'a'", true],
    ['{ id: string', '{ id?: string', true],
    ['{ id: string', '{ id: number', true],
    ["'waiting' | 'done'", "'waiting'", true],
    ['Record<string, string>', 'Record<string, unknown>', true],
    ['Promise<Info[]>', 'Info[]', true],
    ['use<T>', 'use<T extends object>', true],
    ['export {}', 'export declare const added: 1; export {}', false],
    ['own()', 'added(): void; own()', false],
    ['queue?', 'slots?: number; queue?', false],
    ['Date | string', 'Date | string | number', false],
    ['options?: Options', 'options?: Options, added?: number', false],
    ['{ id: string', '{ added: number; id: string', false],
    ["'done'", "'done' | 'paused'", false],
  ];
  const folder = temporary();
  t.after(() => rmSync(folder, { recursive: true }));
  const write = (name: string, text: string) => (writeFileSync(join(folder, name), text), join(folder, name));
  const before = write('before.d.ts', api);
  const changes = breakingChanges(
    edits.map(([from, to], at) => ({
      name: `${at}`,
      before,
      after: write(`${at}.d.ts`, api.replace(from, to)),
    })),
  );
  for (const [at, [from, to, breaks]] of edits.entries()) {
    const found = changes.filter((it) => it.startsWith(`${at}:`));
    assert.equal(found.length > 0, breaks, `from "${from}" to "${to}": ${found.join('; ')}`);
  }
});
