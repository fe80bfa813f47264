// A worker whose handlers leave work running. The work appends `start` to a file, and `end` once it is done.
import { exec } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, existsSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Worker as Thread } from 'node:worker_threads';
import { Fail, Worker, durable, task, type DurableFlow, type Middleware } from 'dtask';

/** Only the first try takes `duration` milliseconds. */
export interface Plan {
  file: string;
  duration: number;
}

const note = (file: string, word: string) => appendFileSync(file, `${word}\n`);

/** Ignores every signal. */
async function work({ file, duration }: Plan): Promise<string> {
  const isFirst = !existsSync(file);
  note(file, 'start');
  if (isFirst) await sleep(duration);
  note(file, 'end');
  return 'done';
}

/** Fails in the first try, while a subprocess is working. The second try outlasts that work. */
async function failBesideSubprocess({ file, duration }: Plan): Promise<unknown> {
  if (existsSync(file)) return sleep(duration + 500).then(() => work({ file, duration }));
  const failure = async () => {
    while (!existsSync(file) || !readFileSync(file, 'utf8')) await sleep(10);
    throw new Error('the other half failed');
  };
  const command = `echo start >> ${file}; sleep ${duration / 1_000}; echo end >> ${file}`;
  return Promise.all([promisify(exec)(command), failure()]);
}

const step = (type: string, run: (plan: Plan, flow: DurableFlow) => Promise<unknown>) => durable(type, run);
const TIMEOUT = { timeout: 200, retryDelay: 0 };
const refund = task('refund', (file: string) => note(file, 'refund'));

const tasks = [
  step('step-retry', (plan, flow) => flow.step('pay', () => work(plan), { ...TIMEOUT, retries: 1 })),
  step('step-delay', (plan, flow) => flow.step('pay', () => work(plan), { timeout: 200, retries: 1 })),
  step('task-retry', (plan, flow) => flow.step('pay', () => work(plan), TIMEOUT)),
  step('caught', (plan, flow) =>
    flow
      .step('pay', () => work(plan), { ...TIMEOUT, retries: 0 })
      .catch((error: Error) => flow.step('refund', () => (note(plan.file, 'refund'), error.name))),
  ),
  step('raced', async (plan, flow) => {
    await flow.undo('refund', refund, plan.file, { queue: flow.context.queue });
    await Promise.race([
      flow.step('pay', () => work(plan)),
      sleep(500).then(() => Promise.reject(new Fail())),
    ]);
  }),
  step('stranded', (_, flow) =>
    flow.step('pay', () => new Promise(() => {}), { ...TIMEOUT, retries: 0 }).catch((it: Error) => it.name),
  ),
  step('nested', (_, flow) => flow.step('pay', async () => void (await flow.sleep('inner', '1s')))),
  step('step-subprocess', (plan, flow) =>
    flow.step('pay', () => failBesideSubprocess(plan), { retries: 1, retryDelay: 0 }),
  ),
  refund,
  task('subprocess', failBesideSubprocess),
  task('impatient', work),
  task('deaf', work),
  task('once', work, { delivery: 'at_most_once' }),
  task('bystander', async ({ file, duration }: Plan, { attempt, signal }) => {
    note(file, 'start');
    if (attempt === 1) await sleep(duration, undefined, { signal }).finally(() => note(file, 'cleanup'));
    return 'done';
  }),
  task('blocked-thread', async (plan: Plan, { attempt }) => {
    if (attempt > 1) return work(plan);
    // The detached subprocess is not killed, so the thread stays blocked until that exits.
    const code = `require('worker_threads').parentPort.postMessage('');
      require('child_process').execSync('sleep ${plan.duration / 1_000}', { detached: true })`;
    const thread = new Thread(code, { eval: true }).on('exit', () => note(plan.file, 'end'));
    note(plan.file, 'start');
    await once(thread, 'message');
    await sleep(500);
    throw new Error('failed');
  }),
  task('crash', () => process.kill(process.pid, 'SIGKILL')),
];

/** A timeout of the application's own, which does not stop the handler. */
const impatient: Middleware = {
  execute: ({ type }, next) =>
    type === 'impatient'
      ? Promise.race([next(), sleep(200).then(() => Promise.reject(new Error('late')))])
      : next(),
};

await new Worker({ tasks, middleware: [impatient] }).run();
