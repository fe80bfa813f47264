// A worker with a function that ignores its signal, and one that does not deserve what follows.
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker, task } from 'dtask';

const deaf = task('deaf', (_, { log }) => {
  log('started');
  return sleep(60_000);
});
const innocent = task('innocent', async (seconds: number, { signal }) => {
  await sleep(1_000 * seconds, undefined, { signal });
  return 'done';
});

await new Worker({ tasks: [deaf, innocent] }).run();
