// DTask's TypeScript SDK. Usage: `with_dtask.mjs work CONCURRENCY` or `with_dtask.mjs submit LOAD TASKS`.
import { Client, Worker, task } from "dtask";
import { run } from "./workload.mjs";

const [role, count] = process.argv.slice(2);
const echo = task("echo", async (/** @type {{ number: number }} */ { number }) => number);

if (role === "work") {
  await new Worker({ tasks: [echo], slots: Number(count) }).run();
} else {
  const client = new Client();
  await run(
    (number) => client.submit(echo, { number }),
    (numbers) => client.submitMany(echo, numbers.map((number) => ({ number }))),
    (accepted) => accepted.result({ timeout: "60s" }),
  );
}
