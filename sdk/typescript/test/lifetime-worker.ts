// A worker whose handlers keep state between attempts, start helpers and clean up.
import { AsyncLocalStorage } from 'node:async_hooks';
import { exec, execSync, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import type { Writable } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';
import { Again, Client, Worker, task, type Context } from 'dtask';
import { z } from 'zod';

/** Appends to a file until its folder is removed. */
const loop = (file: string) => `while echo . >> ${file}; do sleep 0.1; done`;
const start = (file: string) => spawn('sh', ['-c', loop(file)]);
const thread = (code: string) => new Thread(code, { eval: true }).on('error', () => {});
const startThread = (file: string) =>
  thread(`setInterval(() => require('fs').appendFileSync('${file}', '.'), 100)`);
const cleanUp = (file: string) => once(exec(`sleep 1.5 && touch ${file}.clean`), 'exit');
const stopped = ({ signal }: Context) => sleep(120_000, undefined, { signal });

class Browser {
  readonly #process: ChildProcess;
  constructor(file: string) {
    this.#process = start(file).on('exit', () => console.log(this.#process.pid));
  }
}
class Service {
  helper: ChildProcess | undefined;
  run = (file: string, context: Context) => (
    (this.helper ??= start(file)).stdin!.write('x'),
    stopped(context)
  );
}
let helper: ChildProcess | undefined;
let latest: ChildProcess | undefined;
let stuck: ChildProcess | undefined;
let input: Writable | undefined;
let pooled: Thread | undefined;
let browser: Promise<Browser> | undefined;
const getBrowser = (file: string) => (browser ??= Promise.resolve(new Browser(file)));
const tunnels = new Map<string, ChildProcess>();
const globals = globalThis as { tunnel?: ChildProcess };
// A handler's libraries have far more objects than the worker can search for its helper.
const [schema, client] = [z.string(), new Client()];
const tenant = new AsyncLocalStorage<string>();

const handlers: Record<string, (file: string, context: Context) => unknown> = {
  variable: (file, context) => ((helper ??= start(file)).stdin!.write('x'), stopped(context)),
  stdin: (file, context) => ((input ??= start(file).stdin).write('x'), stopped(context)),
  'private-field': (file, context) =>
    getBrowser(schema.parse(z.string().parse(file))).then(() => client && stopped(context)),
  map: (file, context) => (tunnels.set(file, start(file)), stopped(context)),
  global: (file, context) => ((globals.tunnel ??= start(file)), stopped(context)),
  service: new Service().run,
  thread: (file, context) => ((pooled ??= startThread(file)).postMessage('x'), stopped(context)),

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
      `require('child_process').spawn('${loop(file)}', { shell: true, stdio: 'ignore' }).unref(); setInterval(() => {}, 1e3)`,
    ),
    stopped(context)
  ),
  stray: (file, context) => (execSync(`(${loop(file)}) &`, { stdio: 'ignore' }), stopped(context)),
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
  'cleanup-after-shared-kill': (file) => (
    tunnels.set(file, start(file)),
    once(tunnels.get(file)!, 'exit').finally(() => cleanUp(file))
  ),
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
  'blocked-thread': (file, context) => (
    thread(`require('child_process').execSync('${loop(file)}', { detached: true })`),
    stopped(context)
  ),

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
