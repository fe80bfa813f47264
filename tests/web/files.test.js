// Checks the web UI's files: the server's list of them, their imports and the vendored library.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { test } from 'node:test';

const WEB = new URL('../../runtime/web/', import.meta.url);
const read = (/** @type {string} */ name, from = WEB) => readFileSync(new URL(name, from), 'utf8');
const files = readdirSync(WEB, { recursive: true, withFileTypes: true })
  .filter((entry) => entry.isFile())
  .map((entry) => `${entry.parentPath}/${entry.name}`.replace(WEB.pathname, '').replace(/^\//, ''))
  .filter((name) => !name.endsWith('.d.ts'))
  .sort();

/** Longer files hide a second thing. */
const LINES_MAX = 350;

/** @param {string} name */
const imports = (name) =>
  [...read(name).matchAll(/(?:from|import) ?['"](\.[^'"]+)['"]/g)].map(([, path]) =>
    new URL(path, new URL(name, WEB)).pathname.replace(WEB.pathname, ''),
  );

/** A module and all that it imports. @param {string} name @param {Set<string>} [seen] @returns {Set<string>} */
function closure(name, seen = new Set()) {
  if (!seen.has(name)) {
    seen.add(name);
    for (const other of imports(name)) closure(other, seen);
  }
  return seen;
}

/** One of the lists of `files!`. @param {string} list */
const listed = (list) =>
  read('../server/src/http/files.rs')
    .match(`\n    ${list} \\[\n([^\\]]*)`)?.[1]
    .match(/[^"\s]+/g) ?? [];

test('a node carries each file', () => {
  assert.deepEqual(['preloaded', 'others'].flatMap(listed).sort(), files);
});

test('each import leads to a file, and each module is used', () => {
  const pages = files.filter((name) => name.startsWith('pages/'));
  const later = ['app.js', ...pages].flatMap((name) =>
    [...read(name).matchAll(/(?:await|=) import\('\.+\/(\w+\.js)'\)/g)].map(([, file]) => file),
  );
  const used = new Set(['app.js', ...later, ...pages].flatMap((name) => [...closure(name)]));
  assert.deepEqual(
    [...used].filter((name) => !files.includes(name)),
    [],
  );
  assert.deepEqual(
    files.filter((name) => name.endsWith('.js') && !used.has(name)),
    [],
  );
  const named = [...read('app.js').matchAll(/^ {2}\['[^']+', '(\w+)'\],$/gm)].map(
    ([, name]) => `pages/${name}.js`,
  );
  assert.deepEqual([...new Set([...named, 'pages/missing.js'])].sort(), pages);
});

test('the modules of the overview and task pages are preloaded', () => {
  const needed = ['app.js', 'pages/now.js', 'pages/task.js', 'log.js'].flatMap((name) => [...closure(name)]);
  assert.deepEqual(listed('preloaded'), [...new Set(needed)].sort());
});

test('each file says what it is, and one thing', () => {
  for (const name of files.filter((name) => /\.(js|css)$/.test(name) && !name.startsWith('vendor/'))) {
    const text = read(name);
    assert.match(text, /^(\/\/|\/\*\*) [A-Z]/, `${name} begins without a word on itself`);
    const lines = text.split('\n').length;
    assert.ok(name.endsWith('.css') || lines <= LINES_MAX, `${name} has ${lines} lines`);
  }
});

test('what others made is as they published it, with its licence', () => {
  const own = new URL('./node_modules/', import.meta.url);
  for (const name of files.filter((name) => name.startsWith('vendor/'))) {
    assert.equal(read(name), read(name.replace('vendor/', ''), own), name);
  }
  assert.ok(files.includes('vendor/lit-html/LICENSE'));
});

test('texts of tasks never become HTML, code or styles', () => {
  const banned =
    /unsafeHTML|unsafeSVG|innerHTML|outerHTML|insertAdjacentHTML|\beval\(|new Function|styleMap|style=/;
  for (const name of files.filter((name) => name.endsWith('.js') && !name.startsWith('vendor/'))) {
    assert.doesNotMatch(read(name), banned, name);
  }
});
