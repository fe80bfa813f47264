// The task types of the conformance suite.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { openSync, writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Again, Fail, Retry, Worker, task } from 'dtask';
import { flow } from './conformance-flow.js';
import { THROWABLES } from './throwables.js';

interface Life {
  file: string;
  seconds: number;
}

const echo = task('echo', (value: unknown) => value);
const atMostOnce = task('once', (value: unknown) => value, { delivery: 'at_most_once' });
const fail = task('fail', ({ error }: { error: string }) => {
  throw new Error(error);
});
const failForGood = task('fail_for_good', ({ error }: { error: string }) => {
  throw new Fail(error);
});
const print = task('print', async ({ lines, seconds }: { lines: string[]; seconds: number }, context) => {
  for (const line of lines) context.log(line);
  await sleep(1_000 * seconds);
  return null;
});
const given = task('given', (_: null, { step, saved, upstreams }) => {
  const statuses = Object.entries(upstreams).map(([name, { status }]) => [name, status]);
  return { step, saved, upstreams: Object.fromEntries(statuses) };
});
type Tale = { progress: number; note: string; saves: unknown[]; seconds: number; again_ms: number };
const tell = task('tell', async (tale: Tale, { progress, save, signal }) => {
  progress(tale.progress, tale.note);
  for (const value of tale.saves) {
    save(value);
    await sleep(1_000 * tale.seconds, undefined, { signal });
  }
  throw new Again(tale.again_ms);
});
type Advance = {
  steps: { progress: number; note: string; data: unknown }[];
  seconds: number;
  wait: number;
  fail: boolean;
};
const advance = task('advance', async (plan: Advance, { progress, signal }) => {
  for (const step of plan.steps) {
    progress(step.progress, step.note, step.data ?? undefined);
    await sleep(1_000 * plan.seconds, undefined, { signal });
  }
  await sleep(1_000 * plan.wait, undefined, { signal });
  if (plan.fail) throw new Error('asked to fail');
  return null;
});
const retry = task('retry', ({ delay_ms }: { delay_ms: number }) => {
  throw new Retry(delay_ms);
});
const sleeps = task('sleep', async (life: Life, { signal }) => {
  const write = trace(life);
  for (const end = Date.now() + 1_000 * life.seconds; Date.now() < end;) {
    write('.');
    await sleep(50, undefined, { signal }).catch((error) => {
      write('c');
      throw error;
    });
  }
  return 'slept';
});
const stubborn = task('stubborn', async (life: Life) => {
  const write = trace(life);
  for (const end = Date.now() + 1_000 * life.seconds; Date.now() < end; await sleep(50)) write('.');
  return 'slept';
});
const block = task('block', (life: Life) => {
  const write = trace(life);
  const never = new Int32Array(new SharedArrayBuffer(4));
  for (const end = Date.now() + 1_000 * life.seconds; Date.now() < end; Atomics.wait(never, 0, 0, 50))
    write('.');
  return 'slept';
});
const hang = task('hang', async (life: Life) => {
  trace(life)('.');
  await sleep(1_000 * life.seconds);
});
const zone = task('zone', (_: null, { timezone }) => timezone);
const moved = task('moved', (_: null, { movedFrom }) => (movedFrom ? movedFrom.getTime() / 1_000 : null));
const throws = task('throw', ({ index }: { index: number }) => {
  const all = Object.values(THROWABLES);
  throw all[index % all.length]![0]();
});
const spawns = task('spawn', async () => {
  const child = spawn('sleep', ['60']);
  child.kill('SIGTERM');
  return (await once(child, 'exit'))[1] === 'SIGTERM';
});

function trace({ file }: Life): (sign: string) => void {
  const descriptor = openSync(file, 'a');
  writeSync(descriptor, 's');
  return (sign) => void writeSync(descriptor, sign);
}

const tasks = [
  echo,
  atMostOnce,
  fail,
  failForGood,
  print,
  given,
  tell,
  advance,
  retry,
  sleeps,
  stubborn,
  block,
  hang,
  zone,
  moved,
  throws,
  spawns,
  flow,
];
await new Worker({ tasks }).run();
