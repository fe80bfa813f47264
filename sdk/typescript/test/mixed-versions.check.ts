// During a deploy, a process with the SDK of 0.3.0 reads the errors of workers with the current SDK.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as current from 'dtask';
import { startScheduler } from 'dtask/testing';
import { dtask } from './kit.js';

const release = join(import.meta.dirname, '../../build/releases/807a88ed/package.json');
const old: typeof current = await import(createRequire(release).resolve('dtask'));

const decline = current.task('decline', () => Promise.reject(new RangeError('no')));
const scheduler = await startScheduler({ tasks: [decline] });
const { servers } = scheduler;
after(scheduler.stop);

const cli = (...words: string[]) => dtask('--server', String(servers), ...words, '-o', 'json');
const read = (it: { error?: string; errorClass?: string }) => `${it.errorClass}: ${it.error}`;

for (const [name, sdk] of Object.entries({ old, current })) {
  test(`the ${name} SDK reads each error's class, and the stored text has none`, async (context) => {
    let report: (seen: string) => void;
    const hooked = new Promise<string>((resolve) => (report = resolve));
    const hook = sdk.task(`${name}-hook`, (outcome: current.Outcome) => report(read(outcome)));
    const next = sdk.task(`${name}-next`, (_: void, { upstreams }) => Object.values(upstreams).map(read));
    const parent = sdk.durable(`${name}-parent`, (_: void, flow) =>
      flow
        .call('child', 'decline', null, { retries: 0 })
        .catch((it: current.TaskFailed) => `${it.errorClass}: ${it.detail}`),
    );
    const worker = new sdk.Worker({ servers, tasks: [hook, next, parent] });
    const client = new sdk.Client({ servers });
    void worker.run();
    context.after(() => worker.stop());

    const job = await client.submit('decline', null, { retries: 0, onFailure: hook });
    const failure = { errorClass: 'RangeError', detail: 'no' };
    await assert.rejects(job.result(), failure);
    await assert.rejects(client.lastResult(job.id), failure);
    const seen = [await hooked];
    for await (const it of client.executions(job.id)) seen.push(read(it));

    const run = await client.submit(parent, undefined);
    seen.push(String(await run.result()));
    for await (const it of client.journal(run.id)) if (it.action === 'failed') seen.push(read(it));

    // The failed task has then left memory, so its error comes from the history database.
    while (!/"history_lag": *"?0/.test(cli('cluster', 'status'))) await sleep(50);
    const dependent = await client.submit(next, undefined, { afterTask: [job.id], onUpstreamFailure: 'run' });
    seen.push(...(await dependent.result()));
    assert.deepEqual(seen, Array(5).fill('RangeError: no'));

    await client.retry(job.id);
    await assert.rejects(client.result(job.id, { run: 2 }), { ...failure, run: 2 });
    await assert.rejects(client.result(job.id, { run: 1 }), { ...failure, run: 1 });
    assert.doesNotMatch(cli('task', 'get', job.id), /error class:/);
  });
}
