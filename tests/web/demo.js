// Starts a local cluster and fills it with a day of a web shop's background jobs, for screenshots and for
// working on the web UI. It prints the UI's URL when the data is complete, and stops when stdin closes.
//
// Usage: node tests/web/demo.js DTASK_BINARY HTTP_PORT GRPC_PORT
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

const [binary, httpPort, grpcPort] = process.argv.slice(2);
if (!grpcPort) throw new Error('usage: node demo.js DTASK_BINARY HTTP_PORT GRPC_PORT');
const HOME = `http://127.0.0.1:${httpPort}`;
const HOUR = 3_600_000;

/** Sleeps for the payload's `seconds`, and fails if it has an `error`. */
const HANDLER = `p=$(cat); s=\${p#*'"seconds":'}; echo "INFO started attempt $DTASK_TASK_ATTEMPT" >&2; sleep \${s%%[,\\}]*}
case $p in *'"error":"'*) e=\${p#*'"error":"'}; echo "INFO calling the upstream service" >&2; echo "\${e%%'"'*}" >&2; exit 1;; esac
echo '{"ok":true}'`;

/** Task types, with their tasks in a busy hour and their usual duration. */
const JOBS = [
  { type: 'mail.send', queue: 'mail', names: ['send-receipt', 'password-reset'], count: 70, seconds: 0.04 },
  { type: 'billing.charge', queue: 'billing', names: ['charge-card', 'refund'], count: 24, seconds: 0.12 },
  { type: 'image.resize', queue: 'media', names: ['product-thumbnail'], count: 26, seconds: 0.2 },
  { type: 'webhook.deliver', queue: 'webhooks', names: ['order-shipped'], count: 40, seconds: 0.06 },
  { type: 'search.index', queue: 'default', names: [''], count: 30, seconds: 0.02 },
];

/** Errors by task type, each with its probability at a given number of hours ago. */
const ERRORS = {
  'mail.send': [['SMTPRecipientsRefused: 550 mailbox unavailable', () => 0.01]],
  'billing.charge': [
    ['CardError: Your card has insufficient funds', () => 0.04],
    ['AuthenticationError: Expired API key provided', (ago) => (ago < 2 ? 0.6 : 0)],
  ],
  'image.resize': [['OSError: [Errno 28] No space left on device', (ago) => (ago === 9 ? 0.7 : 0)]],
  'webhook.deliver': [['HTTP 502 Bad Gateway from hooks.example.com', (ago) => (ago === 5 ? 0.5 : 0.03)]],
};

const WORKERS = [
  ['app-1', 16, ['mail.send', 'billing.charge', 'webhook.deliver', 'search.index'], 'zone=eu-west-1a'],
  ['app-2', 16, ['mail.send', 'billing.charge', 'webhook.deliver', 'search.index'], 'zone=eu-west-1b'],
  ['media-1', 4, ['image.resize', 'video.transcode'], 'disk=ssd'],
  ['batch-1', 6, [], 'zone=eu-west-1a'],
];

/** A fixed sequence, so that screenshots can be compared. */
let seed = 7;
const random = () => (seed = (seed * 48271) % 2147483647) / 2147483647;
const pick = (list) => list[Math.floor(random() * list.length)];
const hex = (length) => Array.from({ length }, () => pick('0123456789abcdef')).join('');
const shell = (line) => ({ type: 'exec', payload: { argv: ['sh', '-c', line] } });

async function call(path, body) {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' } };
  const response = await fetch(`${HOME}/v1${path}`, body && { ...request, body: JSON.stringify(body) });
  const value = await response.json();
  const refused = response.ok ? value.results?.find((result) => result.error) : value;
  if (refused) throw new Error(`${path}: ${JSON.stringify(refused)}`);
  return value;
}

function task({ type, queue, names, seconds }, ago) {
  const [error] = ERRORS[type]?.find(([, chance]) => random() < chance(ago)) ?? [];
  return {
    type,
    queue,
    name: pick(names),
    payload: {
      order: 48_000 + Math.floor(random() * 2000),
      seconds: +(seconds * (0.5 + random())).toFixed(3),
      error,
    },
    tags: { tenant: pick(['acme', 'globex', 'initech']), release: '2.14.0' },
    traceparent: `00-${hex(32)}-${hex(16)}-01`,
    max_retries: 1,
    backoff_base: '50ms',
  };
}

async function createSchedules(start) {
  const step = (name, after, seconds, rest = '') => ({
    name,
    after,
    ...shell(`echo "INFO ${name} started"; sleep ${seconds}; ${rest}`),
  });
  const load = `echo "INFO copied 48,211 of 90,114 rows"
    [ $(cat ${folder}/ago) -gt 4 ] || { echo 'ERROR: could not extend file "base/16384/2619": No space left on device' >&2; exit 1; }`;
  const steps = [
    step('extract-orders', [], 0.5),
    step('extract-users', [], 0.2),
    step('extract-refunds', [], 0.3),
    step('transform', ['extract-orders', 'extract-users', 'extract-refunds'], 0.4),
    step('load', ['transform'], 0.6, load),
    step('publish', ['load'], 0.1),
    { ...step('clean-up', ['load'], 0.1), on_upstream_failure: 'only' },
  ];
  const reconcile = `echo "INFO fetching payouts"; sleep 0.$((DTASK_TASK_RUN * 7 % 4 + 1))
    [ $(cat ${folder}/ago) -gt 2 ] || { echo 'AuthenticationError: Expired API key provided' >&2; exit 1; }`;
  const quick = shell('sleep 0.$((DTASK_TASK_RUN * 7 % 3 + 1)); echo done');
  const tasks = [
    {
      id: 'warehouse-etl',
      name: 'Load the warehouse',
      every: '4h',
      starts_at: start,
      queue: 'reports',
      steps,
    },
    { id: 'reconcile-payouts', cron_expr: '0 * * * *', queue: 'billing', ...shell(reconcile) },
    { id: 'exchange-rates', every: '1h', starts_at: start, ...quick },
    { id: 'backup', name: 'Database backup', cron_expr: '0 1 * * *', timezone: 'Europe/Paris', ...quick },
    {
      id: 'stock-report',
      cron_expr: '0 6-18/4 * * 1-6',
      timezone: 'America/New_York',
      queue: 'reports',
      ...quick,
    },
    { id: 'close-month', cron_expr: '0 4 1 * *', timezone: 'Europe/Paris', queue: 'billing', ...quick },
  ];
  const common = { max_retries: 0, misfire: 'fire_once', owner: 'platform', tags: { team: 'data' } };
  await call('/tasks/batch', { tasks: tasks.map((schedule) => ({ ...common, ...schedule })) });
}

/** Waits until no task is ready, running or about to be retried. */
async function drain() {
  for (let idle = 0; idle < 2; await sleep(60)) {
    const { queues } = await call('/queues');
    idle = queues.some((queue) => queue.ready || queue.running) ? 0 : idle + 1;
  }
}

/** Leaves work in progress: a rate-limited backlog, a paused queue and long attempts. */
async function createBacklog() {
  await call('/queues/mail/limit', { rate: '20/1m' });
  await call('/queues/billing/limit', { concurrency: 8, per_key: 1 });
  await call('/queues/webhooks/pause', { note: 'Partner maintenance until 22:00' });
  const video = { type: 'video.transcode', queue: 'media', names: ['product-video'], seconds: 7200 };
  const waiting = [
    [JOBS[0], 240],
    [JOBS[3], 85],
    [video, 3],
  ];
  const tasks = waiting.flatMap(([job, count]) => Array.from({ length: count }, () => task(job, 0)));
  const refund = { ...task(JOBS[1], 0), id: 'refund-48213', name: 'Refund an order', key: 'customer-912' };
  Object.assign(refund.payload, { order: 48_213, error: ERRORS['billing.charge'][1][0] });
  await call('/tasks/batch', { tasks: [...tasks, refund] });
  await sleep(2000);
}

const folder = mkdtempSync(join(tmpdir(), 'dtask-demo-'));
const children = [];

/** Starts `dtask` with the fault injection library, which adds the offset in the control file to its clock. */
function start(words) {
  const env = {
    LD_PRELOAD: `${folder}/faults.so`,
    FAULTS_CONTROL: `${folder}/control`,
    FAULTS_FOLDER: folder,
  };
  children.push(spawn(binary, words, { env: { ...process.env, ...env }, stdio: 'ignore' }));
}

/** Sets the clock of all processes, and tells the schedules how many hours are left. */
function setClock(time) {
  const offset = BigInt(time - Date.now()) * 1000n;
  writeFileSync(`${folder}/control`, BigInt64Array.of(offset), { flag: 'r+' });
  writeFileSync(`${folder}/ago`, `${Math.floor((Date.now() - time) / HOUR)}`);
}

async function startCluster(time) {
  const source = fileURLToPath(new URL('../shim/faults.c', import.meta.url));
  execFileSync('cc', ['-O2', '-shared', '-fPIC', '-o', `${folder}/faults.so`, source]);
  writeFileSync(`${folder}/control`, new BigInt64Array(5));
  setClock(time);
  const server = `127.0.0.1:${grpcPort}`;
  start(['dev', '--workers=0', `--dir=${folder}/data`, `--http=127.0.0.1:${httpPort}`, `--grpc=${server}`]);
  for (const [name, slots, types, label] of WORKERS) {
    const handlers = types.length ? types.map((type) => `--handler=${type}=${HANDLER}`) : ['--allow-exec'];
    const options = [`--name=${name}`, `--slots=${slots}`, `--label=${label}`, '--drain-timeout=1s'];
    start(['work', `--server=${server}`, ...options, ...handlers]);
  }
  while ((await call('/workers').catch(() => null))?.workers.length !== WORKERS.length) {
    if (children.some((child) => child.exitCode !== null)) throw new Error(`${binary} did not start`);
    await sleep(100);
  }
}

/** Submits the one-off tasks of a period that is `share` of an hour long, and waits for them. */
async function work(time, share) {
  // Schedules fire on the hour, and would be late if the clock jumped past it.
  const early = time % HOUR ? 0 : 200;
  setClock(time - early);
  await sleep(early + 20);
  const ago = Math.floor((Date.now() - time) / HOUR);
  const load = share * (0.6 + 0.4 * Math.cos(((ago - 4) / 12) * Math.PI));
  const tasks = JOBS.flatMap((job) => {
    const length = Math.floor(job.count * load * (0.7 + 0.6 * random()) + random());
    return Array.from({ length }, () => [random(), task(job, ago)]);
  });
  if (tasks.length)
    await call('/tasks/batch', { tasks: tasks.sort(([a], [b]) => a - b).map(([, spec]) => spec) });
  await drain();
}

async function fill() {
  const now = Date.now();
  const first = Math.floor(now / HOUR - 23) * HOUR;
  await startCluster(first - HOUR / 2);
  await createSchedules(new Date(first).toISOString());
  // One batch every 15 minutes, and one every minute near the end.
  for (let time = first; time < now;) {
    const step = time < now - 1.25 * HOUR ? HOUR / 4 : HOUR / 60;
    await work(time, step / HOUR);
    time += step;
  }
  setClock(Date.now());
  await createBacklog();
  console.log(HOME);
}

const stopped = Promise.race([
  once(process.stdin.resume(), 'end'),
  once(process, 'SIGINT'),
  once(process, 'SIGTERM'),
]);
try {
  await Promise.race([stopped, fill().then(() => stopped)]);
} finally {
  for (const child of children.toReversed()) if (child.kill()) await once(child, 'exit');
  rmSync(folder, { recursive: true });
}
process.exit();
