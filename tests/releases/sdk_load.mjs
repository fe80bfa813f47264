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

// A stopping node of e756e8d6 can report history as unavailable, and asks the client to try again.
async function resultOf(accepted) {
  try {
    return await accepted.result();
  } catch (error) {
    if (error.reason !== "HISTORY_UNAVAILABLE") throw error;
    await sleep(error.retryAfter);
    return accepted.result();
  }
}

if (process.argv[2] === "work") {
  await new Worker({ tasks: [record] }).run();
} else {
  for (let number = 1; !existsSync("stop"); number++) {
    const id = `typescript-${number}`;
    const accepted = await record.submit({ id }, { id });
    appendFileSync("accepted", `${id}\n`);
    assert.equal(await resultOf(accepted), id);
    await sleep(20);
  }
}
