// DTask's TypeScript SDK. Usage: `with_dtask.mjs work CONCURRENCY` or `with_dtask.mjs submit LOAD TASKS`.
import { Client, Submitted, Worker, task } from "dtask";
import { run } from "./workload.mjs";

const [role, count] = process.argv.slice(2);
const echo = task("echo", async (/** @type {{ number: number }} */ { number }) => number);

if (role === "work") {
  await new Worker({ tasks: [echo], slots: Number(count) }).run();
} else {
  const client = new Client();
  await run(
    (number) => client.submit(echo, { number }),
    async (numbers) => {
      const inputs = numbers.map((number) => ({ number }));
      return (await client.submitMany(echo, inputs)).filter((it) => it instanceof Submitted);
    },
    (accepted) => accepted.result({ timeout: "60s" }),
  );
}
