// Every TypeScript example in the repository's Markdown files passes tsc, as does JavaScript that uses the SDK.
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { test } from 'node:test';

const root = dirname(process.env['DTASK_PROTO']!);
const folder = join(import.meta.dirname, '../docs');
const FENCED = /^ *(`{3,}|~{3,})(ts|typescript|js|javascript)\b.*\n([^]*?)^ *\1$/gm;
/** The parts that the examples use of packages that are too large to install for this check. */
const STUBS = `
  declare module '@nestjs/common';
  declare module '@sentry/node' {
    export function init(options: { integrations(all: { name: string }[]): { name: string }[] }): void;
    export function withIsolationScope<T>(body: (scope: { setTags(tags: object): void }) => T): T;
    export function captureException(error: unknown): string;
  }`;

test('the examples of all pages pass tsc', () => {
  rmSync(folder, { recursive: true, force: true });
  const pages = execFileSync('git', ['ls-files', '*.md'], { cwd: root, encoding: 'utf8' });
  const files: string[] = [];
  for (const page of pages.trim().split('\n')) {
    const text = readFileSync(join(root, page), 'utf8');
    // The pages in docs/typescript import the files of the SDK's README and each other's.
    const group = page.startsWith('docs/typescript/') ? 'sdk/typescript/README.md' : page;
    for (const { 2: language, 3: code, index } of text.matchAll(FENCED)) {
      const extension = language.startsWith('t') ? 'ts' : 'js';
      if (extension === 'js' && !code.includes('from "dtask')) continue;
      const line = text.slice(0, index).split('\n').length;
      const unnamed = `${basename(page, '.md')}-line-${line}.${extension}`;
      files.push(join(group, /^ *\/\/ (\w+\.ts)\n/.exec(code)?.[1] ?? unnamed));
      mkdirSync(join(folder, group), { recursive: true });
      writeFileSync(join(folder, files.at(-1)!), code, { flag: 'wx' });
    }
  }
  assert.ok(files.length > 40, `only ${files.length} examples were found`);
  writeFileSync(join(folder, 'stubs.d.ts'), STUBS);
  const compilerOptions = { noEmit: true, checkJs: true, skipLibCheck: true, experimentalDecorators: true };
  const config = { extends: '../tsconfig.json', compilerOptions, include: ['stubs.d.ts'], files };
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify(config));
  const { status, stdout } = spawnSync('tsc', ['-p', '.'], { cwd: folder, encoding: 'utf8' });
  assert.equal(status, 0, stdout);
});
