// Where work piles up, and who could take it.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { limit, restOfQueue } from '../acts.js';
import { head, nothingHere, unserved, when } from '../parts.js';
import { shape } from '../shape.js';
import { line, number, plain, query } from '../text.js';

/** @typedef {import('../app.js').At} At */

/** Workers that serve a queue. @param {At} at @param {string} name */
const servants = (at, name) =>
  (at.got.workers?.workers ?? []).filter(
    (/** @type {any} */ worker) =>
      worker.connected && (!worker.queues.length || worker.queues.includes(name)),
  );

/** @param {any} queue @param {At} at */
function row(queue, at) {
  const rest = restOfQueue(queue.name);
  const workers = servants(at, queue.name);
  const most = queue.concurrency ?? queue.limit;
  const setLimit = (/** @type {Event} */ event) => {
    const text = /** @type {HTMLInputElement} */ (event.target).value.trim();
    /** @type {HTMLInputElement} */ (event.target).value = most ? String(most) : '';
    if (text !== String(most ?? '') && (text === '' || Number(text) > 0))
      at.act(limit(queue.name, Number(text) || undefined));
  };
  return html`<tr class=${queue.paused ? 'resting' : ''}>
    <td>
      ${shape(queue.paused ? 'paused' : queue.ready && !workers.length ? 'late' : queue.running ? 'running' : 'ready')}
    </td>
    <td class="subject">
      <a class="name" href="/tasks${query({ queue: queue.name, status: 'pending' })}"
        ><bdi>${plain(queue.name)}</bdi></a
      >
    </td>
    <td class="number right" data-name="ready">
      ${number(queue.ready)}
      ${
        queue.behind
          ? html`<span class="muted" title="Runs blocked by other runs with the same concurrency key">
              + ${number(queue.behind)}</span
            >`
          : nothing
      }
    </td>
    <td class="moment">${when(queue.oldest_ready_at, at)}</td>
    <td class="number right" data-name="running">${number(queue.running)}</td>
    <td class="right" data-name="concurrency limit">
      <input
        class="few"
        inputmode="numeric"
        .value=${most ? String(most) : ''}
        placeholder="none"
        aria-label="Concurrency limit of ${plain(queue.name)}"
        @change=${setLimit}
      />
    </td>
    <td class="grow">
      ${
        queue.paused
          ? html`paused since ${when(queue.paused.since, at)}
            ${queue.paused.note ? html`· <bdi>${line(queue.paused.note, 80)}</bdi>` : nothing}`
          : workers.length
            ? html`<span class="muted"
                >${workers
                  .slice(0, 4)
                  .map((/** @type {any} */ worker) => plain(worker.name))
                  .join(', ')}${workers.length > 4 ? ` and ${workers.length - 4} more` : ''}</span
              >`
            : html`<span class="bad">No connected workers</span>`
      }
    </td>
    <td class="acts">
      <button @click=${() => at.act(queue.paused ? rest.resume : rest.pause)}>
        ${queue.paused ? 'Resume' : 'Pause'}
      </button>
      ${queue.paused ? html`<button @click=${() => at.act(rest.note)}>Edit note</button>` : nothing}
    </td>
  </tr>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Queues',
  calls: () => ({ main: '/v1/queues', workers: '/v1/workers' }),
  every: () => 2000,
  view(at) {
    const rows = at.got.main?.queues ?? [];
    return html`${head('Queues')}${unserved(at)}
    ${
      rows.length
        ? html`<table class="list">
            <caption class="unseen">
              Queues
            </caption>
            <thead>
              <tr>
                <th scope="col"><span class="unseen">Status</span></th>
                <th scope="col">Queue</th>
                <th scope="col" class="right">Ready</th>
                <th scope="col">Waiting since</th>
                <th scope="col" class="right">Running</th>
                <th scope="col" class="right">Concurrency limit</th>
                <th scope="col">Workers</th>
                <th scope="col"><span class="unseen">Actions</span></th>
              </tr>
            </thead>
            <tbody>
              ${rows.map((/** @type {any} */ queue) => row(queue, at))}
            </tbody>
          </table>`
        : nothingHere(
            'No active queues. A queue is listed while it has ready or running tasks, is paused or has a limit. To pause a queue:',
            "dtask queue pause mail --note 'the relay is down'",
          )
    }`;
  },
  command: () => ['queue', 'list'],
};
