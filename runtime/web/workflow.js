// One run of a workflow: its graph, its timeline and the log of one step, by default the one that failed.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { log } from './attempt.js';
import { graph } from './graph.js';
import { line, plain } from './text.js';
import { timeline } from './timeline.js';

/** @typedef {import('./schema.js').StepState} Step */

/**
 * @param {import('./schema.js').Graph} run
 * @param {(import('./schema.js').LatestRunsResponse | undefined)[]} responses  the runs of the steps
 * @param {import('./app.js').At} at
 */
export function workflow({ steps }, responses, at) {
  const known = new Map(responses.flatMap((response) => Object.entries(response?.runs ?? {})));
  const runs = steps.map((step) => known.get(step.task_id)?.at(-1));
  const logged = steps.filter((step) => step.execution_id);
  const failed = steps.filter((step) => step.status === 'failed');
  const chosen =
    logged.find((step) => step.name === at.ui.step) ??
    failed.find((step) => step.execution_id) ??
    logged.find((step) => step.status === 'running');
  const choose = (/** @type {Step} */ step) => {
    at.ui.step = step.name;
    at.draw();
    document.querySelector('.log')?.scrollIntoView({ block: 'nearest' });
  };
  // The run's own error, above the graph, already has the reason of a single failed step.
  const error = chosen?.status === 'failed' && failed.length > 1 && chosen.reason;
  return html`${graph(steps)} ${timeline(steps, runs, { now: at.now, chosen, choose })}
  ${
    chosen
      ? log(
          { id: chosen.execution_id },
          `Log of step ${line(chosen.name)}`,
          error ? html`<p class="error">${plain(error)}</p>` : nothing,
        )
      : nothing
  }`;
}
