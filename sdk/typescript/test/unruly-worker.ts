// A worker for the cases of `unruly.ts`, and for handlers that block its event loop or wait for subtasks.
import { execSync, spawn } from 'node:child_process';
import { pbkdf2Sync } from 'node:crypto';
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker, task } from 'dtask';
import { CASES, writer } from './unruly.js';

const BLOCKS: Record<string, () => unknown> = {
  execSync: () => execSync('sleep 60'),
  'Atomics.wait': () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0),
  'a busy loop': () => {
    for (;;);
  },
  'a regular expression': () => /(a+)+b/.test('a'.repeat(60)),
  'native code': () => pbkdf2Sync('', '', 2 ** 31 - 1, 64, 'sha512'),
};

type Input = { name: string; file: string };
const unruly = task('unruly', ({ name, file }: Input, context) => CASES[name]!.run(file, context));
const block = task('block', ({ name, file }: Input) => {
  // Neither subprocess can be found by what identifies the other: its parent or its environment.
  execSync(`(${writer(file)}) > /dev/null &`, { stdio: 'ignore' });
  spawn('/usr/bin/env', ['-i', '/bin/sh', '-c', writer(file)]);
  BLOCKS[name]!();
});
const bystander = task('bystander', async (file: string, { log }) => {
  log('started');
  while (!existsSync(file)) await sleep(20);
  return process.pid;
});
const child = task('child', () => 'done');
const parent = task('parent', async (_: void, { signal }) => (await child.submit()).result({ signal }));

if (process.argv[2] === 'exit-on-rejection') process.on('unhandledRejection', () => process.exit(9));
await new Worker({ tasks: [unruly, block, bystander, child, parent] }).run();
