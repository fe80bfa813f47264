// A worker whose process is killed in the second step of its first attempt.
import { Worker, durable, step } from 'dtask';

const pid = step(() => process.pid);
const die = step((attempt: number, { idempotencyKey }) => {
  process.stdout.write(`${idempotencyKey}\n`);
  if (attempt === 1) process.kill(process.pid, 'SIGKILL');
  return process.pid;
});
const fragile = durable('fragile', async (_: void, flow) => [
  await flow.step('first', pid),
  await flow.step('second', die, flow.context.attempt, { anyInput: true }),
]);
await new Worker({ tasks: [fragile] }).run();
