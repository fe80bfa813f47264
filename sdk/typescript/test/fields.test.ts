// Every field of proto/task_fields.txt can be set through the public options, and reaches a real scheduler.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { Client, durable, steps, task } from 'dtask';
import { startScheduler } from 'dtask/testing';

type Row = Record<'field' | 'applies' | 'step' | 'typescript' | 'example', string>;

const [header, ...cells] = readFileSync(`${process.env['DTASK_PROTO']}/task_fields.txt`, 'utf8')
  .match(/^\w.*/gm)!
  .map((line) => line.split(/ +/));
const rows = cells.map((row) => Object.fromEntries(header!.map((column, at) => [column, row[at]])) as Row);
const options = rows.filter((row) => !row.typescript.startsWith('('));

const ran: number[] = [];
const reindex = task('reindex', (edit: number) => void ran.push(edit), {
  key: 'document-7',
  overlap: 'buffer_latest',
  postponeMax: '25m',
});
const waits = durable('waits', () => {});
const scheduler = await startScheduler({ tasks: [reindex], clock: '2080-01-01T00:00:00Z' });
const client = new Client(scheduler);
after(() => scheduler.stop());

const stored = async (id: string): Promise<any> => (await fetch(`${scheduler.page}/v1/tasks/${id}`)).json();

const applying = (...kinds: string[]) => options.filter((row) => kinds.includes(row.applies));

/** The options that set these fields to their examples. `backoff.base` is a property of `backoff`. */
function given(fields: Row[]): any {
  const found: Record<string, object> = {};
  for (const { typescript, example } of fields) {
    const [name, inner] = typescript.split('.') as [string, string?];
    found[name] = inner ? { ...found[name], [inner]: JSON.parse(example) } : JSON.parse(example);
  }
  return found;
}

function assertExamples(found: Record<string, unknown>, fields: Row[]): void {
  for (const { field, example } of fields) assert.deepEqual(found[field], JSON.parse(example), field);
}

test('each option of a one-off task sets its field', async () => {
  await client.submit('unhandled', 1, { id: given(applying('once')).afterTask[0] });
  // A unique key cannot be combined with a debounce.
  for (const leftOut of [/^unique/, /^(overlap|postpone_max)$/]) {
    const fields = applying('all', 'once').filter((row) => !leftOut.test(row.field));
    assertExamples(await stored((await client.submit('unhandled', 1, given(fields))).id), fields);
  }
});

test('each option of a schedule sets its field', async () => {
  await scheduler.setCalendar('holidays', {});
  const cases = [['every'], ['cron', 'except'], ['cron', 'on_closed', 'business_day']] as const;
  for (const [kind, ...leftOut] of cases) {
    const when = applying('schedule', kind).filter((row) => !leftOut.some((it) => it === row.field));
    await client.schedule(kind, given(when), 'unhandled', 1, given(applying('all')));
    assertExamples(await stored(kind), [...applying('all'), ...when]);
  }
});

test('each option of a step sets its field', async () => {
  const fields = options.filter((row) => row.step !== '-');
  const first = steps().add('first', 'unhandled', 1);
  const workflow = first.add('second', 'unhandled', 2, { after: ['first'], ...given(fields) });
  assertExamples((await stored((await client.submit(workflow, undefined)).id)).steps[1], fields);
});

test('a submit sets the fields that are not options', async () => {
  const { id, type, payload } = await stored((await client.submit('unhandled', [7], { id: 'plain' })).id);
  const workflow = await stored((await client.submit(steps().add('only', 'unhandled', 1), undefined)).id);
  const flow = await stored((await client.submit(waits, undefined)).id);
  const found = { id, type, payload, steps: workflow.steps[0].name, durable: flow.durable };
  assert.deepEqual(found, { id: 'plain', type: 'unhandled', payload: [7], steps: 'only', durable: true });
  const others = rows.filter((row) => !options.includes(row)).map((row) => row.field);
  assert.deepEqual(Object.keys(found), others);
});

test('the getters of a class set the backoff', async () => {
  class Settings {
    get base() {
      return '13s';
    }
  }
  const { id } = await client.submit('unhandled', 1, { backoff: new Settings() });
  assert.equal((await stored(id)).backoff_base, '13s');
});

test('an error names the option, not its field', async () => {
  await assert.rejects(client.submit(reindex, 1, { retries: 2.7 }), { message: /^retries: 2.7 is not/ });
  await assert.rejects(client.submit(reindex, 1, { backoff: { max: NaN } }), { message: /^backoff.max: / });
  await assert.rejects(client.schedule('wrong', { cron: 5 as never }, reindex, 1), { message: /^cron: / });
  const misplaced = { cron: '@daily', overlap: 'allow' };
  await assert.rejects(client.schedule('wrong', misplaced, reindex, 1), /overlap .* last argument/);
});

test('a debounce runs the latest task no later than postponeMax', async () => {
  for (const edit of [0, 1, 2]) {
    await client.submit(reindex, edit, { at: `2080-01-01T00:${10 * edit + 15}:00Z` });
    assert.deepEqual(ran, []);
    await scheduler.skip('10m');
  }
  // Without `postponeMax`, the last task would wait until minute 35.
  assert.deepEqual(ran, [2]);
});
