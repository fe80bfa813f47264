// The worker's measures of time, in milliseconds, and of size.

/** How long after the sending of the newest answered heartbeat handlers are stopped. */
export interface Fence {
  /** Asked to end. */
  ask: number;
  /** Dead: the process ends itself if there is no other way. */
  kill: number;
  /** Killed by the watchdog, when the process does not move. */
  guard: number;
}

/** As late as a lease of this length allows: 9, 12 and 13 s of 15, 72, 77 and 78 s of 90. */
export function fenceOf(lease: number): Fence {
  const guard = (lease * 13) / 15;
  const kill = Math.max(guard - 1_000, (lease * 4) / 5);
  return { ask: Math.max(kill - STOP_GRACE, (lease * 3) / 5), kill, guard };
}

/** A handler that is asked to end has this long. */
export const STOP_GRACE = 5_000;
/** The same for a branch of a promise combinator, or an HTTP request, that outlasts a failed handler or step. */
export const LEFTOVER_GRACE = 60_000;
/** One that is to be killed at once: as long as its promise may need to settle. */
export const KILL_GRACE = 500;

/** How long a connection may take to stand, and a Hello to be answered. */
export const CONNECT_WAIT = 1_000;
export const WELCOME_WAIT = 3_000;
/** On a slow link, the connect timeout grows up to this. */
export const CONNECT_WAIT_MAX = 8_000;
/** The session is given up when the connection delivers no byte for this long, as in `dtask work`. */
export const CONNECTION_SILENCE_MAX = 2_000;
/** A proxy answers pings itself, so a heartbeat has this limit too, plus the time for the data before it. */
export const SILENCE_MAX = 4_000;
/** The first wait between two tries, the longest of the first 25, and the longest of all. */
export const PAUSE_MIN = 50;
export const PAUSE_QUICK_MAX = 150;
export const QUICK_TRIES = 25;
export const PAUSE_MAX = 500;

/** How long a drained worker waits for its last results to be acknowledged. */
export const FAREWELL_WAIT = 10_000;
/** Deadlines are looked at so often, since timers stand still while the machine sleeps. */
export const LOOK_EVERY = 500;
/** Live output leaves so often. */
export const OUTPUT_PERIOD = 20;
/** The least time between two messages with progress. */
export const PROGRESS_PERIOD = 250;

/** A result may have so many bytes, the kept log of an attempt so many, its error so many characters. */
export const RESULT_MAX = 1 << 20;
export const TAIL_MAX = 64 << 10;
export const ERROR_MAX = 4_000;
/** The log that is kept for somebody who reads along. */
export const LIVE_MAX = 1 << 20;
/** Reports of one frame, and the bytes at which it is cut, so that heartbeats fit in between. */
export const REPORTS_MAX = 1_000;
export const REPORT_BYTES_MAX = 256 << 10;
