// A worker whose handlers fail after a race. The work appends `start` to a file, and `end` once it is done.
import { once } from 'node:events';
import { appendFileSync, existsSync } from 'node:fs';
import { connect, createServer, type AddressInfo } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker, durable, shared, step, task } from 'dtask';

export interface Plan {
  file: string;
  race: keyof typeof RACES;
}

/** Longer than the 5 s for which the worker awaits a timer. */
const SLOW = 7_000;
const DISTANT = 600_000;

/** A database that echoes the line `ID DELAY` after that delay. */
const server = createServer((socket) =>
  createInterface(socket).on('line', (line) =>
    setTimeout(() => socket.write(`${line}\n`), Number(line.split(' ')[1])),
  ),
).listen(0, '127.0.0.1');
await once(server, 'listening');
const pooled = connect((server.address() as AddressInfo).port, '127.0.0.1');
const queries = new Map<string, (line: string) => void>();
createInterface(pooled).on('line', (line) => queries.get(line)!(line));

function query(delay: number): Promise<unknown> {
  const line = `${queries.size} ${delay}`;
  return new Promise((resolve) => (queries.set(line, resolve), pooled.write(`${line}\n`)));
}

const fail = () => Promise.reject(new Error('failed'));
const timeout = (delay: number) => new Promise((_, reject) => setTimeout(reject, delay, new Error('late')));
const aborted = (signal: AbortSignal) => once(signal, 'abort').then(fail);
const newShutdown = () => once(process, 'SIGHUP');
process.setMaxListeners(0);
/** Each of these is used by one case, so that no case depends on another. */
const [shutdown, declared, known] = [shared(newShutdown), newShutdown(), newShutdown()];

async function limit(running: Promise<unknown>[], remove: () => unknown) {
  await Promise.race(running);
  remove();
  await Promise.race(running);
}

const RACES = {
  socket: (end) => Promise.race([query(SLOW).then(end), timeout(200)]),
  sleep: (end) => Promise.race([sleep(SLOW).then(end), timeout(200)]),
  'timeout first': (end) => Promise.race([timeout(200), query(2_000).then(end)]),
  sentinel: (end) => Promise.race([query(2_000).then(end), sleep(200, 'late')]).then(fail),
  'AbortSignal.timeout': (end) => Promise.race([query(2_000).then(end), aborted(AbortSignal.timeout(200))]),
  'two queries': (end) => Promise.race([query(1_000), query(2_000).then(end), timeout(200)]),
  "a driver's own timeout": (end) =>
    Promise.race([Promise.race([query(2_000), timeout(DISTANT)]).then(end), timeout(200)]),
  'timeout and shutdown': (end) => Promise.race([query(2_000).then(end), timeout(200), shared(newShutdown)]),
  'declared shutdown': (end) => Promise.race([query(2_000).then(end), shared(() => declared), timeout(200)]),
  'known shutdown': (end) => Promise.race([query(2_000).then(end), known, timeout(200)]),
  'a query fails first': (end) => Promise.race([query(50).then(fail), query(2_000).then(end)]),
  'a later query fails first': (end) => Promise.race([query(2_000).then(end), query(50).then(fail)]),
  'a query wins': (end) => Promise.race([query(50), query(2_000).then(end)]).then(fail),
  'a query wins before the timeout': (end) =>
    Promise.race([query(50), query(2_000).then(end), timeout(DISTANT)]).then(fail),
  'the timeout passes after a query has won': (end) =>
    Promise.race([query(50), query(3_000).then(end), timeout(500)]).then(() => sleep(600).then(fail)),
  'Promise.any': (end) => Promise.any([query(50), query(2_000).then(end)]).then(fail),
  'limiter with a set': (end) => Promise.race(new Set([query(50).then(fail), query(2_000).then(end)])),
  'limiter with an array': (end) => {
    const running = [query(50), query(200).then(fail), query(2_000).then(end)];
    return limit(running, () => running.shift());
  },
  signal: (end, signal) => Promise.race([query(3_000).then(end), timeout(20_000), aborted(signal)]),
  endless: (end) => Promise.race([sleep(DISTANT).then(end), timeout(200)]),

  'query, timeout': () => Promise.race([query(50).then(fail), timeout(DISTANT)]),
  'timeout, query': () => Promise.race([timeout(DISTANT), query(50).then(fail)]),
  'query, cleared timeout': () => {
    let timer: NodeJS.Timeout;
    const late = new Promise((_, reject) => (timer = setTimeout(reject, DISTANT)));
    return Promise.race([query(50).finally(() => clearTimeout(timer)), late]).then(fail);
  },
  'query, signal': (_, signal) => Promise.race([query(50).then(fail), aborted(signal)]),
  'query, timeout, signal': (_, signal) =>
    Promise.race([query(50).then(fail), timeout(DISTANT), aborted(signal)]),
  'mock, timeout': () => Promise.race([sleep(50).then(fail), timeout(20_000)]),
  'bare mock, timeout': () => Promise.race([timeout(50), timeout(30_000)]),
  'mock, shutdown': () => Promise.race([sleep(50).then(fail), shutdown]),
  'shutdown, query, timeout': () =>
    Promise.race([shared(newShutdown), query(50).then(fail), timeout(DISTANT)]),
  'pause, shutdown': () => Promise.race([sleep(50), shared(newShutdown)]).then(fail),
  'Promise.any with a timeout': () => Promise.any([query(50), sleep(DISTANT)]).then(fail),
  'another attempt': () => Promise.race([query(0), known]),
} satisfies Record<string, (end: () => void, signal: AbortSignal) => Promise<unknown>>;

/** Only the first try races. */
async function work({ file, race }: Plan, { signal }: { signal: AbortSignal }): Promise<void> {
  const isFirst = !existsSync(file);
  appendFileSync(file, 'start\n');
  if (isFirst) await RACES[race](() => appendFileSync(file, 'end\n'), signal);
}

const pay = step(work);
const stepping = durable('step', (plan: Plan, flow) =>
  flow.step('pay', pay, plan, { retries: 1, retryDelay: 0, ...(plan.race === 'signal' && { timeout: 500 }) }),
);
await new Worker({ tasks: [task('handler', work), stepping], slots: 100 }).run();
