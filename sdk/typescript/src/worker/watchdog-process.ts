// The watchdog process. The worker sends messages on file descriptor 3, which closes when the worker dies.
import { Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { tryTo } from '../try-to.js';
import { now } from './clock.js';
import type { Heir } from './heir.js';
import { findProcesses, killProcesses, sessionOf, signal } from './process-table.js';
import type { Word } from './watchdog.js';

/** Timers stand still while the machine sleeps, the clock that leases are measured by does not. */
const LOOK_EVERY = 250;
/** How long the dead may take to be gone: one that waits for a disk dies when that answers. */
const DEATH_MAX = 10_000;

const worker = process.ppid;
const session = sessionOf(worker);
/** The environment variable that marks the worker's subprocesses. */
const markers = [`${process.argv[2]}=`];
let until = Infinity;
let timer: NodeJS.Timeout | undefined;
let heir: Heir | undefined;
const reports: string[] = [];
let isSettled = false;

process.title = 'dtask-watchdog';
// Whoever stops a service signals all of its processes, and the worker then needs time to drain.
for (const name of ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGQUIT', 'SIGUSR2']) process.on(name, () => {});

// A reset is followed by `close`.
const pipe = new Socket({ fd: 3 }).on('close', () => void bury());
createInterface({ input: pipe })
  .on('error', () => {})
  .on('line', (line) => {
    // The last line is incomplete if the worker exited while writing it.
    const word: Word = tryTo(() => JSON.parse(line)) ?? {};
    if (word.until !== undefined) watch(word.until ?? Infinity);
    heir = word.heir ?? heir;
    if (word.report) reports.push(word.report);
    isSettled ||= word.isSettled === true;
  });
pipe.write('!');

function watch(moment: number): void {
  until = moment;
  clearInterval(timer);
  if (until < Infinity) timer = setInterval(look, LOOK_EVERY);
}

function look(): void {
  if (now() < until) return;
  // What was said comes before the deadline: this process may have been the one that stood still.
  setImmediate(() => {
    if (now() < until || process.ppid !== worker) return;
    // PID 1 ignores SIGKILL. Its watchdog thread ends it, but cannot run while the process is suspended.
    if (worker === 1) return void signal(worker, 'SIGCONT');
    // Subprocesses with an environment of their own can be found only while the worker is their ancestor.
    const family = findProcesses({ session, markers, roots: [worker] });
    signal(worker, 'SIGKILL');
    killProcesses({ session, markers, roots: family });
  });
}

/** Once the worker is dead beyond doubt, and every function with it, a leader is told. */
async function bury(): Promise<void> {
  clearInterval(timer);
  const patience = now() + DEATH_MAX;
  // A child whose parent has died has another one.
  while (process.ppid === worker && !isSettled && now() < patience) await sleep(5);
  if (process.ppid !== worker && !isSettled && heir) {
    if (until < Infinity) killProcesses({ session, markers, roots: [] });
    const { speak } = await import('./heir.js');
    await speak(heir, reports);
  }
  process.exit();
}
