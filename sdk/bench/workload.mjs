// The workload of the Node.js clients. See `workload.py` for the protocol with `compare.py`.
import { createInterface } from "node:readline";

const WARM_UP_TASKS = 200;

/**
 * @template Handle
 * @param {number} tasks
 * @param {(number: number) => Promise<Handle>} submit
 * @param {(handle: Handle) => Promise<unknown>} result
 */
export async function run(tasks, submit, result) {
  /** @param {number} count */
  async function measure(count) {
    const start = performance.now();
    const handles = [];
    for (let number = 0; number < count; number++) handles.push(await submit(number));
    const submitted = performance.now();
    for (const [number, handle] of handles.entries()) {
      const value = await result(handle);
      if (value !== number) throw new Error(`task ${number} returned ${JSON.stringify(value)}`);
    }
    return `${(submitted - start) / 1000} ${(performance.now() - submitted) / 1000}`;
  }

  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  await measure(WARM_UP_TASKS);
  console.log("ready");
  await lines.next();
  console.log(await measure(tasks));
  await lines.next();
  process.exit();
}
