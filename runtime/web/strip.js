// A task's latest runs as bars: the height is the run time, the form and colour the outcome. It is a
// list of links; what the one under the pointer or focus says stands in the page's readout.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { runPath } from './parts.js';
import { said } from './shape.js';
import { line } from './text.js';
import { moment, span, wall } from './time.js';

/** @typedef {import('./app.js').At} At */

const STEPS = 8;

/** @param {any} run @param {At} at */
const ran = (run, at) =>
  run.started_at ? (run.finished_at ? Date.parse(run.finished_at) : at.now) - Date.parse(run.started_at) : 0;

/** A run in words. @param {any} run @param {At} at */
export function sentence(run, at, zone = at.zone, why = true) {
  const took = ran(run, at);
  const words = [
    `run ${run.run}`,
    moment(run.scheduled_for, zone, at.now, true),
    { trigger: 'triggered manually', retry: `retry of run ${run.retry_of}` }[
      /** @type {string} */ (run.cause)
    ] ?? '',
    said(run.status) + (took ? ` ${run.finished_at ? 'after' : 'for'} ${span(took)}` : ''),
    run.attempts > 1 ? `${run.attempts} attempts` : '',
    why ? line(run.reason, 120) : '',
  ];
  return words.filter(Boolean).join(' · ');
}

/**
 * The height of a bar. Run times differ by orders of magnitude, so it goes by their ratio to what is usual;
 * the usual one stands somewhat above the middle.
 * @param {any[]} rows @param {At} at @returns {(ms: number) => number}
 */
function heights(rows, at) {
  const times = rows
    .map((run) => ran(run, at))
    .filter(Boolean)
    .sort((a, b) => a - b);
  const usual = times[Math.floor(times.length / 2)] ?? 1;
  const low = Math.log(Math.min(times[0] ?? 1, usual / 8));
  const high = Math.log(Math.max(times[times.length - 1] ?? 1, usual * 4));
  return (ms) => (ms ? 1 + Math.round(((STEPS - 1) * (Math.log(ms) - low)) / (high - low)) : 1);
}

/**
 * Runs, the newest last.
 * @param {any[] | undefined} runs @param {At} at
 * @param {{zone?: string, chosen?: number, large?: boolean}} [how]
 */
export function strip(runs, at, how = {}) {
  if (!runs?.length) return nothing;
  const zone = how.zone ?? at.zone;
  const rows = [...runs].sort((a, b) => a.run - b.run);
  const height = heights(rows, at);
  const days = rows.map((run) => wall(run.scheduled_for, zone));
  const daily = new Set(days.map((day) => day.day + day.month)).size * 2 > rows.length;
  const begins = (/** @type {number} */ i) =>
    i > 0 &&
    days[i].day !== days[i - 1].day &&
    (!daily || rank(days[i].weekday) <= rank(days[i - 1].weekday));
  return html`<ol class="strip ${how.large ? 'large' : ''}" aria-label="Recent runs">
    ${rows.map((run, i) => {
      const says = sentence(run, at, zone);
      return html`<li class=${begins(i) ? 'begins' : ''}>
        <a
          class="${run.status} h${height(ran(run, at))}"
          href=${runPath(run.task_id, run.run)}
          aria-current=${how.chosen === run.run ? 'true' : nothing}
          tabindex=${i === rows.length - 1 ? 0 : -1}
          aria-label=${says}
          data-says=${says}
          ><i></i
        ></a>
      </li>`;
    })}
  </ol>`;
}

/** @param {string} weekday */
const rank = (weekday) => ['Mon', 'Tue', 'Wed', 'Thu', 'Fri', 'Sat', 'Sun'].indexOf(weekday);
