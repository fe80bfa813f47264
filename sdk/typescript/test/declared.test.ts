// The options that a task declares apply to every call, whether it passes the task or its name.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, durable, step, steps, task, type Outcome, type Policies } from 'dtask';
import { capture, startScheduler } from 'dtask/testing';

const DECLARED = {
  queue: 'bank',
  delivery: 'at_most_once',
  require: { region: 'eu', disk: 'hdd' },
  prefer: { zone: 'a' },
  tags: { team: 'pay' },
} as const;
const GIVEN: Policies = { require: { disk: 'ssd', region: undefined as never }, prefer: { rack: '7' } };
const MERGED = { require: { region: 'eu', disk: 'ssd' }, prefer: { zone: 'a', rack: '7' } };

const charge = task<number>('charge', () => {}, DECLARED);
const starter = durable('starter', async (isByName: boolean, flow) => {
  await flow.start('charge', isByName ? 'charge' : charge, 1, { ...GIVEN, tags: { user: 'ada' } } as never);
});
const stepped = step(() => 'stepped');
const inner = durable('inner', (_: void, flow) => flow.step('step', stepped));
const outer = durable('outer', (_: void, flow) => flow.call('child', 'inner', undefined));

const scheduler = await startScheduler({ tasks: [starter, inner, outer] });
const client = new Client(scheduler);
after(() => scheduler.stop());

/** The fields of a task that the client does not report. */
async function fieldsOf(id: string) {
  const response = await fetch(`${scheduler.page}/v1/tasks/${encodeURIComponent(id)}`);
  return (await response.json()) as Record<string, any>;
}

function policiesOf({ queue, delivery, require, prefer }: Record<string, unknown>) {
  return { queue, delivery, require, prefer };
}

for (const [how, type] of [
  ['the task', charge],
  ['its name', 'charge'],
] as const) {
  test(`a call with ${how} gets the declared options, and merges require, prefer and tags`, async () => {
    const options = { ...GIVEN, tags: { user: 'ada' } };
    const parent = await client.submit(starter, type === 'charge');
    let childId: string | undefined;
    while (!childId) for await (const change of client.journal(parent.id)) childId ??= change.childId;
    const jobs = [
      await client.submit(type, 1, options),
      ...(await client.submitMany(type, [1], options)),
      ...(await client.submitBatch([{ type, input: 1, require: GIVEN.require! }], {
        ...options,
        require: {},
      })),
      await client.schedule(`nightly-${typeof type}`, { every: '1d' }, type, 1, options),
      { id: childId },
    ];
    for (const { id } of jobs) {
      const fields = await fieldsOf(id);
      assert.deepEqual(policiesOf(fields), policiesOf({ ...DECLARED, ...MERGED }), id);
      assert.deepEqual([fields['tags'], fields['max_retries']], [{ team: 'pay', user: 'ada' }, 0], id);
    }
    const [step] = steps().add('a', type, 1, GIVEN as never).steps;
    assert.deepEqual(policiesOf(step!), policiesOf({ ...DECLARED, ...MERGED }));
  });
}

test('null removes a declared map, and undefined a declared tag', async () => {
  const untagged = await client.submit('charge', 1, { tags: { team: undefined as never, user: 'ada' } });
  assert.deepEqual((await client.get(untagged.id)).tags, { user: 'ada' });
  const { id } = await client.submit('charge', 1, { tags: null as never });
  assert.deepEqual((await client.get(id)).tags, {});
});

test('a durable function is durable by its name too', async () => {
  assert.equal(await (await client.submit('outer', undefined)).result(), 'stepped');
  assert.throws(() => steps().add('a', 'inner', undefined), /durable function inner cannot be a step/);
  await assert.rejects(client.submit('idle', 1, { onFinish: 'inner' }), /cannot be a hook/);
});

test('a hook gets its declared queue and retries by its name, and cannot lose another option', async (t) => {
  task<Outcome>('page', () => {}, { queue: 'alerts', retries: 2 });
  const recording = capture();
  t.after(recording.restore);
  await client.submit('idle', 1, { onFailure: 'page' });
  assert.deepEqual(recording.submitted[0]!.options, {
    onFailure: 'page',
    hookQueue: 'alerts',
    hookRetries: 2,
  });
  await assert.rejects(client.submit('idle', 1, { onFailure: 'charge' }), /cannot apply delivery/);
});

test('a step refuses a declared option that it cannot have, unless null leaves that out', () => {
  const limited = task('limited', () => {}, { deadline: '1h' });
  for (const type of [limited, 'limited']) {
    assert.throws(() => steps().add('a', type, undefined), /pass { deadline: null } to add/);
    assert.equal(steps().add('a', type, undefined, { deadline: null }).steps.length, 1);
  }
});

test('a name is refused if its declarations differ, but not if a module is loaded twice', async () => {
  const load = () => task('reloaded', () => {}, { retries: 1, onFailure: task<Outcome>('mail', () => {}) });
  load();
  load();
  assert.equal((await client.get((await client.submit('reloaded', 1)).id)).retries, 1);
  const other = task('reloaded', () => {}, { retries: 2 });
  await assert.rejects(client.submit('reloaded', 1), /declared more than once .* pass the task itself/);
  assert.equal((await client.get((await client.submit(other, undefined)).id)).retries, 2);
});
