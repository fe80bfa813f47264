// A worker whose handlers keep state between attempts, start helpers and clean up.
import { AsyncLocalStorage } from 'node:async_hooks';
import { exec, execSync, spawn, spawnSync, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { SHARE_ENV, Worker as Thread } from 'node:worker_threads';
import { Again, Worker, shared, task, type Context } from 'dtask';

/** Appends to a file until its folder is removed. */
const loop = (file: string) => `while echo . >> ${file}; do sleep 0.1; done`;
const start = (file: string) => spawn('sh', ['-c', loop(file)]);
const thread = (code: string) => new Thread(code, { eval: true }).on('error', () => {});
const startThread = (file: string) =>
  thread(`setInterval(() => require('fs').appendFileSync('${file}', '.'), 100)`);
const cleanUp = (file: string) => once(exec(`sleep 1.5 && touch ${file}.clean`), 'exit');
const stopped = ({ signal }: Context) => sleep(120_000, undefined, { signal });

const background = (file: string) => `(${loop(file)}) > /dev/null 2>&1 &`;
/** Starts a thread that leaves a process behind. */
const leaveBehind = (file: string) =>
  once(thread(`require('child_process').execSync('${background(file)}')`), 'exit');
let helper: ChildProcess | undefined;
let latest: ChildProcess | undefined;
let stuck: ChildProcess | undefined;
let pooled: Thread | undefined;
const tenant = new AsyncLocalStorage<string>();

const handlers: Record<string, (file: string, context: Context) => unknown> = {
  shared: (file, context) => (shared(() => start(file)), stopped(context)),
  'shared-after-await': (file, context) =>
    shared(() => sleep(1).then(() => start(file))).then(() => stopped(context)),
  'shared-thread': (file, context) => (shared(() => startThread(file)), stopped(context)),
  // The attempt's own thread must not be taken for the parent of these.
  'shared-execSync': (file, context) => (
    shared(() => execSync(background(file))),
    thread(''),
    stopped(context)
  ),
  'shared-before-thread': (file, context) => (shared(() => start(file)), thread(''), stopped(context)),
  'shared-thread-orphan': (file, context) =>
    shared(() => leaveBehind(file)).then(() => (thread(''), stopped(context))),
  async 'shared-thread-SHARE_ENV'(file, context) {
    const code = `require('child_process').exec('sleep 1; ${loop(file)}');
      require('worker_threads').parentPort.postMessage('')`;
    const started = shared(() => new Thread(code, { eval: true, env: SHARE_ENV }));
    await once(started, 'message');
    thread('');
    await stopped(context);
  },
  unref: (file, context) => (start(file).unref(), stopped(context)),
  'unref-thread-subprocess': (file, context) => (
    thread(`require('child_process').exec('${loop(file)}')`).unref(),
    stopped(context)
  ),

  variable: (file, context) => ((helper ??= start(file)).stdin!.write('x'), stopped(context)),
  'thread-variable': (file, context) => ((pooled ??= startThread(file)).postMessage('x'), stopped(context)),
  'after-shared': (file, context) => shared(() => sleep(1)).then(() => (start(file), stopped(context))),
  async local(file, context) {
    const child = start(file);
    child.on('exit', () => console.log(child.pid, Boolean(worker))).stdin.write('x');
    setTimeout(() => child.kill(), 120_000);
    await stopped(context);
  },
  'local-thread': (file, context) => (startThread(file).postMessage('x'), stopped(context)),
  awaited: (file, { signal }) => ((latest = start(file)), once(latest, 'exit', { signal })),
  'awaited-without-signal': (file) => once((stuck ??= start(file)), 'exit'),
  'unmarked-grandchild': (file, context) => (
    exec(`env -i sh -c "trap '' TERM; ${loop(file)}"; true`),
    stopped(context)
  ),
  'thread-subprocess': (file, context) => (
    thread(`require('child_process').exec('${loop(file)}')`),
    stopped(context)
  ),
  'thread-execSync': (file, context) => (
    thread(`require('child_process').execSync('${loop(file)}')`),
    stopped(context)
  ),
  'thread-server': (file, context) => (
    thread(
      `require('child_process').spawn('${loop(file)}', { shell: true, stdio: 'ignore', env: {} }); setInterval(() => {}, 1e3)`,
    ),
    stopped(context)
  ),
  'thread-orphan': (file, context) => leaveBehind(file).then(() => stopped(context)),
  'execSync-orphan': (file, context) => (execSync(background(file)), stopped(context)),
  'spawnSync-orphan': (file, context) => (
    spawnSync('/bin/sh', ['-c', background(file)], { env: { PATH: '/bin' } }),
    stopped(context)
  ),
  'endless-cleanup': (file, context) => (start(file), stopped(context).finally(() => start(file))),

  cleanup: (file, context) => (
    start(file),
    stopped(context).finally(() => exec(`sleep 0.5 && touch ${file}.clean`))
  ),
  'cleanup-thread': (file, context) => (
    start(file),
    stopped(context).finally(() => thread(`require('fs').writeFileSync('${file}.clean', '')`))
  ),
  'cleanup-after-kill': (file) => once(start(file), 'exit').finally(() => cleanUp(file)),
  'cleanup-after-thread-kill': (file) => once(startThread(file), 'exit').finally(() => void cleanUp(file)),
  async 'save-after-kill'(ending, context) {
    if (context.attempt > 1) return context.saved;
    context.save('before');
    await once(spawn('sleep', ['60']), 'exit');
    context.save('after');
    if (ending === 'fails') throw new Error('the subprocess failed');
    if (ending === 'repeats') throw new Again(1);
    if (ending === 'sleeps') await sleep(60_000, undefined, { signal: context.signal });
    return ending === 'aborts' && context.signal.throwIfAborted();
  },
  async respawns(file) {
    for (;;) await once(start(file), 'exit');
  },

  async tenant(name) {
    const before = tenant.getStore() ?? 'none';
    tenant.enterWith(name);
    await sleep(1);
    tenant.enterWith(name);
    return before;
  },
  recycle: () => void setTimeout(() => process.exit(0), 1_000),
  'late-error': () => void setTimeout(() => process.exit(1), 1),
  async bystander(file) {
    while (!existsSync(file)) await sleep(20);
    return 'finished';
  },
};

const worker: Worker = new Worker({
  tasks: Object.entries(handlers).map(([type, run]) => task(type, run)),
  slots: 50,
  ...(process.argv[2] === 'bare' && { captureConsole: false, catchUnhandled: false }),
});
await worker.run();
