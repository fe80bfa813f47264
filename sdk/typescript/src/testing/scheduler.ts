// A real scheduler for the length of a test: `dtask dev` with a folder and ports of its own.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Store } from '../blobs/store.js';
import type { Middleware } from '../middleware.js';
import { checkOptions, type Known } from '../options.js';
import type { Runnable } from '../task.js';
import { clearTimeout, setTimeout, sleep } from '../timers.js';
import { date, micros, millis, type Duration, type Moment } from '../times.js';
import { Worker } from '../worker/worker.js';
import { divertTo, isolated } from './isolation.js';

/** How long it may take to begin, in milliseconds. */
const BEGIN_MAX = 30_000;

export interface SchedulerOptions {
  /** The program. Default: `DTASK_BIN`, else `dtask` on the PATH. */
  binary?: string;
  /** Scheduler nodes. Default: 1. */
  nodes?: number;
  /** Its clock stands still at this time, and `skip` moves it. */
  clock?: Moment;
  /** These are run by a worker in this process. */
  tasks?: Runnable[];
  /** The middleware of that worker. */
  middleware?: Middleware[];
  /** The store of that worker, and of a client that gets the scheduler as its options. */
  store?: Store | null | undefined;
}

const SCHEDULER: Known<SchedulerOptions> = {
  binary: true,
  nodes: true,
  clock: true,
  tasks: '[resize]',
  middleware: '[tracing()]',
  store: true,
};

export interface Scheduler {
  /** gRPC addresses, for the option `servers`. */
  servers: string[];
  /** The address of the web page. */
  page: string;
  /** Creates or replaces a business calendar, given as in the HTTP API: `{ dates: [{ date: '12-25' }] }`. */
  setCalendar(name: string, calendar: object): Promise<void>;
  /** Moves the clock by a duration, or to a time; what falls due on the way runs. Resolves to the new time. */
  skip(to: Duration | Date): Promise<Date>;
  /** Ends it and removes what it has kept. */
  stop(): Promise<void>;
}

/**
 * Starts a scheduler. It ends with `stop`, or with this process. Until then, it replaces the cluster of the
 * environment for all clients and new workers, and any cluster for the clients and handlers of `tasks`.
 */
export async function startScheduler(given: SchedulerOptions = {}): Promise<Scheduler> {
  checkOptions('startScheduler', given, SCHEDULER);
  const { binary, nodes = 1, clock, tasks, middleware = [], store } = given;
  if (middleware.length > 0 && !tasks)
    throw new TypeError('startScheduler: middleware has no effect without tasks; pass it to your Worker');
  const program = binary ?? (process.env['DTASK_BIN'] || 'dtask');
  const dir = await mkdtemp(join(tmpdir(), 'dtask-test-'));
  const options = ['--dir', dir, '--nodes', String(nodes), '--workers', '0'];
  if (clock) options.push('--clock', date(micros(clock)).toISOString());
  const ports = ['--http', '127.0.0.1:0', '--grpc', '127.0.0.1:0'];
  const child = spawn(program, ['dev', ...options, ...ports], { stdio: ['pipe', 'pipe', 'inherit'] });
  const ended = once(child, 'exit');
  // A write fails only if the process has ended, which `ended` reports.
  child.stdin.on('error', () => {});
  const kill = () => child.kill('SIGKILL');
  process.once('exit', kill);
  let worker: Worker | undefined;
  let restore: (() => void) | undefined;
  const stop = async () => {
    await worker?.stop().catch(() => {});
    restore?.();
    process.off('exit', kill);
    kill();
    await ended.catch(() => {});
    await rm(dir, { recursive: true, force: true });
  };
  try {
    const found: { http: string; grpc: string }[] = [];
    const timer = setTimeout(kill, BEGIN_MAX);
    const failed = ended.then(
      ([code]) => Promise.reject(new Error(`${program} dev exited with status ${code}`)),
      (error) =>
        Promise.reject(new Error(`${error.message}; add the \`dtask\` binary to PATH or set DTASK_BIN`)),
    );
    const skipping: ((answer: string) => void)[] = [];
    const listens = new Promise<void>((resolve) => {
      createInterface({ input: child.stdout }).on('line', (line) => {
        if (line.startsWith('clock ')) skipping.shift()?.(line.slice('clock '.length));
        const [, http, grpc] = /node \d+\s+HTTP (\S+)\s+gRPC (\S+)/.exec(line) ?? [];
        if (http && grpc) found.push({ http, grpc });
        if (found.length === nodes) resolve();
      });
    });
    await Promise.race([listens, failed]);
    failed.catch(() => {});
    const [servers, page] = [found.map(({ grpc }) => grpc), found[0]!.http];
    restore = divertTo(servers, tasks ?? []);
    if (tasks) {
      worker = new Worker({ servers, tasks, middleware, store, drainTimeout: '1s' });
      await Promise.race([connected(page), isolated(servers, () => worker!.run()), failed]);
    }
    clearTimeout(timer);
    const skip = async (to: Duration | Date) => {
      if (!clock) throw new TypeError('skip() requires a scheduler that was started with the `clock` option');
      child.stdin.write(to instanceof Date ? `${to.toISOString()}\n` : `${millis(to)}ms\n`);
      const answer = await Promise.race([new Promise<string>((resolve) => skipping.push(resolve)), failed]);
      if (answer.startsWith('error')) throw new RangeError(`clock ${answer}`);
      return new Date(answer);
    };
    const setCalendar = async (name: string, calendar: object) => {
      const response = await fetch(`${page}/v1/calendars/${encodeURIComponent(name)}`, {
        method: 'PUT',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(calendar),
      });
      const { detail } = (await response.json()) as { detail?: string };
      if (!response.ok) throw new RangeError(`calendar ${name}: ${detail}`);
    };
    return { servers, page, setCalendar, skip, stop, ...(store !== undefined && { store }) };
  } catch (error) {
    await stop();
    throw error;
  }
}

/** Time must not skip before a worker is there: what falls due would not run. */
export async function connected(page: string): Promise<void> {
  for (; ; await sleep(20)) {
    const { workers } = (await (await fetch(`${page}/v1/workers`)).json()) as {
      workers?: { connected: boolean }[];
    };
    if (workers?.some((it) => it.connected)) return;
  }
}
