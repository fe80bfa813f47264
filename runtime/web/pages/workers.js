// Who runs what, and who is silent.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { drain } from '../acts.js';
import { filterBar, workFields } from '../filters.js';
import { taskOf } from '../identity.js';
import { between, columns, head, nothingHere, taskLink, unserved } from '../parts.js';
import { shape } from '../shape.js';
import { count, number, plain, query } from '../text.js';
import { duration, span } from '../time.js';

/** @typedef {import('../app.js').At} At */

/** @typedef {import('../schema.js').Worker} Worker */

const SHOWN = 3;

/** @param {Worker} worker @param {URLSearchParams} filters */
function matches(worker, filters) {
  const [type, queue, name] = ['type', 'queue', 'worker'].map((field) => filters.get(field));
  const serves = (/** @type {string} */ own) =>
    own === queue || (own.endsWith('/*') && !!queue?.startsWith(own.slice(0, -1)));
  return (
    (!type || worker.types.includes(type)) &&
    (!queue || !worker.queues.length || worker.queues.some(serves)) &&
    (!name || worker.name === name)
  );
}

/** @param {any} worker @param {At} at */
function row(worker, at) {
  const runs = (at.got.running?.executions ?? []).filter(
    (/** @type {any} */ row) => row.worker_id === worker.name,
  );
  const silent = !worker.connected ? ', disconnected' : worker.unresponsive ? ', not responding' : '';
  const labels = Object.entries(worker.labels ?? {}).map(([name, value]) => `${name}=${value}`);
  return html`<tr>
    <td>${shape(silent ? 'lost' : worker.draining ? 'paused' : worker.running ? 'running' : 'fine')}</td>
    <td class="subject">
      <a class="name" href="/executions${query({ worker: worker.name, from: '-24h' })}"
        ><bdi>${plain(worker.name)}</bdi></a
      >
      ${labels.length ? html`<span class="muted below">${plain(labels.join(' '))}</span>` : nothing}
    </td>
    <td class="number">
      <meter min="0" max=${worker.slots} .value=${worker.used_slots} aria-label="Slots in use"></meter>
      ${number(worker.used_slots)} of ${number(worker.slots)}
    </td>
    <td class="types">
      ${worker.types.map((/** @type {string} */ type) => html`<a class="tag" href="/executions${query({ worker: worker.name, type, from: '-24h' })}"><bdi>${plain(type)}</bdi></a>`)}
    </td>
    <td class="muted">
      <bdi>${plain(worker.queues.join(', ') || 'all queues')}</bdi>
    </td>
    <td class="number ${silent ? 'bad' : 'muted'}" data-name="heartbeat">
      ${span(duration(worker.silent))} ago${silent}${worker.draining ? ', draining' : ''}
    </td>
    <td class="grow busy">
      ${runs.slice(0, SHOWN).map(
        (/** @type {import('../schema.js').Execution} */ run) =>
          html`<div>
            ${taskLink(taskOf(run))}
            <span class="muted"
              >in <bdi>${plain(run.queue)}</bdi>, ${between(run.started_at ?? run.opened_at, null, at)}</span
            >
          </div>`,
      )}
      ${worker.running > Math.min(SHOWN, runs.length) ? html`<a href="/executions${query({ worker: worker.name, status: 'running' })}">View all ${number(worker.running)}</a>` : nothing}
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
    queues: '/v1/queues',
  }),
  every: () => 2000,
  view(at) {
    /** @type {Worker[]} */
    const all = at.got.main?.workers ?? [];
    const rows = all.filter((worker) => matches(worker, at.query));
    const fields = workFields({ ...at, got: { ...at.got, workers: at.got.main } }, []);
    const slots = rows.reduce(
      (/** @type {number} */ sum, /** @type {any} */ worker) => sum + worker.slots,
      0,
    );
    const taken = rows.reduce(
      (/** @type {number} */ sum, /** @type {any} */ worker) => sum + worker.used_slots,
      0,
    );
    return html`${head('Workers', slots ? html`<span class="muted">${number(taken)} of ${count(slots, 'slot')} in use</span>` : nothing)}
    ${all.length ? filterBar(at, fields) : nothing} ${unserved(at)}
    ${
      rows.length
        ? html`<table class="list workers">
            <caption class="unseen">
              Workers
            </caption>
            ${columns(['?Status', 'Worker', 'Slots', 'Types', 'Queues', 'Last heartbeat', 'Running', '?Actions'])}
            <tbody>
              ${rows.map((/** @type {any} */ worker) => row(worker, at))}
            </tbody>
          </table>`
        : all.length
          ? nothingHere('No workers match these filters.')
          : nothingHere(
              'No workers are connected, so tasks cannot run. To start a worker:',
              `dtask work --server ${at.got.cluster?.nodes?.[0]?.grpc ?? 'HOST:7100'} --allow-exec`,
            )
    }`;
  },
  request: () => '/v1/workers',
  command: () => ['worker', 'list'],
};
