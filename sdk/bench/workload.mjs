// The loads of the Node.js clients. See `workload.py` for the protocol with `compare.py`.
import { deepStrictEqual } from "node:assert";
import { createInterface } from "node:readline";

const WARM_UP_TASKS = 200;
const CONCURRENT_TASKS = 64;
const BULK_TASKS = 1_000;

/**
 * Passes `size` items at a time to `step`, and joins the lists that it returns.
 * @template In, Out
 * @param {In[]} items
 * @param {number} size
 * @param {(part: In[]) => Promise<Out[]>} step
 */
async function inParts(items, size, step) {
  const all = [];
  for (let at = 0; at < items.length; at += size) all.push(...(await step(items.slice(at, at + size))));
  return all;
}

/**
 * @template In, Out
 * @param {In[]} items
 * @param {(item: In) => Promise<Out>} step
 */
async function inTurn(items, step) {
  const all = [];
  for (const item of items) all.push(await step(item));
  return all;
}

/**
 * @template Handle
 * @param {(number: number) => Promise<Handle>} submit
 * @param {(numbers: number[]) => Promise<Handle[]>} submitMany
 * @param {(handle: Handle) => Promise<unknown>} result
 */
export async function run(submit, submitMany, result) {
  const [load = "", tasks] = process.argv.slice(-2);
  const roundTrip = async (/** @type {number} */ number) => result(await submit(number));
  /** @type {Record<string, (numbers: number[]) => Promise<unknown[]>>} */
  const loads = {
    "one-by-one": async (numbers) => inTurn(await inTurn(numbers, submit), result),
    concurrent: (numbers) => inParts(numbers, CONCURRENT_TASKS, (part) => Promise.all(part.map(roundTrip))),
    "round-trip": (numbers) => inTurn(numbers, roundTrip),
    bulk: async (numbers) => inTurn(await inParts(numbers, BULK_TASKS, submitMany), result),
  };

  /** @param {number} count */
  async function measure(count) {
    const numbers = Array.from({ length: count }, (_, number) => number);
    const start = performance.now();
    const results = await loads[load]?.(numbers);
    const seconds = (performance.now() - start) / 1000;
    deepStrictEqual(results, numbers);
    return seconds;
  }

  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  await measure(WARM_UP_TASKS);
  console.log("ready");
  await lines.next();
  console.log(`${await measure(Number(tasks))}`);
  await lines.next();
  process.exit();
}
