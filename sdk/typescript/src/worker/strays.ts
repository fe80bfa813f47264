// Warns about subprocesses that outlast a stopped attempt and belong to no attempt.
//
// They are not killed. A process that `execSync` left behind has no handle, so nothing shows whether it is
// one attempt's work or a server that later tasks use.
import type { ChildProcess } from 'node:child_process';
import { setTimeout } from '../timers.js';
import { MARKER } from './children.js';
import { findProcesses, sessionOf } from './process-table.js';

/** Reading /proc blocks the event loop, so attempts that stop within this many milliseconds share a search. */
const SEARCH_DELAY = 1_000;

/** The subprocesses that the application has started outside attempts. */
const known = new Set<number>();

export function noteOwnProcess(child: ChildProcess): void {
  const { pid } = child;
  if (pid === undefined) return;
  known.add(pid);
  child.once('exit', () => known.delete(pid));
}

/** Returns the function to call after an attempt was stopped. It logs each process once. */
export function strayReporter(notify: (line: string) => void): () => void {
  let maySearch = true;
  let logged: number[] = [];
  const search = () => {
    maySearch = true;
    logged = logged.filter((pid) => sessionOf(pid) !== undefined);
    const spared = [...known, ...logged];
    const pids = findProcesses({
      session: sessionOf(process.pid),
      marker: `${MARKER}=0\0`,
      roots: [],
      spared,
    });
    if (pids.length === 0) return;
    logged.push(...pids);
    notify(
      `an attempt was stopped, but subprocesses of unknown origin keep running (${pids.join(', ')}); if a handler ` +
        'left them behind with execSync, spawnSync or a thread, use exec or spawn in the handler to have them killed',
    );
  };
  return () => {
    if (maySearch) setTimeout(search, SEARCH_DELAY).unref();
    maySearch = false;
  };
}
