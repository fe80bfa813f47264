// Runs the same scenarios on BullMQ and on DTask, and checks each observation that docs/guides/from-bullmq.md
// relies on. It takes about a minute. Start it with `sdk/bench/run bullmq_behavior.mjs [SCENARIO…]`.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import * as bullmq from "bullmq";
import * as dtask from "dtask";
import { startScheduler } from "dtask/testing";

// Each system offers the same small interface for one queue. `options` has one entry for each system.
function withBullmq(name, { port }) {
  const connection = { host: "127.0.0.1", port };
  const queue = new bullmq.Queue(name, { connection });
  const stateOf = async (id) =>
    ({ completed: "succeeded", failed: "failed", unknown: "removed" })[await queue.getJobState(id)];
  return {
    queue,
    add: async (data, options) => (await queue.add("job", data, options?.bullmq)).id,
    ended: (id) => until(() => stateOf(id)),
    work(handler, { onFailed = () => {}, ...options } = {}) {
      const run = (job) => handler(job.data, (value) => job.updateProgress(value));
      const settings = { connection, lockDuration: 2_000, stalledInterval: 1_000, ...options.bullmq };
      new bullmq.Worker(name, run, settings).on("failed", (_, error) => onFailed(error.message));
    },
  };
}

function withDtask(name, { servers }) {
  const client = new dtask.Client({ servers });
  return {
    client,
    queue: client.queue(name),
    add: async (data, options) => (await client.submit(name, data, { queue: name, ...options?.dtask })).id,
    ended: async (id) => (await client.wait(id)).status,
    work(handler, { onFailed = () => {} } = {}) {
      const job = dtask.task(name, (data, { progress }) => handler(data, (value) => progress(0, "", value)));
      const hook = dtask.task(`${name}-failed`, ({ error }) => onFailed(error));
      void new dtask.Worker({ servers, tasks: [job, hook], slots: 1, notify: () => {} }).run();
    },
  };
}

async function until(read) {
  for (let value; ; await sleep(20)) if ((value = await read())) return value;
}

/** Adds job 1, and job 2 while job 1 runs, and job 3 after it has finished. Returns the jobs that ran. */
const duplicates = (options) => async (it) => {
  const ran = [];
  let isOpen = false;
  it.work((number) => (ran.push(number), until(() => isOpen)));
  const add = (number) => it.add(number, options).catch((error) => void ran.push(error.reason));
  const first = await add(1);
  await until(() => ran.length);
  await sleep(20);
  await add(2);
  isOpen = true;
  await it.ended(first);
  await sleep(200);
  await add(3);
  await it.ended(await it.add(0));
  return ran.filter(Boolean);
};

/** Runs a job whose worker process dies `crashes` times. Returns how the job ends. */
const stalls = (crashes, options) => async (it, system, name) => {
  const id = await it.add(1, options);
  for (let left = crashes; left > 0; left--) {
    await once(spawn("node", [process.argv[1], "--crash", system, name, JSON.stringify(places)]), "exit");
  }
  it.work(() => {});
  return it.ended(id);
};

/** Returns how many of 5 jobs start in the first second, under a limit of 5 in 10 s. */
const limiter = (limits) => async (it) => {
  let started = 0;
  await it.queue.limit?.({ rate: "5/10s", ...limits });
  for (let number = 0; number < 5; number++) await it.add(number);
  it.work(() => void started++, { bullmq: { limiter: { max: 5, duration: 10_000 } } });
  await until(() => started);
  return sleep(1_000).then(() => started);
};

/** Queues jobs with these options before a worker starts. Returns their numbers in the order of their starts. */
async function order(it, jobs) {
  const ran = [];
  for (const [number, options] of jobs.entries()) await it.add(number, options);
  it.work((number) => void ran.push(number));
  await until(() => ran.length === jobs.length);
  return ran;
}

const priority = (inBullmq, inDtask) => ({ bullmq: { priority: inBullmq }, dtask: { priority: inDtask } });
const LATER = { bullmq: { delay: 3_600_000 }, dtask: { in: "1h" } };
const ONCE = { bullmq: { attempts: 1 }, dtask: { retries: 0, lostRetries: 1 } };
const UNIQUE = { unique: "a" };

/** Leaves one job each that has succeeded, has failed, runs, is ready, is ready with a priority, and is delayed. */
async function fill(it) {
  let isRunning = false;
  it.work((kind) =>
    kind === "fail" ? Promise.reject(new Error()) : kind === "hang" && sleep(3_600_000, (isRunning = true)),
  );
  for (const kind of ["succeed", "fail"]) await it.ended(await it.add(kind, ONCE));
  await it.add("hang");
  await until(() => isRunning);
  for (const options of [undefined, priority(1, 9), LATER]) await it.add("wait", options);
}

async function counts({ queue }) {
  const all = await (queue.getJobCounts?.() ?? queue.counts());
  return Object.fromEntries(Object.entries(all).filter(([, count]) => count > 0));
}

/** Each scenario with the result of BullMQ and, if it differs, of DTask. */
const SCENARIOS = {
  "jobId-as-id": [duplicates({ bullmq: { jobId: "a" }, dtask: { id: "a" } }), [1], [1, "ID_CONFLICT", "ID_CONFLICT"]],
  "jobId-removed": [duplicates({ bullmq: { jobId: "a", removeOnComplete: true }, dtask: UNIQUE }), [1, 3]],
  "jobId-kept": [duplicates({ bullmq: { jobId: "a" }, dtask: { ...UNIQUE, uniqueFor: "1h" } }), [1]],
  deduplication: [duplicates({ bullmq: { deduplication: { id: "a" } }, dtask: UNIQUE }), [1, 3]],
  throttle: [
    duplicates({ bullmq: { deduplication: { id: "a", ttl: 60_000 } }, dtask: { ...UNIQUE, uniqueFor: "1m" } }),
    [1],
  ],
  "throttle-expired": [
    duplicates({ bullmq: { deduplication: { id: "a", ttl: 1 } }, dtask: { ...UNIQUE, uniqueFor: 1 } }),
    [1, 2, 3],
    [1, 3],
  ],
  keepLastIfActive: [
    duplicates({
      bullmq: { deduplication: { id: "a", keepLastIfActive: true } },
      dtask: { key: "a", overlap: "buffer_latest" },
    }),
    [1, 2, 3],
  ],
  "stalled-once": [stalls(1, ONCE), "succeeded"],
  "stalled-twice": [stalls(2, ONCE), "failed"],
  "stalled-without-lostRetries": [stalls(1, { ...ONCE, dtask: { retries: 0 } }), "succeeded", "failed"],
  "failed-event": [
    async (it, _, name) => {
      const errors = [];
      it.work(() => Promise.reject(new Error("no")), { onFailed: (error) => errors.push(error) });
      await it.ended(await it.add(1, { bullmq: { attempts: 3 }, dtask: { retries: 2, onFailure: `${name}-failed` } }));
      return sleep(1_000, errors);
    },
    ["no", "no", "no"],
    ["no"],
  ],
  limiter: [limiter({}), 5, 1],
  "limiter-burst": [limiter({ burst: 5 }), 5],
  progress: [
    async (it) => {
      it.work(async (_, progress) => {
        for (const page of [1, 2]) await progress({ page });
      });
      const id = await it.add(1);
      await it.ended(id);
      return it.client ? (await it.client.progress(id)).data : (await it.queue.getJob(id)).progress;
    },
    { page: 2 },
  ],
  getJobCounts: [
    (it) => fill(it).then(() => counts(it)),
    { completed: 1, failed: 1, active: 1, waiting: 1, prioritized: 1, delayed: 1 },
    { succeeded: 1, failed: 1, running: 1, ready: 2, waiting: 1 },
  ],
  drain: [
    (it) =>
      fill(it)
        .then(() => it.queue.drain?.(true) ?? it.queue.purge())
        .then(() => counts(it)),
    { completed: 1, failed: 1, active: 1 },
    { succeeded: 1, failed: 1, running: 1, cancelled: 3 },
  ],
  "drain-ready": [
    async (it, _, queue) => {
      await fill(it);
      await (it.queue.drain?.() ?? it.client.bulk("delete", { queue, status: "ready" }));
      return counts(it);
    },
    { completed: 1, failed: 1, active: 1, delayed: 1 },
    { succeeded: 1, failed: 1, running: 1, waiting: 1 },
  ],
  priorities: [(it) => order(it, [priority(2, 8), priority(1, 9), undefined]), [2, 1, 0], [1, 0, 2]],
  starvation: [
    async (it) => (await order(it, [priority(2, 8), ...Array(40).fill(priority(1, 9))])).indexOf(0) === 40,
    true,
    false,
  ],
};
const SYSTEMS = { bullmq: withBullmq, dtask: withDtask };

if (process.argv[2] === "--crash") {
  const [system, name, given] = process.argv.slice(3);
  SYSTEMS[system](name, JSON.parse(given)).work(() => process.kill(process.pid, "SIGKILL"));
  await sleep(3_600_000);
}

const probe = createServer().listen(0, "127.0.0.1");
await once(probe, "listening");
const { port } = probe.address();
probe.close();
const redis = spawn("redis-server", ["--bind", "127.0.0.1", "--port", String(port), "--save", ""]);
process.on("exit", () => redis.kill()).setMaxListeners(0);
await once(redis.stdout, "data");
const scheduler = await startScheduler();
const places = { port, servers: scheduler.servers };

let isWrong = false;
for (const name of process.argv.length > 2 ? process.argv.slice(2) : Object.keys(SCENARIOS)) {
  const [scenario, ...expected] = SCENARIOS[name];
  for (const [at, [system, open]] of Object.entries(SYSTEMS).entries()) {
    const observed = scenario(open(name, places), system, name).catch(String);
    const [found, wanted] = [await Promise.race([observed, sleep(60_000, "timed out")]), expected[at] ?? expected[0]];
    const isRight = isDeepStrictEqual(found, wanted);
    console.log(
      name.padEnd(28),
      system.padEnd(7),
      JSON.stringify(found),
      isRight ? "" : `EXPECTED ${JSON.stringify(wanted)}`,
    );
    isWrong ||= !isRight;
  }
}
await scheduler.stop();
process.exit(Number(isWrong));
