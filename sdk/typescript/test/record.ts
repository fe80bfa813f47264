// Records data with the SDK and the binary of a release, for recorded.test.ts. Run it once, at the release's commit:
// `sdk/typescript/check node dist/record.js "$PWD/sdk/typescript/test/recorded/VERSION.tar.gz"`.
import { execFileSync } from 'node:child_process';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Outbox, configure, steps } from 'dtask';
import { Database, startPostgres } from './databases.js';
import { dtask, temporary } from './kit.js';
import { CLOCK, FOREIGN, LARGE, VALUES, openCluster, program, type Mode } from './recorded-tasks.js';

const archive = process.argv[2];
if (!archive) throw new Error('usage: record.js ARCHIVE');
// A stack in a task's log would name the folders of this machine.
Error.stackTraceLimit = 0;

const folder = temporary();
const app = program('release');
const { client, connect, skip, stop } = await openCluster(folder, app.tasks);
const typedInput = { due: CLOCK, id: '9007199254740993' };

for (const mode of Object.keys(VALUES) as Mode[]) {
  configure({ exactValues: mode === 'exact' });
  for (const [name, [sent]] of Object.entries(VALUES[mode])) {
    await client.submit(app.produce, [mode, name], { id: `result-${mode}-${name}` });
    await client.submit(app.receive, sent, { id: `input-${mode}-${name}`, at: later() });
  }
  await client.submit(app.stepValues, mode, { id: `steps-${mode}` });
  await client.submit(app.typed, typedInput, { id: `typed-${mode}`, at: later() });
  await client.submit(app.saver, undefined, { id: `saved-${mode}` });
  await skip('1s');
}
configure({ exactValues: false });
const foreign = ['--id', 'foreign', '--payload', FOREIGN, '--at', later().toISOString()];
dtask('submit', 'receive', ...foreign, '--server', connect.servers);

for (const it of app.journals) await client.submit<void, any>(it, undefined, { id: it.type });
await client.send('events', 'taken', { by: 'release' });
await client.send('events', 'buffered', ['early']);
await client.send('blobs', 'large', `${LARGE}?`);
await skip('1m');

const postgres = startPostgres();
const sqlite = new Database(join(folder, 'outbox.db'));
for (const database of [sqlite, new Database(postgres)]) {
  const outbox = new Outbox({ database: database.handle, client });
  await outbox.createTable();
  const workflow = steps()
    .add('a', app.work, 'step a')
    .add('b', app.work, 'step b', { after: ['a'] });
  const rows: [id: string, type: any, input: unknown, options?: object][] = [
    ['plain', app.work, 'plain', { queue: 'mail', priority: 7, retries: 2, timeout: '5m', tags: { a: 'b' } }],
    ['dependent', app.work, 'dependent', { afterTask: ['row-plain'] }],
    // In 0.4.0, the specs of these two have the entry `needs_dtask_0.3.0` in `notify`.
    ['unique', app.work, 'unique', { unique: 'key', onFinish: app.hook, notify: { default: 'none' } }],
    ['durable', app.inner, undefined],
    ['workflow', workflow, undefined],
    ['typed', app.typed, typedInput],
    ['large', app.large, LARGE],
  ];
  for (const [id, type, input, given] of rows) {
    const options = { id: `row-${id}`, ...given };
    const prepared = database === sqlite && (await outbox.prepare(type, input, options));
    await database.transaction((it) =>
      prepared ? prepared.insert(it) : outbox.submit(it, type, input, options),
    );
  }
  // The database's clock is the real one. A row from the future would never be due.
  await database.query(`UPDATE dtask_outbox SET due_ms = ${CLOCK.getTime()} RETURNING seq`);
}
await sqlite.query('PRAGMA wal_checkpoint(TRUNCATE)');
const dump = execFileSync('pg_dump', ['--inserts', '--no-owner', postgres], { encoding: 'utf8' });
// The other lines are comments, and settings that only some versions of PostgreSQL know.
writeFileSync(
  join(folder, 'outbox.sql'),
  dump.replace(/^(--|\\|SET |SELECT pg_catalog.set_config|$).*\n/gm, ''),
);

await stop();
writeFileSync(join(folder, 'effects.json'), JSON.stringify(app.effects));
const files = ['node', 'store', 'effects.json', 'outbox.db', 'outbox.sql'];
execFileSync('tar', ['--owner=0', '--group=0', '--numeric-owner', '-czf', archive, '-C', folder, ...files]);
rmSync(folder, { recursive: true });

/** A start time that the recording does not reach. */
function later(): Date {
  return new Date(CLOCK.getTime() + 3_600_000);
}
