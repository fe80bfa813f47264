// How many tasks that do nothing one worker process runs in a second, beside three schedulers on this machine.
// Usage: bench.js [TASKS] [SLOTS]
import { Client, Worker, task } from 'dtask';
import { startScheduler } from 'dtask/testing';

const [count = 100_000, slots = 2_000] = process.argv.slice(2).map(Number);
const BATCH = 5_000;

let done = 0;
let finish = () => {};
const finished = new Promise<void>((resolve) => (finish = resolve));
const nothing = task('nothing', () => {
  if (++done === count) finish();
});

const scheduler = await startScheduler({ nodes: 3 });
const client = new Client(scheduler);
for (let left = count; left > 0; left -= BATCH) {
  await client.submitMany(nothing, Array(Math.min(left, BATCH)).fill(undefined));
}
console.log(`${count} tasks are queued; starting one worker process with ${slots} slots`);

const worker = new Worker({ ...scheduler, tasks: [nothing], slots });
const [begun, before] = [performance.now(), process.cpuUsage()];
const running = worker.run();
await finished;
// Until every result is acknowledged.
await worker.stop();
await running;
const seconds = (performance.now() - begun) / 1_000;
const { user, system } = process.cpuUsage(before);
console.log(
  `${Math.round(count / seconds)} tasks per second, ${((user + system) / count).toFixed(1)} us of CPU per task`,
);
client.close();
await scheduler.stop();
