// Every retry rule against every way of wrapping an error, and the class that is stored for the error.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';
import { after, test } from 'node:test';
import { runInNewContext } from 'node:vm';
import * as sdk from 'dtask';
import { Again, Client, Fail, Retry, Worker, durable, task, type TaskFailed, type TaskOptions } from 'dtask';
import { attempt, startScheduler } from 'dtask/testing';
import { dtask } from './kit.js';

const require = createRequire(import.meta.url);
const dist = dirname(require.resolve('dtask'));
for (const path of Object.keys(require.cache)) if (path.startsWith(dist)) delete require.cache[path];
const copy: typeof sdk = require('dtask');

class Declined extends Error {}
class Batch extends AggregateError {}
const group = (...errors: unknown[]) => new AggregateError(errors, 'group');
const foreign = (name: string) => runInNewContext(`new ${name}('leaf')`);

type Action = 'fail' | 'retry' | 'retry after 7' | 'again after 7';
const RULES: Record<string, [make: () => unknown, TaskOptions, Action, errorClass?: string]> = {
  Fail: [() => new Fail('leaf'), {}, 'fail'],
  Retry: [() => new Retry(7, { cause: new Declined('leaf') }), { retryOn: [] }, 'retry after 7', 'Declined'],
  Again: [() => new Again(7), { noRetryOn: [Error] }, 'again after 7'],
  noRetryOn: [() => new Declined('leaf'), { noRetryOn: [Declined] }, 'fail', 'Declined'],
  retryOn: [() => new Declined('leaf'), { retryOn: [Declined] }, 'retry', 'Declined'],
  outsideRetryOn: [() => new RangeError('leaf'), { retryOn: [Declined] }, 'fail', 'RangeError'],
  copiedFail: [() => new (class Final extends copy.Fail {})('leaf'), {}, 'fail', 'Final'],
  copiedRetry: [() => new copy.Retry(7, { cause: foreign('URIError') }), {}, 'retry after 7', 'URIError'],
  copiedAgain: [() => new copy.Again(7), {}, 'again after 7'],
  foreignNoRetryOn: [() => foreign('TypeError'), { noRetryOn: [TypeError] }, 'fail', 'TypeError'],
  foreignRetryOn: [() => foreign('TypeError'), { retryOn: [TypeError] }, 'retry', 'TypeError'],
};
type Wrap = (error: unknown) => unknown;
const GROUPS: Record<string, Wrap> = {
  nothing: (error) => error,
  'Promise.any': (error) => Promise.any([Promise.reject(error), Promise.reject(error)]),
  'nested groups': (error) => group(new Again(1), new Batch([group(error)])),
  'a group of another realm': (error) => runInNewContext('new AggregateError([error])', { error }),
  'a circular group': (error) => {
    const circular = group(error);
    circular.errors.push(circular);
    return circular;
  },
};
const WRAPPERS: Record<string, Wrap> = {
  cause: (cause) => new Error('outer', { cause }),
  'a cause in a group': (cause) => group(new Error('outer', { cause: group(cause) })),
  'a suppressed error': (suppressed) => Object.assign(new Error('outer'), { suppressed }),
  'Promise.allSettled': async (error) =>
    new Error('outer', { cause: await Promise.allSettled([Promise.reject(error)]) }),
};

let types = 0;
async function tried(make: () => unknown, rules: TaskOptions = {}) {
  const handler = async () => Promise.reject(await make());
  const ended = await attempt(task(`type-${types++}`, handler, rules), undefined);
  const retry = ended.retryAfter ? `retry after ${ended.retryAfter}` : 'retry';
  return {
    ...ended,
    action: ended.againAfter ? `again after ${ended.againAfter}` : ended.isFinal ? 'fail' : retry,
  };
}

/** Each of these throws in its first 2 attempts, and has 1 retry. */
const functions = Object.entries(RULES).map(([name, [make, rules]]) =>
  durable(
    name,
    async ({ wrap, inStep }: { wrap: string; inStep: boolean }, flow) => {
      const body = async () => flow.context.attempt > 2 || Promise.reject(await GROUPS[wrap]!(make()));
      return inStep ? flow.step('pay', body, { anyInput: true }) : body();
    },
    { ...rules, retries: 1, backoff: { base: 1 } },
  ),
);
const MISLEADING = 'Visa: no (error class: Other)';
const decline = task(
  'decline',
  (isPlain: boolean) => Promise.reject(isPlain ? new Fail(MISLEADING) : new Declined('no')),
  { retries: 0 },
);
const QUOTED = 'no (error class: Declined)';
const quote = task('quote', () => Promise.reject(new Declined(QUOTED)), { retries: 0 });
const passes: string[] = [];
const replayed = durable('replayed', async (_: void, flow) => {
  const named = (name: string, message: string) => Object.assign(new Fail(message), { name });
  for (const error of [new Fail(MISLEADING), named('Carte refusée', 'no'), named('Declined', QUOTED)]) {
    await flow
      .step('pay', () => Promise.reject(error), { anyInput: true })
      .catch((it) => passes.push(String(it)));
  }
  return flow.call('child', decline, true).catch((it: TaskFailed) => `${it.errorClass} ${it.detail}`);
});
const uncaught = durable(
  'uncaught',
  async (source: 'step' | 'replay' | 'child', flow) => {
    if (source === 'child') await flow.call('child', decline, true);
    await flow
      .step('pay', () => Promise.reject(new Declined(MISLEADING)), { anyInput: true })
      .finally(() => source === 'replay' && flow.sleep('pause', 1));
  },
  { noRetryOn: [Declined] },
);

const scheduler = await startScheduler();
const client = new Client(scheduler);
const worker = new Worker({
  ...scheduler,
  tasks: [...functions, decline, quote, replayed, uncaught],
  notify: () => {},
});
void worker.run();
after(() => worker.stop().then(scheduler.stop));

for (const [name, wrap] of Object.entries(GROUPS)) {
  test(`every rule applies to an error in ${name}`, async () => {
    for (const [rule, [make, rules, ...expected]] of Object.entries(RULES)) {
      const { action, errorClass, error, againAfter } = await tried(() => wrap(make()), rules);
      assert.deepEqual(
        [rule, action, errorClass, error],
        [rule, expected[0], expected[1], againAfter ? '' : 'leaf'],
      );
    }
  });

  test(`every rule of a durable function applies to an error in ${name}`, async () => {
    const runs = functions.flatMap((type) =>
      [true, false].map(async (inStep) => {
        const [, , action, errorClass] = RULES[type.type]!;
        const job = await client.submit(type, { wrap: name, inStep });
        if (action === 'again after 7') return assert.equal(await job.result(), true);
        assert.equal((await client.wait(job.id)).attempts, action === 'fail' ? 1 : 2, type.type);
        await assert.rejects(job.result(), { detail: 'leaf', errorClass });
      }),
    );
    await Promise.all(runs);
  });
}

for (const [name, wrap] of Object.entries(WRAPPERS)) {
  test(`no rule applies to an error in ${name}`, async () => {
    for (const [rule, [make, rules]] of Object.entries(RULES)) {
      const { action } = await tried(() => new Error('outer'), rules);
      assert.equal((await tried(() => wrap(make()), rules)).action, action, rule);
    }
  });
}

test('the strongest member of a group decides, unless a rule names the group', async () => {
  const cases: [unknown, Action, TaskOptions?][] = [
    [group(new Retry(7), new Error(), new Fail()), 'fail'],
    [group(new Error(), new Retry(1), new Retry(7), new Again(9)), 'retry after 7'],
    [group(new Again(7), null), 'retry'],
    [group(), 'retry'],
    [group(new Declined(), new Error()), 'fail', { retryOn: [Declined] }],
    [group(new Error()), 'retry', { retryOn: [AggregateError] }],
    [group(new Fail()), 'fail', { retryOn: [AggregateError] }],
    [group(new Batch([new Retry(7)])), 'fail', { noRetryOn: [Batch] }],
  ];
  for (const [error, action, rules] of cases) assert.equal((await tried(() => error, rules)).action, action);
});

test('another class with the same name matches no rule', async () => {
  for (const Twin of Object.values({ Fail: class extends Error {}, Declined: class extends Error {} })) {
    assert.equal((await tried(() => new Twin(), { noRetryOn: [Declined] })).action, 'retry');
  }
  assert.ok(new copy.TimedOut() instanceof Fail && !(new copy.Fail() instanceof sdk.TimedOut));
});

test('a stored error is the message alone, and its text is not read as a class', async () => {
  const job = await client.submit(decline, false);
  await assert.rejects(job.result(), { detail: 'no', errorClass: 'Declined' });
  assert.doesNotMatch(
    dtask('task', 'get', job.id, '-o', 'json', '--server', scheduler.servers.join()),
    /error class/,
  );
  await assert.rejects((await client.submit(decline, true)).result(), {
    detail: MISLEADING,
    errorClass: undefined,
  });
});

test('a message that ends like its own class suffix stays whole', async () => {
  await assert.rejects((await client.submit(quote, undefined)).result(), {
    detail: QUOTED,
    errorClass: 'Declined',
  });
});

test("an uncaught error keeps a step's class, and is a TaskFailed for a child", async () => {
  for (const source of ['step', 'replay', 'child'] as const) {
    await assert.rejects((await client.submit(uncaught, source)).result(), {
      detail: /Visa: no \(error class: Other\)$/,
      errorClass: source === 'child' ? 'TaskFailed' : 'Declined',
    });
  }
});

test('the first pass and a replay see the same class', async () => {
  assert.equal(await (await client.submit(replayed, undefined)).result(), `undefined ${MISLEADING}`);
  const pass = [`Fail: ${MISLEADING}`, 'Carte refusée: no', `Declined: ${QUOTED}`];
  assert.deepEqual(passes, [...pass, ...pass]);
});
