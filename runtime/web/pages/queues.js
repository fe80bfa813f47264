// Lists the queues with their backlog, trends, limits and workers.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { historyOf, statsCall, statsNotice, TREND_HEADINGS, trendCells } from '../activity.js';
import { head, nothingHere, unserved } from '../parts.js';
import {
  blocked,
  limitTexts,
  listedQueues,
  oldestWait,
  QUEUE_CALLS,
  queueActions,
  queueNamed,
  stateOf,
  workerNames,
} from '../queue.js';
import { rangeName, rangeStart, rangeTabs } from '../ranges.js';
import { shape } from '../shape.js';
import { line, number, part, plain, query } from '../text.js';

/** @typedef {import('../app.js').At} At */

/** Each row has 3 sparklines, so further rows are drawn only on request. */
const ROWS = 100;

/** @param {At} at */
const scope = (at) => ({ from: rangeStart(at), byQueue: true });

/** @param {import('../schema.js').Queue} queue @param {import('../activity.js').History | undefined} data @param {At} at */
function row(queue, data, at) {
  const [icon, state] = stateOf(queue, at);
  const note = queue.paused?.note ? `: ${line(queue.paused.note, 80)}` : '';
  return html`<tr>
    <td class="queue-name">
      ${shape(icon, false)}
      <a class="name" href="/queues/${part(queue.name)}${query({ from: at.query.get('from') })}"
        ><bdi>${plain(queue.name)}</bdi></a
      >
      <small title=${note ? state + note : nothing}><bdi>${state}${note}</bdi></small>
    </td>
    <td class="right" data-name="Backlog">
      <a class="name" href="/tasks${query({ queue: queue.name, status: 'ready' })}">${number(queue.ready)}</a>
      ${queue.behind ? html`<small>${blocked(queue)}</small>` : nothing}
    </td>
    <td class="right" data-name="Waiting">
      <a class="name" href="/tasks${query({ queue: queue.name, status: 'waiting' })}"
        >${queue.waiting === null ? '–' : number(queue.waiting)}</a
      >
    </td>
    <td class="right" data-name="Oldest wait">${oldestWait(queue, at)}</td>
    <td class="right" data-name="Running">
      <a class="name" href="/executions${query({ queue: queue.name, status: 'running' })}"
        >${number(queue.running)}</a
      >
    </td>
    ${trendCells(data, queue.name)}
    <td class="queue-limits" data-name="Limits">
      ${limitTexts(queue).map((text) => html`<span>${text}</span> `)}
    </td>
    <td class="queue-workers" data-name="Served by">${workerNames(queue, at, 3)}</td>
    <td class="acts">${queueActions(queue, at)}</td>
  </tr>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Queues',
  calls: (at) => ({ ...QUEUE_CALLS, stats: statsCall(at, scope(at)) }),
  every: () => 2000,
  view(at) {
    const data = historyOf(at, scope(at));
    const names = [...new Set([...listedQueues(at).map(({ name }) => name), ...(data?.queues ?? [])])].sort();
    const showAll = () => {
      at.ui.all = true;
      at.draw();
    };
    return html`${head('Queues', rangeTabs(at))}${unserved(at)}${statsNotice(at)}
    ${
      names.length
        ? html`<table class="queues">
              <caption class="unseen">
                Queues
              </caption>
              <thead>
                <tr>
                  <th scope="col">Queue</th>
                  <th scope="col" class="right">Backlog</th>
                  <th scope="col" class="right">Waiting</th>
                  <th scope="col" class="right">Oldest wait</th>
                  <th scope="col" class="right">Running</th>
                  ${TREND_HEADINGS}
                  <th scope="col">Limits</th>
                  <th scope="col">Served by</th>
                  <th scope="col"><span class="unseen">Actions</span></th>
                </tr>
              </thead>
              <tbody>
                ${names.slice(0, at.ui.all ? undefined : ROWS).map((name) => row(queueNamed(at, name), data, at))}
              </tbody>
            </table>
            ${
              names.length > ROWS && !at.ui.all
                ? html`<button class="newer" @click=${showAll}>
                    Show ${number(names.length - ROWS)} more
                  </button>`
                : nothing
            }
            <p class="muted">
              The backlog is the number of runs that are ready to start. Waiting runs are delayed or paused,
              or wait for a retry or another task. Throughput, wait and failure rate cover the
              ${rangeName(at)}, and each trend is scaled to its own peak.
            </p>`
        : nothingHere(
            `No queue has been active in the ${rangeName(at)}. A queue exists as soon as a task uses it:`,
            'dtask submit --queue mail -- echo hello',
          )
    }`;
  },
  command: () => ['queue', 'list'],
  request: () => QUEUE_CALLS.main,
};
