// Finds and kills the subprocesses of a worker. It reads /proc, so it finds none on other systems than Linux.
//
// A subprocess is recognized by an environment variable that it inherits, because an orphan no longer has
// the worker as its ancestor. A process in another session, such as a daemon, is never selected.
import { opendirSync, readFileSync, readdirSync, readlinkSync } from 'node:fs';
import { tryTo } from '../try-to.js';

/** Selects processes together with their descendants. */
export interface Selection {
  /** The id of the worker's session. */
  session: number | undefined;
  /** Selects the processes whose environment contains one of these texts. Each entry there ends with a NUL. */
  markers: string[];
  /** A process that has one of these markers but is older than its `birthOf` value is spared. */
  births?: Map<string, number>;
  /** Also selects these processes. */
  roots: Iterable<number>;
  /** Leaves out these processes and their descendants. */
  spared?: Iterable<number>;
}

/** The id of a process's session, or `undefined` if /proc is missing or belongs to another PID namespace. */
export function sessionOf(pid: number): number | undefined {
  return tryTo(() => readlinkSync('/proc/self')) === String(process.pid) ? statusOf(pid)?.session : undefined;
}

/** The ids of the selected processes that are alive. */
export function findProcesses({ session, markers, births, roots, spared = [] }: Selection): number[] {
  if (session === undefined) return [];
  const parents = new Map<number, number>();
  for (const pid of readdirSync('/proc').map(Number).filter(Number.isInteger)) {
    const status = statusOf(pid);
    if (status?.session === session && status.state !== 'Z') parents.set(pid, status.parent);
  }
  const withDescendants = (pids: Iterable<number>) => {
    const all = new Set(pids);
    for (const pid of all) for (const [child, parent] of parents) if (parent === pid) all.add(child);
    return all;
  };
  const [marked, older]: [number[], number[]] = [[], []];
  for (const pid of parents.keys()) {
    const environment = read(pid, 'environ');
    const marker = markers.find((it) => environment.includes(it));
    if (marker) (birthOf(pid) < (births?.get(marker) ?? 0) ? older : marked).push(pid);
  }
  const excluded = withDescendants([...spared, ...older]);
  return [...withDescendants([...roots, ...marked])].filter((pid) => parents.has(pid) && !excluded.has(pid));
}

/** Sends SIGKILL to the selected processes. It suspends them all first, so that none escapes by forking. */
export function killProcesses(selection: Selection): void {
  const suspended = new Set<number>();
  for (let before = -1; suspended.size > before;) {
    before = suspended.size;
    for (const pid of findProcesses({ ...selection, roots: [...selection.roots, ...suspended] })) {
      if (signal(pid, 'SIGSTOP')) suspended.add(pid);
    }
  }
  for (const pid of suspended) signal(pid, 'SIGKILL');
}

/** Returns false if the process has exited or belongs to another user. */
export function signal(pid: number, name: NodeJS.Signals): boolean {
  return tryTo(() => process.kill(pid, name)) ?? false;
}

/** The kernel's id for the thread that this process has started last. */
export function newestThread(): number | undefined {
  return tryTo(() => {
    // Ids wrap around, but the kernel lists threads by age. `readdirSync` would sort them.
    const threads = opendirSync('/proc/self/task');
    let newest;
    for (let entry; (entry = threads.readSync());) newest = Number(entry.name);
    threads.closeSync();
    return newest;
  });
}

/** A number that orders processes and threads by their start. It is 0 for one that has exited. */
export function birthOf(id: number | undefined): number {
  const ticks = id && statusOf(id)?.started;
  // Ids are below 2^22, and decide within one tick of the clock.
  return ticks ? ticks * 2 ** 22 + id : 0;
}

/** The subprocesses of one of this process's threads. They pass to another thread when it exits. */
export function childrenOfThread(id: number | undefined): number[] {
  if (id === undefined || id === process.pid) return [];
  return read(process.pid, `task/${id}/children`).split(' ').filter(Boolean).map(Number);
}

function statusOf(
  pid: number,
): { state: string; parent: number; session: number; started: number } | undefined {
  const text = read(pid, 'stat');
  // The command's name comes before these fields, and may contain spaces and parentheses.
  const [state, parent, , session, ...others] = text.slice(text.lastIndexOf(')') + 2).split(' ');
  return state
    ? { state, parent: Number(parent), session: Number(session), started: Number(others[15]) }
    : undefined;
}

/** Returns an empty string if the process has exited or belongs to another user. */
function read(pid: number, file: string): string {
  return tryTo(() => readFileSync(`/proc/${pid}/${file}`, 'latin1')) ?? '';
}
