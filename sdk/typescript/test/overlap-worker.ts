// A worker whose handlers leave work running. The work appends `start` to a file, and `end` once it is done.
import { exec } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, existsSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Worker as Thread } from 'node:worker_threads';
import { Again, Fail, Worker, durable, step, task, type DurableFlow, type Middleware } from 'dtask';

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
async function failBesideSubprocess({ file, duration }: Plan, error = new Error('failed')): Promise<unknown> {
  if (existsSync(file)) return sleep(duration + 500).then(() => work({ file, duration }));
  const failure = async () => {
    while (!existsSync(file) || !readFileSync(file, 'utf8')) await sleep(10);
    throw error;
  };
  const command = `echo start >> ${file}; sleep ${duration / 1_000}; echo end >> ${file}`;
  return Promise.all([promisify(exec)(command), failure()]);
}

/** The same with a timer that has got the signal. */
async function failBesideTimer(
  { file, duration }: Plan,
  { signal }: { signal: AbortSignal },
): Promise<unknown> {
  if (existsSync(file)) return sleep(duration + 500).then(() => work({ file, duration }));
  note(file, 'start');
  return Promise.all([
    sleep(duration, 0, { signal }).then(() => note(file, 'end')),
    Promise.reject(new Error()),
  ]);
}

const flowing = (type: string, run: (plan: Plan, flow: DurableFlow) => Promise<unknown>) =>
  durable(type, run);
const pay = step(work);
const ANY = { anyInput: true } as const;
const TIMEOUT = { timeout: 200, retryDelay: 0 };
const refund = task('refund', (file: string) => note(file, 'refund'));

const tasks = [
  flowing('step-retry', (plan, flow) => flow.step('pay', pay, plan, { ...TIMEOUT, retries: 1 })),
  flowing('step-delay', (plan, flow) => flow.step('pay', pay, plan, { timeout: 200, retries: 1 })),
  flowing('task-retry', (plan, flow) => flow.step('pay', pay, plan, { timeout: 200 })),
  flowing('caught', (plan, flow) =>
    flow
      .step('pay', pay, plan, { ...TIMEOUT, retries: 0 })
      .catch((error: Error) => flow.step('refund', () => (note(plan.file, 'refund'), error.name), ANY)),
  ),
  flowing('raced', async (plan, flow) => {
    await flow.undo('refund', refund, plan.file, { queue: flow.context.queue });
    await Promise.race([flow.step('pay', pay, plan), sleep(500).then(() => Promise.reject(new Fail()))]);
  }),
  flowing('stranded', (_, flow) =>
    flow
      .step('pay', () => new Promise(() => {}), { ...ANY, ...TIMEOUT, retries: 0 })
      .catch((it: Error) => it.name),
  ),
  flowing('nested', (_, flow) => flow.step('pay', async () => void (await flow.sleep('inner', '1s')), ANY)),
  flowing('step-subprocess', (plan, flow) =>
    flow.step('pay', () => failBesideSubprocess(plan), { ...ANY, retries: 1, retryDelay: 0 }),
  ),
  flowing('step-timer', (plan, flow) =>
    flow.step('pay', (context) => failBesideTimer(plan, context), { ...ANY, retries: 1, retryDelay: 0 }),
  ),
  flowing('earlier-step', async ({ file }, flow) => {
    let exited: Promise<unknown> | undefined;
    await flow.step('tunnel', () => void (exited = once(exec(`sleep 2; echo end >> ${file}`), 'exit')), ANY);
    await flow.step('ping', () => Promise.reject(new Fail()), ANY).catch(() => {});
    return flow.step('use', async () => (await exited, 'done'), ANY);
  }),
  refund,
  task('subprocess', (plan: Plan) => failBesideSubprocess(plan)),
  task('again', (plan: Plan) => failBesideSubprocess(plan, new Again(1))),
  task('timer', failBesideTimer),
  task('insistent', (plan: Plan, { attempt }) =>
    attempt === 1 && existsSync(plan.file) ? Promise.reject(new Error()) : work(plan),
  ),
  task('branch', async (plan: Plan, { attempt }) =>
    attempt > 1 ? work(plan) : Promise.all([work(plan), Promise.reject(new Error())]),
  ),
  task('impatient', work),
  task('deaf', work),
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

const insistent: Middleware = {
  execute: ({ type, attempt }, next) =>
    type === 'insistent' && attempt === 1 ? Promise.race([next(), sleep(200).then(next)]) : next(),
};

// JavaScript can use the spelling of the command line.
const payment = task('once', work, { delivery: 'at-most-once' as never });
await Promise.all([
  new Worker({ tasks, middleware: [impatient, insistent] }).run(),
  new Worker({ tasks: [payment], name: `${process.env['DTASK_NAME']}-payments` }).run(),
]);
