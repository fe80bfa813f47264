// BullMQ. Usage: `with_bullmq.mjs work CONCURRENCY` or `with_bullmq.mjs submit LOAD TASKS`.
import { Queue, QueueEvents, Worker } from "bullmq";
import { run } from "./workload.mjs";

const [role, count] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(process.env.REDIS_PORT) };

if (role === "work") {
  const options = { connection, concurrency: Number(count), autorun: false };
  await new Worker("bench", async (job) => job.data.number, options).run();
} else {
  const queue = new Queue("bench", { connection });
  // By default, events are read from the first read on, which can come after the first job has finished.
  const events = new QueueEvents("bench", { connection, lastEventId: "0" });
  await events.waitUntilReady();
  // Each job that is awaited adds a listener.
  queue.setMaxListeners(0);
  await run(
    (number) => queue.add("echo", { number }),
    (numbers) => queue.addBulk(numbers.map((number) => ({ name: "echo", data: { number } }))),
    (job) => job.waitUntilFinished(events, 60_000),
  );
}
