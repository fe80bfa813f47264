// Every example of the README and of docs/typescript: it compiles, runs, and prints what it says.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { startScheduler } from 'dtask/testing';

const folder = join(import.meta.dirname, '..', `readme-${process.version}`);
const docs = join(process.env['DTASK_PROTO']!, '../docs/typescript');
const topics = readdirSync(docs).map((name) => join(docs, name));
const pages = [join(import.meta.dirname, '../../build/README.md'), ...topics.sort()];
const readme = pages.map((page) => readFileSync(page, 'utf8')).join('');
const examples = [...readme.matchAll(/```ts\n\/\/ (\w+\.ts)\n([^]*?)```/g)].map(([, name, code]) => ({
  name: name!,
  code: code!,
}));

test('the examples of the README do what they say', { timeout: 90_000 }, async () => {
  assert.equal(examples.length, readme.match(/```ts/g)?.length, 'each example names its file');
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder);
  for (const { name, code } of examples) writeFileSync(join(folder, name), code);
  writeFileSync(
    join(folder, 'tsconfig.json'),
    '{ "extends": "../tsconfig.json", "compilerOptions": { "rootDir": ".", "outDir": "dist" }, "include": ["*.ts"] }',
  );
  execFileSync('tsc', ['-p', folder], { stdio: 'inherit' });

  const scheduler = await startScheduler();
  const env = { ...process.env, DTASK_SERVER: scheduler.servers.join() };
  const worker = spawn('node', [join(folder, 'dist/worker.js')], { env, stdio: 'inherit' });
  try {
    for (const { name, code } of examples) {
      if (name === 'worker.ts') continue;
      const printed = execFileSync('node', [join(folder, 'dist', name.replace('.ts', '.js'))], {
        env,
        encoding: 'utf8',
      });
      const promised = [...code.matchAll(/console\.log\(.*\); \/\/ (.*)/g)].map(([, text]) => text);
      assert.deepEqual(printed.split('\n').filter(Boolean), promised, name);
    }
  } finally {
    worker.kill();
    await scheduler.stop();
  }
});
