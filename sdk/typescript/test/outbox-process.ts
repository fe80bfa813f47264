// A producer or a relay for outbox-kills.test.ts. Usage: outbox-process.js ROLE DATABASE SERVER
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Outbox, Worker, task } from 'dtask';
import { Database } from './databases.js';

const [role, url, servers] = process.argv.slice(2) as [string, string, string];
const database = new Database(url);
const outbox = new Outbox({
  database: database.handle,
  client: new Client({ servers }),
  lease: '2s',
  poll: 20,
});
// The test's end closes the channel.
process.on('disconnect', () => process.exit(1)).send!('ready');
if (role === 'relay') await new Worker({ servers, tasks: [task('idle', () => {})], outbox }).run();
for (; role === 'producer'; await sleep(10)) {
  const order = async (connection: any) => {
    for (let left = 1 + Math.floor(Math.random() * 3); left > 0; left--) {
      const id = randomUUID();
      await database.query('INSERT INTO orders VALUES ($1) RETURNING id', [id], connection);
      // The relay treats the application's own ids differently from generated ones.
      await outbox.submit(connection, 'confirm', id, Math.random() < 0.5 ? { id: `order-${id}` } : {});
    }
    await sleep(Math.random() * 5);
  };
  await database.transaction(order, Math.random() < 0.25 ? 'ROLLBACK' : 'COMMIT');
}
