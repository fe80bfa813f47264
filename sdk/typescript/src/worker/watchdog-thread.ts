// The thread that ends a worker at its lease deadline if the worker is PID 1, as in most containers.
//
// The kernel discards a SIGKILL that is sent to PID 1 from inside its namespace, so the watchdog process
// cannot do this. In a thread, `process.exit` ends only the thread and `process.abort` is unavailable. The
// kernel does end PID 1 for a CPU trap, and with it every other process of the namespace.
import { write } from 'node:fs';
import { setFlagsFromString } from 'node:v8';
import { Script } from 'node:vm';
import { parentPort, workerData } from 'node:worker_threads';
import { now } from './clock.js';

/** In milliseconds. A single long wait would not count the time during which the machine is suspended. */
const CHECK_INTERVAL = 250;
/** How long the message may take, in milliseconds. A full stderr pipe must not keep the process alive. */
const MESSAGE_WAIT = 50;
const MESSAGE = 'dtask: the event loop is blocked and the lease is about to expire; ending the process\n';

/** The deadline by `now()`, or 0 while no attempt runs. */
const deadline = workerData as BigInt64Array;
const neverNotified = new Int32Array(new SharedArrayBuffer(4));

/** Calls `use` with a script that executes a breakpoint instruction, which raises SIGTRAP. */
function withTrap(use: (trap: Script) => void): void {
  setFlagsFromString('--allow-natives-syntax');
  try {
    use(new Script('%SystemBreak()'));
  } finally {
    setFlagsFromString('--no-allow-natives-syntax');
  }
}

function isOverdue(): boolean {
  const until = Number(Atomics.load(deadline, 0));
  return until > 0 && now() >= until;
}

// A runtime that cannot compile the trap fails here, so that the worker refuses to start.
withTrap(() => {});
parentPort?.postMessage('ready');
while (!isOverdue()) Atomics.wait(neverNotified, 0, 0, CHECK_INTERVAL);
write(2, MESSAGE, () => {});
Atomics.wait(neverNotified, 0, 0, MESSAGE_WAIT);
withTrap((trap) => trap.runInThisContext());
