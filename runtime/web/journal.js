// The calls of a durable run on a time axis, with "Send event" and "Retry from here".
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { retryFrom, sendEvent } from './acts.js';
import { axisBreaks, axisHint, axisLabels, timeAxis } from './axis.js';
import { awaitedEvents, fold, valueText } from './calls.js';
import { roleOf } from './identity.js';
import { partial, refusal, when } from './parts.js';
import { standing } from './shape.js';
import { count, line, number, part, query } from './text.js';
import { span } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./calls.js').Call} Call */
/** @typedef {import('./schema.js').ListJournalResponse} Page */
/** @typedef {import('./schema.js').Run} Run */
/** @typedef {import('./schema.js').Task} Task */

const PAGE_SIZE = 1000;
/** The pages that are read before you are asked for more. */
const PAGES = 10;
/** The latest calls that are drawn, and the children of a map, unless you ask for more. */
const ROWS = 100;
const ITEMS = 5;
/** The kinds of calls that only wait. Their bars keep the color of a wait after they succeed. */
const WAITS = ['timer', 'event', 'retry delay'];

/** @param {At} at @param {Run} run @param {number} page */
const callName = (at, run, page) => `journal ${at.got.main?.incarnation} ${run.run} ${page}`;

/** @param {At} at @param {Run} run @returns {Page[]} */
function pagesOf(at, run) {
  const pages = [];
  while (at.got[callName(at, run, pages.length)]) pages.push(at.got[callName(at, run, pages.length)]);
  return pages;
}

/** Requests the last page of the journal. Earlier pages never change. @param {At} at @param {Run} run */
export function journalCalls(at, run) {
  const pages = pagesOf(at, run);
  const hasMore = !pages.length || pages.at(-1)?.next_page_token;
  const next = hasMore && pages.length < (at.ui.journalPages ?? PAGES) ? pages.length : pages.length - 1;
  const fields = { run: run.run, page_size: PAGE_SIZE, page_token: pages[next - 1]?.next_page_token };
  const place = `/v1/tasks/${part(at.params.id)}`;
  const page_size = Math.min(PAGE_SIZE, 2 * (at.ui.journalRows ?? ROWS));
  return {
    [callName(at, run, next)]: `${place}/journal${query(fields)}`,
    journalAttempts: `${place}/executions${query({ run: run.run, order_by: 'id desc', page_size, view: 'brief' })}`,
  };
}

/** @param {Call} call @param {At} at */
function result({ kind, status, last, items }, at) {
  if (items.length) {
    const groups = [...Map.groupBy(items, (item) => item.status)];
    return groups.map(([status, same]) => `${number(same.length)} ${status}`).join(', ');
  }
  if (status === 'waiting') return last.due_at ? html`until ${when(last.due_at, at)}` : nothing;
  if (kind === 'undo') return line(last.type);
  return line(last.error || (kind === 'map' ? '' : valueText(last.value)));
}

/** @param {Task} task @param {Run} run @param {string[]} awaited @param {At} at */
function eventForm(task, run, awaited, at) {
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
    const name = String(fields.get('name'));
    at.act(sendEvent(task.id, run.run, name, String(fields.get('value')), awaited.includes(name)));
  };
  return html`<form class="acts" @submit=${submit}>
    <input
      name="name"
      aria-label="Event name"
      placeholder="Event"
      required
      autocomplete="off"
      value=${awaited[0] ?? ''}
    />
    <input name="value" aria-label="Event value" placeholder="Value: JSON or text" autocomplete="off" />
    <button>Send event</button>
  </form>`;
}

/** @param {Task} task @param {Run} run @param {At} at */
export function journal(task, run, at) {
  const pages = pagesOf(at, run);
  const problem = at.wrong[Object.keys(journalCalls(at, run))[0]];
  const calls = fold(
    pages.flatMap((page) => page.changes),
    at.got.journalAttempts?.executions,
  );
  const shown = calls.slice(-(at.ui.journalRows ?? ROWS));
  const end = run.finished_at ? Date.parse(run.finished_at) : at.now;
  /** @param {Call} call @returns {import('./axis.js').Bar | undefined} */
  const barOf = ({ kind, from, to, reused }) => {
    if (!from || reused || ['undo', 'loop', 'change', 'release'].includes(kind)) return undefined;
    const start = Date.parse(from);
    return { start, end: Math.max(start, to ? Date.parse(to) : end), isWork: kind === 'step' };
  };
  const axis = timeAxis(shown.flatMap((call) => barOf(call) ?? []));
  /** @param {import('./axis.js').Bar} bar @param {string} color */
  const track = ({ start, end }, color) =>
    html`<svg aria-hidden="true">
      ${axis.marks.map(({ x }) => svg`<line x1="${x}%" x2="${x}%" y2="100%"/>`)}
      ${svg`<rect class=${color} x="${axis.x(start)}%" y="7" rx="2" width="${Math.max(1, axis.x(end) - axis.x(start))}%" height="14"/>`}
      ${axisBreaks(axis, start, end)}
    </svg>`;
  /** @param {string} text @param {string} setting @param {number} value */
  const more = (text, setting, value) =>
    html`<button class="plain" @click=${() => ((at.ui[setting] = value), at.ask())}>${text}</button>`;

  /** @param {Call} call @param {boolean} [isItem] @returns {unknown} */
  const row = (call, isItem) => {
    // A wait that is still pending when its run finishes is abandoned.
    const status = call.status === 'waiting' && run.finished_at ? 'cancelled' : call.status;
    const bar = barOf(call);
    const canRetry =
      run.finished_at &&
      roleOf(task.id).role !== 'child' &&
      !['compensation', 'retry delay'].includes(call.kind) &&
      !isItem;
    const setting = `journalItems ${call.name}`;
    const limit = at.ui[setting] ?? ITEMS;
    const rank = (/** @type {Call} */ item) => ['waiting', 'failed'].indexOf(item.status);
    const items = call.items.toSorted((one, other) => rank(other) - rank(one)).slice(0, limit);
    return html`<tr class=${isItem ? 'item' : ''}>
        <td>
          ${call.task ? html`<a class="name" href="/tasks/${part(call.task)}"><bdi>${line(call.name)}</bdi></a>` : html`<bdi>${line(call.name)}</bdi>`}
        </td>
        <td>
          ${call.kind === 'undo' ? html`<span class="muted">${status === 'released' ? status : 'registered'}</span>` : standing(status)}
        </td>
        <td class="muted">${call.kind}${call.reused ? ', reused' : ''}</td>
        <td class="number right">${bar ? span(bar.end - bar.start) : nothing}</td>
        <td class="track">${bar ? track(bar, WAITS.includes(call.kind) ? 'waiting' : status) : nothing}</td>
        <td class="grow reason">
          <bdi>${result(call, at)}</bdi>
          ${call.items.length > limit ? more('Show more', setting, 10 * limit) : nothing}
        </td>
        <td class="acts">
          ${canRetry ? html`<button @click=${() => at.act(retryFrom(task.id, run.run, call.name))}>Retry from here</button>` : nothing}
        </td>
      </tr>
      ${items.map((item) => row(item, true))}`;
  };

  return html`<section class="journal">
    <header class="head">
      <h2>Steps</h2>
      ${run.finished_at ? nothing : eventForm(task, run, awaitedEvents(calls), at)}
    </header>
    ${problem ? refusal(problem) : partial(...pages)}
    ${calls.length > shown.length ? html`<p>${more(`Show earlier calls (${number(calls.length - shown.length)})`, 'journalRows', 10 * shown.length)}</p>` : nothing}
    ${
      shown.length
        ? html`<table class="timeline" aria-label="Steps">
              <thead>
                <tr>
                  ${['Call', 'Status', 'Kind'].map((name) => html`<th scope="col">${name}</th>`)}
                  <th scope="col" class="right">Duration</th>
                  <th scope="col" class="track"><span class="unseen">Timeline</span>${axisLabels(axis)}</th>
                  <th scope="col">Result</th>
                  <th scope="col"><span class="unseen">Actions</span></th>
                </tr>
              </thead>
              <tbody>
                ${shown.map((call) => row(call))}
              </tbody>
            </table>
            ${axisHint(axis)}`
        : pages.length
          ? html`<p class="muted">No call has been recorded.</p>`
          : nothing
    }
    ${
      pages.at(-1)?.next_page_token
        ? html`<p class="notice">
            This shows the run as it was after
            ${count(pages.flatMap((page) => page.changes).length, 'change')}.
            ${more('Read further changes', 'journalPages', 5 * pages.length)}
          </p>`
        : nothing
    }
  </section>`;
}
