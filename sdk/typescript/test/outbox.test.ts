// A task in the outbox reaches the cluster once if its transaction commits, and never otherwise.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { z } from 'zod';
import { Client, DTaskError, FolderStore, Outbox, WaitTimeout, Worker, steps, task } from 'dtask';
import type { ClientOptions, Middleware, SubmitOptions, Submitted, WorkerOptions } from 'dtask';
import { startScheduler, type Scheduler } from 'dtask/testing';
import { Database, openSqlite, startPostgres } from './databases.js';
import { dtask, freeAddress, isListening, kill, refusedBatch, start, temporary, until } from './kit.js';
import { warningsOf } from './warnings.js';

const folder = temporary();
const store = new FolderStore(join(folder, 'store'));
const large = 'x'.repeat(1_100_000);
const ran: unknown[] = [];
const runsOf = (input: unknown) => ran.filter((it) => it === input).length;
const note = task('note', (input: unknown) => (ran.push(input), input));
const charge = task('charge', (order: string) => assert.fail(`declined ${ran.push(order)}`), {
  delivery: 'at_most_once',
  queue: 'billing',
});
const typed = task('typed', ({ due }) => due.getUTCFullYear(), { schema: z.object({ due: z.date() }) });
const urls = { PostgreSQL: startPostgres(), SQLite: join(folder, 'shop.db') };

let scheduler: Scheduler;
before(async () => {
  scheduler = await startScheduler({ tasks: [note, charge, typed], store });
  dtask('cluster', 'settings', '--dedup-ids-max', '10', '--server', scheduler.servers[0]!);
});
after(async () => {
  await scheduler.stop();
  rmSync(folder, { recursive: true });
});

/** An empty outbox, and shortcuts for it. */
async function open(t: TestContext, url: string, options: ClientOptions = {}) {
  const database = new Database(url);
  const client = new Client({ servers: scheduler.servers, ...options });
  const outbox = new Outbox({ database: database.handle, client, poll: 10 });
  await outbox.createTable();
  await database.query('DELETE FROM dtask_outbox RETURNING seq');
  const log: string[] = [];
  const rows = () => database.query('SELECT * FROM dtask_outbox ORDER BY seq');
  return {
    database,
    client,
    outbox,
    log,
    rows,
    drained: () => until(async () => (await rows()).every(({ error }) => error)),
    add: (type: any, input: unknown, given?: SubmitOptions, end?: string): Promise<Submitted> =>
      database.transaction((it) => outbox.submit(it, type, input, given), end),
    insert: (id: string, spec: Uint8Array | string, tries = 0) =>
      database.query('INSERT INTO dtask_outbox (task_id, spec, tries) VALUES ($1, $2, $3) RETURNING seq', [
        id,
        spec,
        tries,
      ]),
    /** Makes the latest row look as if it had been due for this long. */
    age: (tries: number, minutes: number) =>
      database.query(
        `UPDATE dtask_outbox SET tries = ${tries}, due_ms = due_ms - ${minutes * 60_000}
         WHERE seq = (SELECT max(seq) FROM dtask_outbox) RETURNING seq`,
      ),
    relay(own: Partial<WorkerOptions> = {}) {
      const notify = (line: string) => log.push(line);
      const worker = new Worker({
        servers: scheduler.servers,
        tasks: [task('idle', () => {})],
        outbox,
        notify,
        ...own,
      });
      void worker.run();
      t.after(() => worker.stop());
      return worker;
    },
  };
}

/** A `TaskSpec` with an id, a type and a payload. */
function specOf(id: string, type: string, payload: string): Buffer {
  const varint = (n: number): number[] => (n < 128 ? [n] : [(n % 128) + 128, ...varint(n >> 7)]);
  const field = (tag: number, text: string) => [
    Buffer.from([tag, ...varint(text.length)]),
    Buffer.from(text),
  ];
  return Buffer.concat([...field(0x0a, id), ...field(0x1a, type), ...field(0x22, payload)]);
}

for (const [name, url] of Object.entries(urls)) {
  describe(name, () => {
    test('only a committed task runs, and its result waits for the commit and the relay', async (t) => {
      const { database, outbox, add, relay, rows } = await open(t, url);
      const undone = await add(note, `${name} undone`, {}, 'ROLLBACK');
      const [job, early] = await database.transaction(async (it) => {
        const job = await outbox.submit(it, note, `${name} done`);
        await assert.rejects(job.result({ timeout: 30 }), WaitTimeout);
        return [job, job.result()] as const;
      });
      await assert.rejects(job.result({ timeout: 30 }), /leave the outbox/);
      await assert.rejects(undone.result(), { reason: 'NOT_FOUND', message: /rolled back/ });
      relay();
      assert.deepEqual([await early, await job.lastResult()], [`${name} done`, `${name} done`]);
      assert.deepEqual([runsOf(`${name} undone`), await rows()], [0, []]);
    });

    test('a job never returns the result of an earlier task with its id', async (t) => {
      const { client, add, relay } = await open(t, url);
      const id = `${name}-reused`;
      await (await client.submit(note, 'earlier', { id })).result();
      const undone = await add(note, 'undone', { id }, 'ROLLBACK');
      for (const read of ['result', 'lastResult'] as const)
        await assert.rejects(undone[read](), { reason: 'NOT_FOUND', message: /rolled back/ });
      if (name === 'PostgreSQL')
        await assert.rejects((await add(note, 'earlier', { id }, 'ROLLBACK')).result(), /rolled back/);
      const conflicting = await add(note, 'later', { id });
      await assert.rejects(conflicting.result({ timeout: 30 }), WaitTimeout);
      const [repeat, workflow] = [
        await add(note, 'earlier', { id }),
        name === 'PostgreSQL' &&
          (await add(steps().add('a', note, 'step'), undefined, { id: `${id}-steps` })),
      ];
      relay();
      await assert.rejects(conflicting.result(), /ID_CONFLICT/);
      assert.equal(await repeat.result(), 'earlier');
      if (workflow) assert.equal(await workflow.lastResult(), 'step');
    });

    test('a job takes an edited task only if its own row has created it', async (t) => {
      const { client, add, relay, drained } = await open(t, url);
      const [earlier, own] = [`${name}-edited`, `${name}-edited-later`];
      await client.submit(note, 1, { id: earlier, in: '1h' });
      await client.update(earlier, { input: 2, when: { in: 0 } });
      await client.wait(earlier);
      await assert.rejects((await add(note, 3, { id: earlier }, 'ROLLBACK')).result(), /rolled back/);
      const job = await add(note, 4, { id: own, in: '1h' });
      relay();
      await drained();
      await client.update(own, { input: 5, when: { in: 0 } });
      assert.equal(await job.result(), 5);
    });

    test('an id that would move the task to another namespace inserts nothing', async (t) => {
      const { add, rows } = await open(t, url);
      await assert.rejects(add(note, 1, { id: 'order/7' }), /namespace order/);
      assert.deepEqual(await rows(), []);
    });

    test('a task keeps its declared options and its delay, and middleware runs at the insert', async (t) => {
      const tagging: Middleware = {
        submit: ({ options }, next) => ((options.tags['by'] = 'middleware'), next()),
      };
      const { client, add, relay, drained } = await open(t, url, { middleware: [tagging] });
      const job = await add(charge, `${name} order`);
      const began = Date.now();
      const later = await add(note, 'later', { in: '1h' });
      const ended = Date.now();
      relay();
      await assert.rejects(job.result(), /declined/);
      await drained();
      const { queue, tags } = await client.get(job.id);
      assert.deepEqual([queue, tags, runsOf(`${name} order`)], ['billing', { by: 'middleware' }, 1]);
      const at = (await client.get(later.id)).at!.getTime() - 3_600_000;
      assert.ok(began <= at && at <= ended);
    });

    test('bad input and a connection without a transaction are refused before the insert', async (t) => {
      const { database, outbox, add, rows } = await open(t, url);
      await assert.rejects(add(note, large), { reason: 'PAYLOAD_TOO_LARGE', message: /DTASK_STORE/ });
      await assert.rejects(add(typed, { due: 'soon' }), { reason: 'FIELD_INVALID' });
      for (const wrong of [{ id: 'order 17' }, { queue: ' a' }, { name: 'a\nb' }, { owner: 'a'.repeat(129) }])
        await assert.rejects(add(note, 1, wrong), { reason: 'FIELD_INVALID' });
      await assert.rejects(add(note, 1n), { name: 'ValueRefused' });
      await assert.rejects(add(note, 1, { retry: 1 } as never), /unknown option retry/);
      const idle = await database.transaction((it) => it);
      await assert.rejects(async () => outbox.submit(idle, note, 1), /not in a transaction/);
      assert.deepEqual(await rows(), []);
    });

    test('a row that comes back is accepted once, also if its id is forgotten or its task deleted', async (t) => {
      const { client, add, insert, relay, rows, drained } = await open(t, url);
      const inputs = ['generated', 'own', 'deleted', 'own deleted'].map((it) => `${name} ${it}`);
      const jobs = [];
      for (const it of inputs)
        jobs.push(await add(note, it, it.includes('own') ? { id: it.replaceAll(' ', '-') } : {}));
      const copies = await rows();
      relay();
      for (const job of jobs) await job.result();
      for (const { id } of jobs.slice(2)) await client.delete(id);
      for (const it of await client.submitMany(note, Array(100).fill(0))) await (it as Submitted).result();
      // A relay has died between its submit and its delete.
      for (const { task_id, spec } of copies) await insert(task_id, Buffer.from(spec), 1);
      await insert(`${name}-unsent`, specOf(`${name}-unsent`, 'note', `"${name} unsent"`), 1);
      await drained();
      assert.deepEqual(await rows(), []);
      assert.equal(await client.result(`${name}-unsent`), `${name} unsent`);
      for (const { id } of jobs.slice(0, 2)) await client.wait(id);
      for (const { id } of jobs.slice(2)) await assert.rejects(client.get(id), { reason: 'NOT_FOUND' });
      assert.deepEqual(inputs.map(runsOf), [1, 1, 1, 1]);
    });

    // The Python SDK has the same cases.
    test('a row is refused if history may have dropped its task', async (t) => {
      const { client, add, age, relay, rows, drained } = await open(t, url);
      const settings = (...words: string[]) =>
        dtask('cluster', 'settings', ...words, '--server', scheduler.servers[0]!);
      const decide = async (...cases: [tries: number, minutes: number, retain: any, isSent: boolean][]) => {
        const jobs = [];
        for (const [tries, minutes, retain] of cases) {
          jobs.push(await add(note, 1, { retain }));
          await age(tries, minutes);
        }
        const worker = relay();
        await drained();
        await worker.stop();
        const sent = await Promise.all(jobs.map(({ id }) => client.get(id).then(Boolean, () => false)));
        assert.deepEqual(
          sent,
          cases.map((it) => it[3]),
        );
      };
      await decide(
        [1, 180, undefined, true],
        [1, 180, '7d', true],
        [0, 180, '1h', true],
        [1, 40, '1h', true],
        [1, 55, '1h', false],
      );
      settings('--retain', '2h');
      t.after(() => settings('--reset', 'retain'));
      await decide([1, 100, undefined, true], [1, 180, 'forever', true], [1, 180, undefined, false]);
      assert.deepEqual(
        (await rows()).map((it) => it.error.split(':')[0]),
        Array(2).fill('OUTCOME_UNKNOWN'),
      );
    });

    test('refused rows keep their errors, are logged, and block no other row', async (t) => {
      const { add, insert, relay, rows, drained, log } = await open(t, url);
      const id = `${name}-twice`;
      await insert('large', specOf('large', 'note', large));
      await insert('huge', specOf('huge', 'note', large.repeat(16)));
      await insert('garbage', 'not a spec');
      await insert('empty', Buffer.alloc(0));
      await insert('latin1', Buffer.concat([specOf('latin1', 'note', '1'), Buffer.from('1201e9', 'hex')]));
      await insert("it's; --", specOf("it's; --", 'note', '1'));
      const orphan = await add(note, 1, { afterTask: ['nobody'] });
      for (const input of ['first', 'first', 'other']) await add(note, `${name} ${input}`, { id });
      const good = await add(typed, { due: new Date('2031-05-01') });
      relay();
      assert.equal(await good.result(), 2031);
      await drained();
      const reasons = (await rows()).map(({ error }) => error.split(':')[0].replace(/^\w+_TOO/, 'TOO'));
      const unreadable = Array(4).fill('FIELD_INVALID');
      assert.deepEqual(reasons, ['TOO_LARGE', 'TOO_LARGE', ...unreadable, 'UPSTREAM_UNKNOWN', 'ID_CONFLICT']);
      await until(() => log.filter((it) => it.includes('was refused')).length === 8);
      await assert.rejects(orphan.result(), /was refused: UPSTREAM_UNKNOWN/);
    });

    test('a task waits for an upstream row that another relay holds, and unique keys apply', async (t) => {
      const { database, add, relay, rows } = await open(t, url);
      const first = await add(note, `${name} upstream`);
      await database.query('UPDATE dtask_outbox SET tries = 1, due_ms = 9e15 RETURNING seq');
      const second = await add(note, `${name} downstream`, { afterTask: [first.id] });
      await add(note, 'holder', { unique: name, in: '1h' });
      const merged = await add(note, 'merged', { unique: name });
      relay();
      await assert.rejects(merged.result(), /unique key/);
      await until(async () => (await rows())[1].tries > 1);
      await database.query('UPDATE dtask_outbox SET due_ms = 0 RETURNING seq');
      assert.equal(await second.result(), `${name} downstream`);
    });

    test('a row has the format that the Python SDK writes and reads', async (t) => {
      const { client, add, insert, relay, rows, drained } = await open(t, url);
      await add('note', { order: 17 }, { id: 'vector', queue: 'mail', retries: 2 });
      const [{ task_id, spec, tries, due_ms, error }] = await rows();
      const expected = '0a06766563746f721a046e6f7465220c7b226f72646572223a31377d2a046d61696c880102';
      assert.deepEqual(
        [task_id, Buffer.from(spec).toString('hex'), tries, Number(due_ms) > 0, error],
        ['vector', expected, 0, true, null],
      );
      await insert(
        'from-python',
        Buffer.from('0a0b66726f6d2d707974686f6e1a046e6f7465220c7b226f72646572223a31387d', 'hex'),
      );
      relay();
      await drained();
      assert.deepEqual(
        [await client.result('vector'), await client.result('from-python')],
        [{ order: 17 }, { order: 18 }],
      );
    });
  });
}

describe('PostgreSQL only', () => {
  test('a pool, a wrapped pool and a submit that is not awaited insert nothing', async (t) => {
    const { database, outbox, rows } = await open(t, urls.PostgreSQL);
    const pool = database.handle as pg.Pool;
    // @ts-expect-error The types refuse a pool too.
    assert.throws(() => outbox.submit(pool, note, 1), /a Pool would write outside/);
    await assert.rejects(outbox.submit({ query: pool.query.bind(pool) }, note, 1), /not in a transaction/);
    const connection: pg.PoolClient = await pool.connect();
    await connection.query('BEGIN');
    const late = assert.rejects(outbox.submit(connection, note, 1), /not in a transaction/);
    await connection.query('ROLLBACK; BEGIN');
    await late;
    await connection.query('COMMIT');
    connection.release();
    assert.deepEqual(await rows(), []);
    assert.throws(() => new Outbox({ database: new pg.Client() as never }), /must be a Pool/);
  });

  test('a workflow with a large input is relayed after the connections were dropped', async (t) => {
    const { add, relay, log } = await open(t, `${urls.PostgreSQL}&application_name=dropped`, { store });
    relay();
    await (await add(note, 'before the drop')).result();
    const drop =
      "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = 'dropped'";
    await new Database(urls.PostgreSQL).query(drop);
    await until(() => log.some((it) => it.includes('cannot use the database')));
    const job = await add(steps().add('only', note, large), undefined);
    assert.ok((await job.lastResult()) === large);
  });

  test('a relay that was frozen past its lease does not send its claim', async (t) => {
    const { database, client, insert, relay, drained } = await open(t, urls.PostgreSQL);
    const pool = database.handle as pg.Pool;
    const server = ['--server', scheduler.servers[0]!];
    const query = async (sql: string, values?: unknown[]) => {
      const result = await pool.query(sql, values);
      if (result.command !== 'UPDATE' || result.rows[0]?.tries !== 1) return result;
      // While this process is blocked, another relay submits the task, and an operator deletes it.
      dtask('submit', 'unserved', '--id', 'frozen', '--payload', '1', ...server);
      dtask('task', 'delete', 'frozen', ...server);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000);
      return result;
    };
    await client.queues();
    await insert('frozen', specOf('frozen', 'unserved', '1'));
    relay({
      outbox: new Outbox({ database: { query, totalCount: 0, on() {}, off() {} }, client, lease: '2s' }),
    });
    await drained();
    await assert.rejects(client.get('frozen'), { reason: 'NOT_FOUND' });
  });

  test('a full namespace delays only its own rows, which keep their namespace', async (t) => {
    const { client, add, relay, rows, log } = await open(t, urls.PostgreSQL);
    const quota = (size: string) =>
      dtask('cluster', 'settings', '--namespace-quota', `shop=${size}`, '--server', scheduler.servers[0]!);
    quota('1MiB');
    const fillers = client.submitBatch(
      [1, 2, 3].map((at) => ({
        type: 'unserved',
        input: large.slice(0, 900_000),
        id: `shop/${at}`,
        queue: 'shop/a',
      })),
    );
    const refusals = (await refusedBatch(fillers))
      .filter((it) => it instanceof DTaskError)
      .map((it) => it.reason);
    assert.deepEqual(refusals, ['QUEUE_FULL']);
    process.env['DTASK_NAMESPACE'] = 'shop';
    await add(note, 'in shop', { id: 'mine' }).finally(() => delete process.env['DTASK_NAMESPACE']);
    const other = await add(note, 'outside');
    relay();
    assert.equal(await other.result(), 'outside');
    await until(() => log.some((it) => it.includes('QUEUE_FULL')));
    quota('1GiB');
    await until(async () => (await rows()).length === 0);
    assert.equal(await client.result('shop/mine'), 'in shop');
  });
});

describe('SQLite only', () => {
  test('a submit in a synchronous transaction has inserted or thrown when it returns', async (t) => {
    const waiting: Middleware = {
      submit: async ({ inputs }, next) => (inputs[0] === 'wait' && (await sleep(1)), next()),
    };
    const { database, outbox, rows, relay } = await open(t, urls.SQLite, { store, middleware: [waiting] });
    const db = database.handle as ReturnType<typeof openSqlite>;
    const begin = (body: () => Submitted): Submitted => {
      if (db.transaction) return db.transaction(body)();
      db.exec('BEGIN');
      try {
        return body();
      } finally {
        db.exec('COMMIT');
      }
    };
    const direct = begin(() => outbox.submit(db, typed, { due: new Date('2031-05-01') }));
    assert.throws(() => begin(() => outbox.submit(db, typed, {} as never)), { reason: 'FIELD_INVALID' });
    const warnings = await warningsOf(async () => {
      for (const input of ['wait', large])
        assert.throws(() => begin(() => outbox.submit(db, note, input)), /outbox.prepare/);
      await database.transaction(() => sleep(20));
    });
    assert.deepEqual([warnings, (await rows()).length], [[], 1]);
    const prepared = await Promise.all(['wait', large].map((it) => outbox.prepare(note, it)));
    const jobs = prepared.map((it) => begin(() => it.insert(db)));
    relay();
    assert.ok(
      (await direct.result()) === 2031 &&
        (await jobs[0]!.result()) === 'wait' &&
        (await jobs[1]!.result()) === large,
    );
  });

  for (const isShared of [true, false]) {
    test(`a relay on ${isShared ? 'the same' : 'another'} connection leaves an open transaction alone`, async (t) => {
      const { database, outbox, add, relay, client } = await open(t, urls.SQLite);
      const committed = await add(note, 'committed');
      const application = isShared ? database : new Database(urls.SQLite);
      const undone = await application.transaction(async (it) => {
        const job = outbox.submit(it, note, 'undone');
        relay({ name: `relay-${isShared}` });
        await until(async () => (await client.workers()).some((it) => it.name === `relay-${isShared}`));
        await sleep(100);
        return job;
      }, 'ROLLBACK');
      await committed.result();
      await assert.rejects(client.get(undone.id), { reason: 'NOT_FOUND' });
      assert.equal((await database.query('PRAGMA busy_timeout'))[0].timeout, 60_000);
    });
  }
});

test('history decides about a row that comes back after the cluster has freed its id', async (t) => {
  const past = await startScheduler({ clock: new Date(Date.now() - 3 * 3_600_000), tasks: [note] });
  const { client, add, age, insert, relay, rows, drained } = await open(t, urls.SQLite, {
    servers: past.servers,
  });
  t.after(() => past.stop());
  const jobs = [
    await add(note, 'old'),
    await add(note, 'old deleted'),
    await add(note, 'old own', { id: 'own' }),
  ];
  const copies = await rows();
  const ids = { restored: randomUUID(), 'restored own': 'a', reused: randomUUID(), 'reused own': 'b' };
  for (const [input, id] of Object.entries(ids)) jobs.push(await client.submit(note, input, { id }));
  const worker = relay();
  for (const job of jobs) await job.result();
  await worker.stop();
  await client.delete(jobs[1]!.id);
  const probe = () => client.submit('probe', {}, { id: 'probe' });
  await client.cancel((await probe()).id);
  await past.skip('2h');
  // The cluster frees ids in the background, oldest first.
  await until(async () => (await probe()).created);
  for (const { task_id, spec } of copies) await insert(task_id, Buffer.from(spec), 1);
  // Two rows come from a backup, and two new ones reuse the id of an earlier task.
  for (const [input, tries, minutes] of [
    ['restored', 0, 180],
    ['restored own', 0, 180],
    ['reused', 1, 1],
    ['reused own', 0, 60],
  ] as const) {
    await add(note, input, { id: ids[input] });
    await age(tries, minutes);
  }
  relay();
  await drained();
  assert.deepEqual(
    (await rows()).map((it) => [it.task_id, it.error.split(':')[0]]),
    ['own', 'a', ids.reused].map((id) => [id, 'OUTCOME_UNKNOWN']),
  );
  for (const id of Object.values(ids)) await client.wait(id);
  assert.deepEqual(Object.keys(ids).map(runsOf), [1, 1, 1, 2]);
  assert.deepEqual(['old', 'old deleted', 'old own'].map(runsOf), [1, 1, 1]);
  assert.ok((await client.get(jobs[0]!.id)).createdAt.getTime() < Date.now() - 2 * 3_600_000);
  await assert.rejects(client.get(jobs[1]!.id), { reason: 'NOT_FOUND' });
});

test('a job that was rolled back does not take an equal task whose id has become free', async (t) => {
  const own = await startScheduler({ clock: '2026-03-02T00:00:00Z', tasks: [note] });
  t.after(own.stop);
  const { client, add, relay } = await open(t, urls.SQLite, { servers: own.servers });
  await (await client.submit(note, 'daily', { id: 'daily' })).result();
  const probe = () => client.submit('probe', {}, { id: 'probe' });
  await client.cancel((await probe()).id);
  await own.skip('1d');
  // The cluster frees ids in the background, oldest first.
  await until(async () => (await probe()).created);
  const undone = await add(note, 'daily', { id: 'daily' }, 'ROLLBACK');
  await assert.rejects(undone.result(), { reason: 'NOT_FOUND', message: /rolled back/ });
  const job = await add(note, 'daily', { id: 'daily' });
  assert.equal(await job.progress(), undefined);
  const worker = relay();
  assert.deepEqual([await job.result(), runsOf('daily')], ['daily', 2]);
  await worker.stop();
});

/** Starts a secured node with this history database. Returns a function that creates access files for it. */
async function serve(t: TestContext, history: string): Promise<(...scope: string[]) => string> {
  const [own, grpc, http] = [temporary(), await freeAddress(), await freeAddress()];
  const key = join(own, 'key');
  dtask('cluster', 'key', key);
  const places = ['--data', join(own, 'data'), '--peer', `1=${grpc}`, '--grpc', grpc, '--http', http];
  const node = start('serve', '--id', '1', '--cluster-key', key, '--history', history, ...places);
  t.after(() => kill(node).then(() => rmSync(own, { recursive: true })));
  await until(() => isListening(grpc));
  return (...scope) => {
    dtask(
      'token',
      'create',
      'app',
      ...scope,
      '--out',
      join(own, 'access'),
      '--cluster-key',
      key,
      '--server',
      grpc,
    );
    return join(own, 'access');
  };
}

test('a submit token relays without history, and a type that it forbids blocks no other', async (t) => {
  const access = (await serve(t, 'none'))('--role', 'submit', '--type', 'note');
  const { client, database, add, age, insert, relay, rows, drained } = await open(t, urls.SQLite, {
    servers: undefined,
    access,
  });
  for (const tries of [0, 1]) {
    for (const type of ['charge', 'note']) await insert(type + tries, specOf(type + tries, type, '1'), tries);
  }
  await add(note, 1, { id: 'old' });
  await age(1, 55);
  // Resends that fail have kept this row's `due_ms` recent.
  await add(note, 1, { id: 'resent' });
  await database.query(
    "UPDATE dtask_outbox SET tries = 99, first_try_ms = due_ms - 55 * 60000 WHERE task_id = 'resent' RETURNING seq",
  );
  relay();
  await drained();
  const refused = (await rows()).map((it) => `${it.task_id} ${it.error.split(':')[0]}`);
  const unknown = ['old OUTCOME_UNKNOWN', 'resent OUTCOME_UNKNOWN'];
  assert.deepEqual(refused, ['charge0 FORBIDDEN', 'charge1 FORBIDDEN', ...unknown]);
  assert.deepEqual(
    (await rows()).slice(0, 2).map((it) => it.first_try_ms !== null),
    [true, false],
  );
  for (const id of ['note0', 'note1']) assert.equal((await client.get(id)).input, 1);
  const job = await add(note, 2, { id: 'chosen' });
  await drained();
  await client.cancel(job.id);
  await assert.rejects(job.result(), { name: 'TaskFailed', status: 'cancelled' });
});

test('while history is unavailable, new rows are relayed and rows that were claimed before wait', async (t) => {
  const access = (await serve(t, urls.PostgreSQL.replace('/postgres?', '/missing?')))('--role', 'submit');
  const { insert, relay, rows, log } = await open(t, urls.SQLite, { servers: undefined, access });
  for (const tries of [1, 0]) await insert(`try${tries}`, specOf(`try${tries}`, 'note', '1'), tries);
  relay();
  await until(() => log.some((it) => it.includes('HISTORY_UNAVAILABLE')));
  assert.deepEqual(
    (await rows()).map((it) => [it.task_id, it.tries, it.due_ms, it.error]),
    [['try1', 1, 0, null]],
  );
});
