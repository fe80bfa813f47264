// Why a run waited: its spans as a bar and a list, and a field that asks about another time.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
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

/** The class that gives a span its color. @param {RunSpan} it */
const color = ({ code }) => (/^(running|unknown|no_leader|paused)/.exec(code) ?? ['waiting'])[0];

/** @param {RunSpan} it */
const length = (it) => Date.parse(it.to) - Date.parse(it.from);

/** @param {RunSpan[]} spans @param {At} at */
function timeline(spans, at) {
  const origin = Date.parse(spans[0].from);
  const whole = Math.max(1, Date.parse(spans[spans.length - 1].to) - origin);
  const date = (/** @type {RunSpan} */ it) => day(it.from, at.zone, at.now, true);
  const dated = spans.some((it) => date(it) !== date(spans[0]));
  /** A very short span is drawn a few pixels wide. @param {RunSpan} it */
  const rect = (it) =>
    svg`<rect class=${color(it)} x="${(99.5 * (Date.parse(it.from) - origin)) / whole}%" width="${0.5 + (99.5 * length(it)) / whole}%" height="100%" data-says="${it.code}: ${span(length(it))}"/>`;
  /** @param {RunSpan} it */
  const item = (it) =>
    html`<li>
      <time datetime=${it.from}
        >${dated ? date(it) : nothing} ${clock(it.from, at.zone, true)} ${letters(it.from, at.zone)}</time
      >
      <span class="right">${span(length(it))}</span>
      <code class=${color(it)}>${it.code}</code>
      <p><bdi>${plain(it.message)}</bdi> ${it.tasks.map((id) => html` · ${taskLink({ id })}`)}</p>
    </li>`;
  return html`<svg aria-hidden="true">${spans.map(rect)}</svg>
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
    ${answer?.spans.length ? timeline(answer.spans, at) : nothing}
  </section>`;
}
