// A worker whose process is killed in the second step of its first attempt.
import { Worker, durable } from 'dtask';

const fragile = durable('fragile', async (_: void, flow) => {
  const first = await flow.step('first', () => process.pid);
  const second = await flow.step('second', ({ idempotencyKey }) => {
    process.stdout.write(`${idempotencyKey}\n`);
    if (flow.context.attempt === 1) process.kill(process.pid, 'SIGKILL');
    return process.pid;
  });
  return [first, second];
});
await new Worker({ tasks: [fragile] }).run();
