// The current SDK and binary read and finish what each release has stored. See record.ts and recorded-tasks.ts.
// If a test fails, fix the code. Do not record an archive again.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { Outbox, Worker, configure, task } from 'dtask';
import { Database, startPostgres } from './databases.js';
import { temporary, until } from './kit.js';
import { CLOCK, LARGE, VALUES, openCluster, program } from './recorded-tasks.js';
import './warnings.js';

const archives = join(import.meta.dirname, '../recorded');
const typedInput = { due: CLOCK, id: 9007199254740993n, lang: 'en' };
const old = (...names: string[]): string[] => names.map((name) => `${name} by release`);
const now = (...names: string[]): string[] => names.map((name) => `${name} by current`);

/** The result of each durable run. */
const RESULTS: Record<string, unknown> = {
  'by-input': [...old('escaped', 'pay 1', 'pay 2'), ...now('pay 3')],
  'by-order': [...old('plain 1', 'any 1', 'plain 2', 'any 2'), ...now('plain 3', 'any 3')],
  samples: true,
  guards: { added: false, kept: true },
  loop: [...old('count 2', 'page 0', 'page 1'), ...now('page 2')],
  'failed-steps': [
    ...old('Declined: class', 'Fail: fail', 'RangeError: tries'),
    'Declined: no (error class: Other)',
  ],
  'failed-run': [...old('before the failure'), ...now('after the failure')],
  sleep: [...old('before the sleep'), ...now('after the sleep')],
  events: [{ by: 'release' }, 'TimedOut', 'now', ['early']],
  children: [
    ...old('child', 'RangeError: refuse'),
    true,
    ...now('late child'),
    [...old('inner before'), ...now('inner after')],
  ],
  races: [
    { key: 'a', value: 'winner by release' },
    { key: 'b', value: 'late winner by current' },
  ],
  map: [old('item 1', 'item 2'), [...old('item 3'), ...now('late item'), ...old('item 4')]],
  blobs: [LARGE, `${LARGE}!`, `${LARGE}?`],
};
/** The compensations that are left in each of the two runs, in their order. */
const UNDONE = [
  ['undo last', 'undo first'],
  ['late undo 2', 'undo 1'],
];
/** The other steps and children that are left. */
const LEFT = [
  'pay 3',
  'plain 3',
  'any 3',
  'page 2',
  'after the failure',
  'after the sleep',
  'late child',
  'inner after',
  'late winner',
  'late item',
];

/** Unpacks an archive, and runs the current binary and worker on it. */
async function open(archive: string) {
  const folder = temporary();
  execFileSync('tar', ['-xzf', join(archives, archive), '-C', folder]);
  const app = program('current');
  const cluster = await openCluster(folder, app.tasks);
  const close = () => cluster.stop().then(() => rmSync(folder, { recursive: true }));
  return { folder, ...app, ...cluster, close };
}

for (const archive of readdirSync(archives)) {
  for (const exactValues of [false, true]) {
    describe(`${archive} with exactValues: ${exactValues}`, () => {
      let it: Awaited<ReturnType<typeof open>>;
      before(async () => {
        configure({ exactValues });
        it = await open(archive);
        const waiting = ['by-input', 'by-order', 'samples', 'guards', 'loop', 'failed-steps', 'events'];
        for (const id of [...waiting, 'compensations', 'blobs', 'steps-lenient', 'steps-exact']) {
          await it.client.send(id, 'go', 'now');
        }
        await it.client.retry('failed-run');
        // Finished tasks must not expire, so the clock moves only past the longest wait.
        await it.skip('25h');
      });
      after(() => it.close());
      const result = (id: string): Promise<unknown> => it.client.result(id, { timeout: '10s' });

      for (const [id, expected] of Object.entries(RESULTS)) {
        test(`the run ${id} finishes with the recorded results`, async () => {
          assert.deepEqual(await result(id), expected);
        });
      }

      test('an unfinished step keeps its idempotency key', async () => {
        const recorded: string[] = JSON.parse(readFileSync(join(it.folder, 'effects.json'), 'utf8'));
        for (const id of ['step-retry', 'started-step']) {
          assert.deepEqual(
            [await result(id)],
            recorded.filter((key) => key.startsWith(`${id}:`)),
          );
        }
      });

      test('the remaining compensations run, newest first, except the released ones', async () => {
        for (const id of ['compensations', 'compensating']) {
          await assert.rejects(result(id), { errorClass: 'Declined', detail: 'no' });
        }
        for (const names of UNDONE) {
          assert.deepEqual(
            it.effects.filter((name) => names.includes(name)),
            names,
          );
        }
      });

      test('only the remaining work runs, and only once', () => {
        assert.deepEqual(it.effects.toSorted(), [...LEFT, ...UNDONE.flat()].sort());
      });

      test("the journal reports a failed step's class apart from its message", async () => {
        const errors = [];
        for await (const { action, error, errorClass } of it.client.journal('failed-steps')) {
          if (action === 'failed') errors.push(`${errorClass ?? 'Fail'}: ${error}`);
        }
        assert.deepEqual(errors, RESULTS['failed-steps']);
      });

      for (const [mode, values] of Object.entries(VALUES)) {
        test(`values that were written in the ${mode} mode are read as before`, async () => {
          const steps = it.received.get(`steps-${mode}`) as Record<string, unknown>;
          for (const [name, [, read]] of Object.entries(values)) {
            const input = `input-${mode}-${name}`;
            assert.ok(it.received.has(input), input);
            const seen = {
              byWorker: it.received.get(input),
              byClient: (await it.client.get(input)).input,
              result: await result(`result-${mode}-${name}`),
              step: steps[name],
            };
            assert.deepEqual(
              { name, ...seen },
              { name, byWorker: read, byClient: read, result: read, step: read },
            );
          }
          assert.deepEqual(it.received.get(`typed-${mode}`), typedInput);
          assert.deepEqual(it.received.get(`saved-${mode}`), values['nested']![1]);
        });
      }

      test('a large integer from another language is read as the mode says', () => {
        assert.deepEqual(it.received.get('foreign'), { id: exactValues ? 9007199254740993n : 2 ** 53 });
      });
    });
  }

  for (const system of ['SQLite', 'PostgreSQL']) {
    test(`${archive}: the rows of an outbox in ${system} are relayed with their options`, async (t) => {
      const { folder, client, connect, skip, close, effects, received } = await open(archive);
      t.after(close);
      const database = new Database(system === 'SQLite' ? join(folder, 'outbox.db') : startPostgres());
      if (system === 'PostgreSQL') await database.query(readFileSync(join(folder, 'outbox.sql'), 'utf8'));
      const outbox = new Outbox({ database: database.handle, client });
      await outbox.createTable();
      const rows = () => database.query('SELECT task_id, error FROM dtask_outbox');
      const relay = new Worker({ ...connect, tasks: [task('idle', () => {})], outbox, notify: () => {} });
      void relay.run();
      await until(async () => (await rows()).every(({ error }) => error)).finally(() => relay.stop());
      assert.deepEqual(await rows(), []);

      await skip('1m');
      const { queue, priority, retries, timeout, tags } = await client.get('row-plain');
      assert.deepEqual([queue, priority, retries, timeout, tags], ['mail', 7, 2, 300_000, { a: 'b' }]);
      const ran = ['plain', 'dependent', 'unique', 'hook succeeded', 'inner before', 'step a', 'step b'];
      assert.deepEqual(effects.toSorted(), [...ran, 'large child'].sort());
      assert.deepEqual(received.get('row-typed'), typedInput);
      assert.equal(await client.result('row-large'), `${LARGE}!`);
    });
  }
}
