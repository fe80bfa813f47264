import { Again, Fail, task } from 'dtask';

// sidekiq_options queue: 'mail', retry: 25
export const welcome = task(
  'welcome',
  (address: string) => {
    if (!address.includes('@')) throw new Fail(`invalid address: ${address}`); // straight to the dead set
    return `welcomed ${address}`;
  },
  { queue: 'mail', retries: 25, backoff: { base: '15s', max: '24h' } },
);

// Sidekiq::IterableJob: after a deployment or a rate limit it goes on at its cursor.
export const digest = task('digest', (users: string[], { saved, save, progress, signal, log, attempt }) => {
  for (let cursor = Number(saved ?? 0); cursor < users.length; cursor++) {
    signal.throwIfAborted();
    if (cursor === 2 && attempt === 1) throw new Again('1s'); // the mail provider says 429
    log('a digest for', users[cursor]);
    save(cursor + 1);
    progress((100 * (cursor + 1)) / users.length);
  }
  return `resumed at ${saved ?? 0} of ${users.length}`;
});
