// A worker and a client for the TypeScript SDK of an earlier release: see tests/src/releases/load.rs.

import assert from "node:assert/strict";
import { appendFileSync, existsSync } from "node:fs";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker, task } from "dtask";

const record = task(
  "record-typescript",
  async ({ id }) => {
    appendFileSync("executed", `${id}\n`);
    return id;
  },
  { queue: "typescript" },
);

if (process.argv[2] === "work") {
  await new Worker({ tasks: [record] }).run();
} else {
  for (let number = 1; !existsSync("stop"); number++) {
    const id = `typescript-${number}`;
    const accepted = await record.submit({ id }, { id });
    appendFileSync("accepted", `${id}\n`);
    assert.equal(await accepted.result(), id);
    await sleep(20);
  }
}
