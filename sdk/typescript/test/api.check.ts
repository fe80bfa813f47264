// Compares the public API with that of the previous release, which `check` has built.
import assert from 'node:assert/strict';
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { test } from 'node:test';
import { breakingChanges } from './api.js';
import { temporary } from './kit.js';

interface IntendedBreak {
  /** Matches the lines that the comparison reports for the break. */
  change: RegExp;
  /** Text of the entry in CHANGELOG.md that tells users what to do. */
  changelog: string;
}

/** The changes since the previous release that break programs on purpose. Empty the list after a release. */
const INTENDED: IntendedBreak[] = [
  { change: /submitMany|submitBatch/, changelog: 'Catch `BatchRefused` and read its `outcomes`' },
  { change: /catchUnhandled/, changelog: 'Remove `catchUnhandled: true`' },
  {
    change: /^Flow\.(step|loop)|DurableStepOptions\.input/,
    changelog: 'Declare the body with `step()` or `loop()`',
  },
  { change: /\.warnings was removed/, changelog: 'Read `problems` instead of `warnings`' },
];

/** The members with an intended break that most other types lead to. */
const CENTRAL = ['Flow.step', 'Flow.loop'];

/** The changes that are not intended, and the intended breaks that are stale or not in the changelog. */
function problemsOf(changes: string[], intended: IntendedBreak[], changelog: string): string[] {
  const unwrapped = (text: string): string => text.replace(/\s+/g, ' ').trim();
  const problems = intended.flatMap(({ change, changelog: cited }) => {
    if (!changes.some((it) => change.test(it))) return [`${change} matches no change; remove it`];
    const isCited = unwrapped(cited) !== '' && unwrapped(changelog).includes(unwrapped(cited));
    return isCited ? [] : [`${change} cites "${cited}", which is not in CHANGELOG.md`];
  });
  const unintended = changes.filter((it) => !intended.some(({ change }) => change.test(it)));
  // One change can be reached in many ways, and the shortest paths are the clearest.
  return [...problems, ...unintended.sort((a, b) => a.length - b.length).slice(0, 10)];
}

test('the public API of the previous release still works, except for the intended breaks', async () => {
  const [previous, build] = [process.env['DTASK_PREVIOUS_SDK']!, join(import.meta.dirname, '../../build')];
  const fileOf = (folder: string, name: string) => createRequire(join(folder, 'package.json')).resolve(name);
  const typesOf = (file: string) => file.replace(/\.js$/, '.d.ts');
  const { exports } = JSON.parse(readFileSync(join(previous, 'package.json'), 'utf8'));
  const pairs = [];
  const missing: string[] = [];
  for (const name of Object.keys(exports).map((path) => join('dtask', path))) {
    const [before, after] = [fileOf(previous, name), fileOf(build, name)];
    const current = await import(name);
    for (const [key, value] of Object.entries(await import(before))) {
      if (typeof current[key] !== typeof value) missing.push(`${name}: ${key} is missing at run time`);
    }
    pairs.push({ name, before: typesOf(before), after: typesOf(after) });
  }
  const changelog = readFileSync(join(process.env['DTASK_PROTO']!, '../CHANGELOG.md'), 'utf8');
  assert.deepEqual(problemsOf([...missing, ...breakingChanges(pairs, CENTRAL)], INTENDED, changelog), []);
});

test('an intended break must occur, and cite the changelog', () => {
  const changes = ['dtask: use was removed', 'dtask: Client.get was removed'];
  const problems = (change: RegExp, changelog: string) =>
    problemsOf(changes, [{ change, changelog }], '- Replace `use`\n  with `middleware`.').join('\n');
  assert.equal(problems(/: use was/, '`use` with `middleware`'), changes[1]);
  assert.match(problems(/: use was/, 'Another text'), /not in CHANGELOG/);
  assert.match(problems(/: use was/, ''), /not in CHANGELOG/);
  assert.match(problems(/: task was/, 'Replace'), /matches no change/);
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
