// The grid of things that ordinary code does in a handler, and how each attempt must end.
import { exec, execSync, fork, spawn, type ChildProcess } from 'node:child_process';
import { EventEmitter, once } from 'node:events';
import { createReadStream } from 'node:fs';
import { join } from 'node:path';
import { exit } from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Worker as Thread } from 'node:worker_threads';
import { shared, type Context } from 'dtask';
import { THROWABLES } from './throwables.js';

export interface Case {
  /** Code that keeps running appends to `file`. */
  run(file: string, context: Context): unknown;
  /** The task's error. Without one, the task must return true. */
  error?: RegExp;
  /** Whether the task has a short timeout. */
  timesOut?: boolean;
  /** Whether the test cancels the task once `file` exists. */
  isCancelled?: boolean;
  /** Whether `file` must still grow after the task has ended. */
  keepsWriting?: boolean;
}

/** A shell command that appends to a file while its folder exists, for up to 90 s. */
export const writer = (file: string) => `for i in $(seq 900); do echo . >> ${file} || exit; sleep 0.1; done`;
const jsWriter = (file: string) => `setInterval(() => require('fs').appendFileSync('${file}', '.'), 50)`;
const thread = (code: string) => new Thread(code, { eval: true });
const never = () => new Promise(() => {});
const explode = (value: unknown = new Error('exploded')): never => {
  throw value;
};

async function endsBy(child: ChildProcess, signal: NodeJS.Signals): Promise<boolean> {
  child.kill(signal);
  return (await once(child, 'exit'))[1] === signal;
}

/** A case that starts something, and returns without ending it when the task is cancelled. */
function abandons(start: Case['run'], keepsWriting = false): Case {
  const run: Case['run'] = async (file, context) => {
    const aborted = once(context.signal, 'abort');
    await Promise.all([start(file, context), aborted]);
  };
  return { run, error: /cancelled/, isCancelled: true, keepsWriting };
}

/** Runs functions outside of any attempt, as the callbacks of a pooled connection do. */
const outside: (() => void)[] = [];
setInterval(() => outside.shift()?.(), 20).unref();

export const CASES: Record<string, Case> = {
  'process.exit': { run: () => process.exit(0), error: /called process\.exit\(0\)/ },
  'an imported exit': { run: () => exit(4), error: /called process\.exit\(4\)/ },
  'process.exit in a try block': {
    run: () =>
      sleep(1)
        .then(() => process.exit(3))
        .catch(() => true),
    error: /called process\.exit\(3\)/,
  },
  'process.exit in a timer': {
    run: () => new Promise(() => setTimeout(() => process.exit(), 1)),
    error: /called process\.exit\(\)/,
  },
  'process.exit after the end': { run: () => Boolean(setTimeout(() => process.exit(1), 50)) },

  'an exception in a timer': { run: () => new Promise(() => setTimeout(explode, 1)), error: /exploded/ },
  'an exception in an abort listener': {
    run: (_, { signal }) =>
      new Promise((resolve) => signal.addEventListener('abort', () => explode(resolve(true)))),
    error: /timed out/,
    timesOut: true,
  },
  'an error event without a listener': {
    run: () => new Promise(() => setImmediate(() => new EventEmitter().emit('error', new Error('emitted')))),
    error: /uncaught exception: emitted/,
  },
  'a stream of a missing file': {
    run: (file) => new Promise((resolve) => createReadStream(file).on('end', () => resolve(true))),
    error: /ENOENT/,
  },
  'a promise that never settles': { run: never, error: /timed out/, timesOut: true },

  'a leaked timer that prints and throws': {
    run: () => Boolean(setTimeout(() => explode(console.log('leaked')), 50)),
  },
  'a leaked promise that logs and rejects': {
    run: (_, { log, save }) => Boolean(sleep(50).then(() => explode([log('leaked'), save('leaked')]))),
  },
  'a leaked subprocess that prints': {
    run: (file) => Boolean(exec(`echo leaked; ${writer(file)}`).stdout?.on('data', console.log)),
    keepsWriting: true,
  },

  'closing stdout': { run: () => Boolean(process.stdout.end()) },

  'SIGTERM to a subprocess': { run: () => endsBy(spawn('sleep', ['60']), 'SIGTERM') },
  'SIGINT to a fork': { run: () => endsBy(fork(join(import.meta.dirname, 'unruly.js')), 'SIGINT') },
  "SIGKILL to a subprocess's group": {
    async run() {
      const child = spawn('sleep', ['60'], { detached: true });
      process.kill(-child.pid!, 'SIGKILL');
      return (await once(child, 'exit'))[1] === 'SIGKILL';
    },
  },
  'a missing program': {
    run: () => new Promise((resolve) => spawn('./missing').on('exit', resolve)),
    error: /ENOENT/,
  },
  'a failing execSync': { run: () => execSync('exit 3'), error: /Command failed/ },
  'a subprocess that is awaited without the signal': {
    run: (file) => promisify(exec)(writer(file)),
    error: /timed out/,
    timesOut: true,
  },
  'an abandoned subprocess': abandons((file) =>
    spawn('/bin/sh', ['-c', writer(file)], { env: { PATH: '/bin' } }),
  ),
  'an abandoned orphan': abandons((file) => exec(`(${writer(file)}) &`)),
  'an abandoned subprocess that ignores SIGTERM': abandons((file) => exec(`trap '' TERM; ${writer(file)}`)),
  'a pipeline whose shell is killed by the signal': abandons((file, { signal }) =>
    promisify(exec)(`(${writer(file)}) | cat`, { signal }),
  ),
  'a daemon': abandons((file) => spawn('sh', ['-c', writer(file)], { detached: true }), true),
  'a shared subprocess': abandons((file) => shared(() => exec(writer(file))), true),
  'a subprocess that gets its input from other code': abandons((file) => {
    const child = exec(`read job; ${writer(file)}`);
    outside.push(() => child.stdin?.write('job\n'));
  }),

  'process.exit in a thread': { run: async () => (await once(thread('process.exit(3)'), 'exit'))[0] === 3 },
  'an exception in a thread': {
    run: () => new Promise((resolve) => thread('throw new Error("in a thread")').on('exit', resolve)),
    error: /uncaught exception: in a thread/,
  },
  'an abandoned thread': abandons((file) => thread(jsWriter(file))),
  "a pool's thread": abandons((file) => thread(jsWriter(file)).unref(), true),
};

for (const [name, [make, error]] of Object.entries(THROWABLES)) {
  const raise = () => {
    throw make();
  };
  CASES[`throwing ${name}`] = { run: raise, error };
  CASES[`throwing ${name} in a timer`] = { run: () => (setTimeout(raise, 1), sleep(50)), error: /uncaught/ };
  // Node.js itself throws when it examines this reason, and then drops other unhandled rejections.
  if (name === 'a revoked proxy') continue;
  CASES[`an unhandled rejection with ${name}`] = {
    run: () => void Promise.reject(make()),
    error: /unhandled|uncaught/,
  };
}
