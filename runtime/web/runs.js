// A task's runs: a chart of the latest ones, and a paged table of all.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { between, columns, partial, runPath, when } from './parts.js';
import { standing } from './shape.js';
import { strip } from './strip.js';
import { count, line, number, part, query } from './text.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./schema.js').Run} Run */

const PAGE_SIZE = 10;
const COLUMNS = [
  'Run',
  'Status',
  'Cause',
  'Fire time',
  '>Wait',
  '>Duration',
  '>Attempts',
  'Error or reason',
  '?Log',
];

/** The tokens of the pages that lead to the displayed one. @param {At} at @returns {string[]} */
const tokens = (at) => (at.ui.runPages ??= []);

/** @param {At} at */
export const runsCall = (at) =>
  `/v1/tasks/${part(at.params.id)}/runs${query({ order_by: 'run desc', page_size: PAGE_SIZE, page_token: tokens(at).at(-1) })}`;

/**
 * Whether the time from `scheduled_for` to `started_at` was spent waiting. A manual retry and a backfill have
 * a fire time from before they were requested, and `started_at` is the start of the latest attempt.
 * @param {Run} run
 */
export const hasWait = (run) =>
  !!run.started_at && run.attempts === 1 && run.cause !== 'retry' && run.cause !== 'backfill';

/** @param {Run} run @param {At} at @param {boolean} chosen */
const row = (run, at, chosen) =>
  html`<tr class=${chosen ? 'chosen' : ''}>
    <td>
      <a class="name" href=${runPath(run.task_id, run.run)} aria-current=${chosen ? 'true' : nothing}
        >run ${number(run.run)}</a
      >
    </td>
    <td>${standing(run.status ?? '')}</td>
    <td class="muted">${run.cause === 'retry' ? `retry of run ${run.retry_of}` : run.cause}</td>
    <td class="moment">${when(run.scheduled_for, at)}</td>
    <td class="number right" data-name="waited">
      ${hasWait(run) ? between(run.scheduled_for, run.started_at, at) : nothing}
    </td>
    <td class="number right" data-name="ran">${between(run.started_at, run.finished_at, at)}</td>
    <td class="number right" data-name="attempts">${run.attempts ? number(run.attempts) : nothing}</td>
    <td class="grow reason" data-says=${line(run.reason, 400)}>${line(run.reason)}</td>
    <td class="acts">
      ${run.execution_id ? html`<a class="button" href=${runPath(run.task_id, run.run)}>Log</a>` : nothing}
    </td>
  </tr>`;

/**
 * @param {import('./schema.js').ListRunsResponse | undefined} page  the response to `runsCall`
 * @param {At} at @param {number} [chosen]  the run whose details the page shows
 */
export function runTable(page, at, chosen) {
  if (!page) return nothing;
  const next = page.next_page_token;
  const turn = (/** @type {string[]} */ pages) => () => {
    at.ui.runPages = [...new Set(pages)];
    at.ask();
  };
  const incomplete = page.runs.some((run) => run.started_at && !hasWait(run));
  return html`<section class="runs">
    <header class="head">
      <h2>Runs</h2>
      <div class="acts" ?hidden=${!next && !tokens(at).length}>
        <button ?disabled=${!tokens(at).length} @click=${turn(tokens(at).slice(0, -1))}>Newer</button>
        <button ?disabled=${!next} @click=${turn([...tokens(at), next])}>Older</button>
      </div>
    </header>
    ${partial(page)}
    <table class="list" aria-label="Runs">
      ${columns(COLUMNS)}
      <tbody>
        ${page.runs.map((run) => row(run, at, run.run === chosen))}
      </tbody>
    </table>
    ${incomplete ? html`<p class="hint">Duration is that of the last attempt. Retried and backfilled runs show no wait.</p>` : nothing}
  </section>`;
}

/** @param {Run[]} runs @param {At} at @param {number} [chosen] */
export function runChart(runs, at, chosen) {
  const legend = [...Map.groupBy(runs, (run) => run.status)].map(
    ([status, same]) =>
      html`<span
        ><span class="strip" aria-hidden="true"
          ><span class="${status} h4"><i></i></span
        ></span>
        ${number(same.length)} ${status}</span
      >`,
  );
  return html`<figure class="run-chart">
    ${strip(runs, at, { chosen, large: true })}
    <figcaption>
      ${legend}<span
        >Last ${count(runs.length, 'run')}, oldest first. Height is duration, on a log scale.</span
      >
    </figcaption>
  </figure>`;
}
