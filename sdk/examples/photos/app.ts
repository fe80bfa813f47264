// The admin page of the photo library, with a worker in the same process.
import { Worker } from "dtask";
import { client, failures, startScan, tasks, thumbnails } from "./jobs.js";

const queue = client.queue("thumbnails");
await queue.limit({ concurrency: 2 });
await queue.pause();

const [first, second] = [await startScan("/My Photos"), await startScan("/My Photos")];
console.log("same scan:", first.id === second.id);

const worker = new Worker({ tasks });
void worker.run();
console.log("files:", await second.result(), (await second.progress())?.note);

// A second scan runs, but its thumbnails are still waiting, so it adds none.
await (await startScan("/My Photos")).result();
console.log("ready:", (await queue.counts()).ready);
console.log("purged:", (await queue.purge()).done);

const events = client.events();
await events.ready;
await queue.resume();
await (await startScan("/My Photos")).result();
let finished = 0;
for await (const event of events) {
  if (event.missed || event.run !== undefined || !["thumbnails", "reports"].includes(event.queue)) continue;
  if ((event.status === "succeeded" || event.status === "failed") && ++finished === 4) break;
}
const { succeeded, failed } = await queue.counts();
console.log("succeeded:", succeeded, "failed:", failed, "stored:", thumbnails.size);
console.log(failures.join());
console.log("cleared:", (await client.bulk("delete", { queue: "thumbnails", status: "failed" })).done);
await worker.stop();
