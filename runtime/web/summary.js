// The facts at the top of a task's page: its schedule, type, queue, tags, trace and payload.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { copy } from './copy.js';
import { isGenerated, queueLink, roleOf } from './identity.js';
import { calendarLink, when } from './parts.js';
import { rule } from './rule.js';
import { line, plain, query } from './text.js';

const PAYLOAD_MAX = 600;
/** Their payloads often have credentials in variables or headers, so they stay in the collapsed definition. */
const BUILT_IN = ['exec', 'http'];

/** @param {string} name @param {unknown} value */
export const fact = (name, value) =>
  value
    ? html`<div>
        <dt>${name}</dt>
        <dd>${value}</dd>
      </div>`
    : nothing;

/** @param {string} name @param {string | undefined} value */
const copyable = (name, value) =>
  fact(
    name,
    value &&
      html`<code>${plain(value)}</code>
        <button class="plain" aria-label="Copy ${name}" @click=${() => copy(value)}>Copy</button>`,
  );

/** A link to the tasks that have the same value. @param {string} field @param {string} value */
const similar = (field, value, style = 'quiet') =>
  value && html`<a class=${style} href="/tasks${query({ [field]: value })}"><bdi>${plain(value)}</bdi></a>`;

/** The start of a payload. The definition has all of it. @param {unknown} payload */
function preview(payload) {
  if (payload === null || payload === '') return '';
  const text = typeof payload === 'string' ? payload : JSON.stringify(payload);
  return html`<code class="payload"
    >${plain(text.slice(0, PAYLOAD_MAX))}${text.length > PAYLOAD_MAX ? '…' : ''}</code
  >`;
}

/** @param {import('./schema.js').Task} task */
const uniqueKey = ({ unique, unique_for: span }) =>
  unique &&
  html`<bdi>${line(unique, 120)}</bdi>
    ${span ? html`<span class="muted">for at least ${span}</span>` : nothing}`;

/** @param {import('./schema.js').Task} task */
const calendars = ({ calendars: names, on_closed: policy }) =>
  names.length &&
  html`${names.map((name) => html`${calendarLink(name)} `)}
    <span class="muted"
      >closed fire times ${policy === 'skip' ? 'are skipped' : `move to the ${policy} open day`}</span
    >`;

/** @param {import('./schema.js').Task} task @param {import('./app.js').At} at */
export function summary(task, at) {
  const tags = Object.entries(task.tags).map(([name, value]) => similar('tag', `${name}=${value}`, 'tag'));
  // A hook's payload includes that of its task.
  const types = [task.type, roleOf(task.id).role === 'hook' && task.payload?.type];
  const trace = task.traceparent?.split('-')[1];
  return html`<dl class="facts summary">
    ${fact('Schedule', (task.cron_expr || task.every || task.at) && rule(task, at, true))}
    ${fact('Calendars', calendars(task))} ${fact('Type', similar('type', task.type))}
    ${fact('Queue', queueLink(task.queue))} ${fact('Concurrency key', plain(task.key))}
    ${fact('Unique key', uniqueKey(task))} ${fact('On finish', similar('type', task.on_finish))}
    ${fact('On failure', similar('type', task.on_failure))}
    ${fact('Retries after a lost worker', String(task.lost_retries ?? ''))}
    ${fact('Owner', similar('owner', task.owner))} ${fact('Created', when(task.created_at, at))}
    ${fact('Tags', tags.length && tags)} ${copyable('ID', isGenerated(task.id) ? task.id : '')}
    ${copyable('Trace ID', trace)}
    ${fact('Payload', !types.some((type) => BUILT_IN.includes(type)) && preview(task.payload))}
  </dl>`;
}

/** The revision of a task's definition and its date. @param {import('./schema.js').Task} task @param {import('./app.js').At} at */
export function revision(task, at) {
  if (task.revision === 1) return 'revision 1, never changed';
  const changed = task.spec_changed_at;
  return html`revision ${task.revision}${changed ? html`, changed ${when(changed, at)}` : nothing}`;
}
