// Who runs what, and who is silent.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { drain } from '../acts.js';
import { between, head, nothingHere, taskLink, unserved } from '../parts.js';
import { shape } from '../shape.js';
import { count, number, plain, query } from '../text.js';
import { duration, span } from '../time.js';

/** @typedef {import('../app.js').At} At */

/** @param {any} worker @param {At} at */
function row(worker, at) {
  const runs = (at.got.running?.executions ?? []).filter(
    (/** @type {any} */ row) => row.worker_id === worker.name,
  );
  const labels = Object.entries(worker.labels ?? {}).map(([name, value]) => `${name}=${value}`);
  return html`<tr>
    <td>
      ${shape(!worker.connected ? 'lost' : worker.draining ? 'paused' : worker.running ? 'running' : 'fine')}
    </td>
    <td class="subject">
      <a class="name" href="/executions${query({ worker: worker.name, from: '-24h' })}"
        ><bdi>${plain(worker.name)}</bdi></a
      >
      ${labels.length ? html`<span class="muted">${plain(labels.join(' '))}</span>` : nothing}
    </td>
    <td class="number right">
      <meter min="0" max=${worker.slots} .value=${worker.running} aria-label="Slots in use"></meter>
      ${number(worker.running)} of ${number(worker.slots)}
    </td>
    <td><bdi>${plain(worker.types.join(', '))}</bdi></td>
    <td class="muted">
      <bdi>${plain(worker.queues.join(', ') || 'all queues')}</bdi>
    </td>
    <td class="number ${worker.connected ? 'muted' : 'bad'}">
      ${worker.connected ? `${span(duration(worker.silent))} ago` : `${span(duration(worker.silent))} ago, disconnected`}${worker.draining ? ', draining' : ''}
    </td>
    <td class="grow">
      ${runs.slice(0, 3).map((/** @type {any} */ run) => html`${taskLink({ id: run.task_id })} <span class="muted">${between(run.started_at ?? run.opened_at, null, at)}</span> `)}
      ${runs.length > 3 ? html`<a href="/executions${query({ worker: worker.name, status: 'running' })}">and ${number(runs.length - 3)} more</a>` : nothing}
    </td>
    <td class="acts">
      ${
        worker.connected && !worker.draining
          ? html`<button @click=${() => at.act(drain(worker.name))}>Drain</button>`
          : nothing
      }
    </td>
  </tr>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Workers',
  calls: () => ({
    main: '/v1/workers',
    running: '/v1/executions?status=running&page_size=200',
  }),
  every: () => 2000,
  view(at) {
    const rows = at.got.main?.workers ?? [];
    const slots = rows.reduce(
      (/** @type {number} */ sum, /** @type {any} */ worker) => sum + worker.slots,
      0,
    );
    const taken = rows.reduce(
      (/** @type {number} */ sum, /** @type {any} */ worker) => sum + worker.running,
      0,
    );
    return html`${head('Workers', slots ? html`<span class="muted">${number(taken)} of ${count(slots, 'slot')} in use</span>` : nothing)}
    ${unserved(at)}
    ${
      rows.length
        ? html`<table class="list">
            <caption class="unseen">
              Workers
            </caption>
            <thead>
              <tr>
                <th scope="col"><span class="unseen">Status</span></th>
                <th scope="col">Worker</th>
                <th scope="col" class="right">Slots</th>
                <th scope="col">Types</th>
                <th scope="col">Queues</th>
                <th scope="col">Last heartbeat</th>
                <th scope="col">Running</th>
                <th scope="col"><span class="unseen">Actions</span></th>
              </tr>
            </thead>
            <tbody>
              ${rows.map((/** @type {any} */ worker) => row(worker, at))}
            </tbody>
          </table>`
        : nothingHere(
            'No workers are connected, so tasks cannot run. To start a worker:',
            `dtask work --server ${at.got.cluster?.nodes?.[0]?.grpc ?? 'HOST:7100'} --allow-exec`,
          )
    }`;
  },
  command: () => ['worker', 'list'],
};
