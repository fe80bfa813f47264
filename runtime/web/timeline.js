// The steps of a workflow run as a table, with a bar on a common time axis for each step.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { ticks } from './axis.js';
import { address } from './graph.js';
import { standing } from './shape.js';
import { count, line } from './text.js';
import { span } from './time.js';

/** @typedef {import('./schema.js').StepState} Step */
/** @typedef {import('./schema.js').Run} Run */
/** @typedef {{due: number, start: number, end: number}} Interval  milliseconds since the first step was due */

/** @type {Record<string, string>} */
const REASONS = {
  upstream: 'an upstream step did not succeed',
  not_needed: 'not needed because no upstream step failed',
  taken_over: 'result reused from an earlier run',
};

/**
 * When each run was due, started its latest attempt and ended. An unfinished run extends to `now`.
 * @param {(Run | undefined)[]} runs @param {number} now @returns {(Interval | undefined)[]}
 */
export function intervals(runs, now) {
  const origin = Math.min(...runs.map((run) => (run ? Date.parse(run.scheduled_for) : Infinity)));
  return runs.map((run) => {
    if (!run) return undefined;
    const due = Date.parse(run.scheduled_for) - origin;
    const end = Math.max(due, (run.finished_at ? Date.parse(run.finished_at) : now) - origin);
    const start = run.started_at ? Date.parse(run.started_at) - origin : end;
    return { due, start: Math.min(end, Math.max(due, start)), end };
  });
}

/**
 * @param {Step[]} steps @param {(Run | undefined)[]} runs  the run of each step that has started
 * @param {{now: number, chosen?: Step, choose: (step: Step) => void}} state  `chosen` is the step whose log is shown
 */
export function timeline(steps, runs, { now, chosen, choose }) {
  const times = intervals(runs, now);
  const length = Math.max(1, ...times.map((time) => time?.end ?? 0));
  const percent = (/** @type {number} */ ms) => `${(100 * ms) / length}%`;
  const marks = times.some(Boolean) ? ticks(length) : [];
  const grid = marks.map((ms) => svg`<line x1=${percent(ms)} x2=${percent(ms)} y2="100%"/>`);

  /** @param {Step} step @param {Run} run @param {Interval} time */
  const bar = (step, run, { due, start, end }) => {
    const before = `${run.attempts > 1 ? 'last attempt started after' : 'waited'} ${span(start - due)}`;
    const text = `${step.name}: due after ${span(due)}, ${before}, ran ${span(end - start)}`;
    return html`<svg role="img" aria-label=${text} data-says=${text}>
      ${grid} ${svg`<rect class="waited" x=${percent(due)} y="11" width=${percent(start - due)} height="6"/>`}
      ${run.started_at ? svg`<rect class=${step.status} x=${percent(start)} y="7" rx="2" width=${percent(Math.max(end - start, length / 300))} height="14"/>` : nothing}
    </svg>`;
  };

  /** @param {Step} step @param {number} i */
  const row = (step, i) => {
    const [run, time] = [runs[i], times[i]];
    return html`<tr class=${step === chosen ? 'chosen' : ''}>
      <td><a class="name" href=${address(step)}>${line(step.name)}</a></td>
      <td>
        ${standing(step.status ?? '')}
        ${run && run.attempts > 1 ? html`<span class="muted">${count(run.attempts, 'attempt')}</span>` : nothing}
      </td>
      <td class="after muted" data-name="after" data-says=${line(step.after.join(', '), 400)}>
        ${line(step.after.join(', ')) || nothing}
      </td>
      <td class="number right">${time && run?.started_at ? span(time.end - time.start) : nothing}</td>
      <td class="grow track reason">
        ${run && time ? bar(step, run, time) : line(REASONS[step.reason] ?? step.reason) || nothing}
      </td>
      <td class="acts">
        ${step.execution_id ? html`<button aria-label="Log of ${step.name}" aria-pressed=${step === chosen} @click=${() => choose(step)}>Log</button>` : nothing}
      </td>
    </tr>`;
  };

  return html`<table class="timeline" aria-label="Steps">
    <thead>
      <tr>
        <th scope="col">Step</th>
        <th scope="col">Status</th>
        <th scope="col">After</th>
        <th scope="col" class="right">Duration</th>
        <th scope="col" class="track">
          <span class="unseen">Timeline</span>
          <svg aria-hidden="true">
            ${marks.filter((ms) => ms < 0.94 * length).map((ms) => svg`<text x=${percent(ms)} y="19">${ms ? span(ms) : 0}</text>`)}
          </svg>
        </th>
        <th scope="col"><span class="unseen">Log</span></th>
      </tr>
    </thead>
    <tbody>
      ${steps.map(row)}
    </tbody>
  </table>`;
}
