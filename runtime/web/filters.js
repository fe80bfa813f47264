// The filter fields above a list. Each field is a query parameter, so a filtered list has its own URL.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { filters } from './parts.js';
import { parameters } from './text.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {{name: string, label: string, values?: string[], example?: string}} Field */

const SUGGESTIONS_MAX = 200;

/** The requests that suggest values for `workFields`. */
export const SUGGESTIONS = { workers: '/v1/workers', queues: '/v1/queues' };

/**
 * The URL of the list's first page with some parameters changed. An empty value removes a parameter.
 * @param {At} at @param {Record<string, string | null>} changes
 */
export function withQuery(at, changes) {
  const next = parameters(at.search);
  next.delete('page_token');
  for (const [name, value] of Object.entries(changes)) {
    if (value) next.set(name, value);
    else next.delete(name);
  }
  return next.size ? `${at.path}?${next}` : at.path;
}

/**
 * The fields for type, queue and worker. They suggest the values of the connected workers, the active queues
 * and the given rows, and accept any other value.
 * @param {At} at @param {{type: string, queue: string, worker_id?: string}[]} rows @returns {Field[]}
 */
export function workFields(at, rows) {
  /** @type {{workers?: import('./schema.js').ListWorkersResponse, queues?: import('./schema.js').ListQueuesResponse}} */
  const got = at.got;
  const workers = got.workers?.workers ?? [];
  const types = [...workers.flatMap((worker) => worker.types), ...rows.map((row) => row.type)];
  const queues = [...(got.queues?.queues ?? []).map((queue) => queue.name), ...rows.map((row) => row.queue)];
  const names = [...workers.map((worker) => worker.name), ...rows.map((row) => row.worker_id ?? '')];
  return [
    { name: 'type', label: 'Type', values: types },
    { name: 'queue', label: 'Queue', values: queues },
    { name: 'worker', label: 'Worker', values: names },
  ];
}

/** @param {At} at @param {Field} field */
function input(at, { name, label, values = [], example = 'any' }) {
  const value = at.query.get(name) ?? '';
  // The API does not combine an ID prefix with other filters.
  const url = (/** @type {string} */ text) => withQuery(at, { [name]: text.trim(), prefix: null });
  const apply = (/** @type {Event} */ event) =>
    at.go(url(/** @type {HTMLInputElement} */ (event.target).value));
  const options = [...new Set(values)].filter(Boolean).sort().slice(0, SUGGESTIONS_MAX);
  return html`<div class="filter ${value ? 'set' : ''}">
    <label for="filter-${name}">${label}</label>
    <input
      id="filter-${name}"
      list=${options.length ? `values-${name}` : nothing}
      .value=${value}
      placeholder=${example}
      autocomplete="off"
      spellcheck="false"
      @change=${apply}
    />
    ${value ? html`<a href=${url('')} aria-label="Remove filter ${name}">×</a>` : nothing}
    <datalist id="values-${name}">${options.map((text) => html`<option value=${text}></option>`)}</datalist>
  </div>`;
}

/**
 * The fields, followed by the URL's other filters.
 * @param {At} at @param {Field[]} fields @param {string[]} [shown]  parameters that other controls display
 */
export function filterBar(at, fields, shown = []) {
  // One field cannot display a repeated parameter, such as two tags.
  const single = fields.filter(({ name }) => at.query.getAll(name).length < 2);
  return html`<div class="filter-bar" role="group" aria-label="Filter the list">
    ${single.map((field) => input(at, field))} ${filters(at, [...shown, ...single.map(({ name }) => name)])}
  </div>`;
}
