// The clock that leases are measured by: it never jumps, and the worker and its watchdog read the same.
import { uptime } from 'node:os';
import { hrtime } from '../timers.js';

/** Reading the machine's uptime takes some microseconds, which is much for every frame. */
const REFRESH = 100;

let readAt = -Infinity;
let ahead = -Infinity;

/** Milliseconds since the machine's start. On Linux they count while it sleeps, as Node's own clock does not. */
export function now(): number {
  const [seconds, nanos] = hrtime();
  const awake = seconds * 1_000 + nanos / 1e6;
  if (process.platform !== 'linux') return awake;
  if (awake - readAt > REFRESH) {
    readAt = awake;
    // The uptime has steps of 10 ms: the largest difference is the truest.
    ahead = Math.max(ahead, uptime() * 1_000 - awake);
  }
  return awake + ahead;
}
