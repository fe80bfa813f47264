// A worker whose handlers print and leave errors unhandled. It runs in a process of its own, because the
// test runner listens for unhandled errors.
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { Fail, Worker, task, type Context } from 'dtask';

let release = (): void => {};
const released = new Promise<void>((resolve) => (release = resolve));
const explode = (message: string): never => {
  throw new Error(message);
};

const handlers: Record<string, (context: Context) => unknown> = {
  async chatty({ taskId }) {
    for (let line = 0; line < 3; line++) {
      console.log('%s %d', taskId, line);
      await sleep(5);
    }
    await new Promise((resolve) => setTimeout(() => resolve(console.error({ taskId })), 1));
  },
  bystander: () => released.then(() => 'unharmed'),
  release: () => release(),
  forgetful() {
    void Promise.reject(new Error('forgotten'));
    return 'fine';
  },
  async obedient({ signal }) {
    signal.addEventListener('abort', () => console.log(signal.reason.reason));
    setTimeout(explode, 1, 'from a timer');
    await once(signal, 'abort');
  },
  async stranded() {
    await new Promise((resolve) => setTimeout(() => resolve(explode('before resolve')), 1));
  },
  async deaf({ log }) {
    void Promise.reject('a string');
    await sleep(1_200);
    log('returned');
  },
  async declined() {
    void Promise.reject(new Error('stray'));
    await sleep(20);
    throw new Fail('card declined');
  },
  late() {
    setTimeout(() => {
      console.log('too late for the log');
      explode('after the end');
    }, 200);
  },
};

process.on('message', (message) => {
  if (message === 'listen') process.on('unhandledRejection', (error) => console.log(`host saw ${error}`));
  if (message === 'crash') explode('outside any task');
  process.send?.('done');
});
const careless = task('careless', (name: string, context) => handlers[name]?.(context));
await new Worker({ tasks: [careless] }).run();
