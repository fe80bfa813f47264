// Tests the jobs without a scheduler.
import assert from "node:assert/strict";
import { test } from "node:test";
import { inline } from "dtask/testing";
import { failures, startScan, tasks, thumbnails } from "./jobs.js";

test("a scan makes thumbnails and reports the broken file", async (t) => {
  t.after(inline({ tasks }).restore);
  await startScan("/My Photos");
  assert.deepEqual([...thumbnails], ["beach.jpg", "city.jpg"]);
  assert.equal(failures.length, 1);
});
