// Why a run waited: its spans as a bar and a list, and a field that asks about another time.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { axisBreaks, axisHint, axisLabels, timeAxis } from './axis.js';
import { refusal, taskLink } from './parts.js';
import { part, plain, query } from './text.js';
import { clock, day, letters, span } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./schema.js').RunSpan} RunSpan */

/** The request for the time in the URL, or else for a run. @param {At} at @param {number | string} [run] */
export function whyCall(at, run) {
  const time = at.query.get('at');
  return `/v1/tasks/${part(at.params.id)}/why${query(time ? { at: time } : { run })}`;
}

/** The class of each kind of cause. @type {[RegExp, string][]} */
const COLORS = [
  [/^running$/, 'running'],
  [/^unknown$/, 'unknown'],
  [/^paused/, 'paused'],
  [/^no_(leader|worker)|^diverged$/, 'unserved'],
  [/^no_free_slot$|_limit$/, 'limited'],
];

/**
 * The class that gives a span its color. An attempt has failed if a retry follows it or the run ends with it.
 * @param {RunSpan} it @param {RunSpan | undefined} next @param {string | null | undefined} status  of the run
 */
function color({ code }, next, status) {
  if (code === 'running' && (next ? next.code === 'backoff' : status === 'failed')) return 'failure';
  return COLORS.find(([codes]) => codes.test(code))?.[1] ?? 'waiting';
}

/** @param {RunSpan} it */
const length = (it) => Date.parse(it.to) - Date.parse(it.from);

/** @param {RunSpan[]} spans @param {string | null | undefined} status @param {At} at */
function timeline(spans, status, at) {
  const classOf = (/** @type {RunSpan} */ it) => color(it, spans[spans.indexOf(it) + 1], status);
  const axis = timeAxis(
    spans.map((it) => ({
      start: Date.parse(it.from),
      end: Date.parse(it.to),
      isWork: it.code === 'running',
    })),
  );
  const x = (/** @type {string} */ time) => axis.x(Date.parse(time));
  const date = (/** @type {RunSpan} */ it) => day(it.from, at.zone, at.now, true);
  const dated = spans.some((it) => date(it) !== date(spans[0]));
  /** A very short span is drawn a few pixels wide. @param {RunSpan} it */
  const rect = (it) =>
    svg`<rect class=${classOf(it)} x="${x(it.from)}%" width="${0.5 + x(it.to) - x(it.from)}%" height="100%" data-says="${it.code}: ${span(length(it))}"/>`;
  /** @param {RunSpan} it */
  const item = (it) =>
    html`<li>
      <time datetime=${it.from}
        >${dated ? date(it) : nothing} ${clock(it.from, at.zone, true)} ${letters(it.from, at.zone)}</time
      >
      <span class="right">${span(length(it))}</span>
      <code class=${classOf(it)}>${it.code}</code>
      <p><bdi>${plain(it.message)}</bdi> ${it.tasks.map((id) => html` · ${taskLink({ id })}`)}</p>
    </li>`;
  return html`${axisLabels(axis)}<svg aria-hidden="true">${spans.map(rect)}${axisBreaks(axis)}</svg
    >${axisHint(axis)}
    <ol tabindex="0" aria-label="Periods of the run">
      ${spans.map(item)}
    </ol>`;
}

/** @param {At} at */
export function why(at) {
  /** @type {import('./schema.js').ExplainTaskResponse | undefined} */
  const answer = at.got.explanation;
  const ask = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const time = new FormData(/** @type {HTMLFormElement} */ (event.target)).get('at');
    at.go(`/tasks/${part(at.params.id)}${query({ at: time && `${time}[${at.zone}]` })}`);
  };
  const [asked, zone] = (at.query.get('at') ?? '').split(/[[\]]/);
  return html`<section class="why">
    <header class="head">
      <h2>Timeline</h2>
      <form class="acts" @submit=${ask}>
        <label for="why-at">Time in ${at.zone}</label>
        <input id="why-at" name="at" type="datetime-local" .value=${zone === at.zone ? asked : ''} />
        <button>Explain</button>
      </form>
    </header>
    ${at.wrong.explanation ? refusal(at.wrong.explanation) : nothing}
    <p>
      <bdi>${plain(answer?.summary)}</bdi>
      ${answer?.partial ? html`<span class="muted">(The history of this run may be incomplete.)</span>` : nothing}
    </p>
    ${answer?.spans.length ? timeline(answer.spans, answer.run?.status, at) : nothing}
  </section>`;
}
