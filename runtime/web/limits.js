// The dialog that edits a queue's limits. It sends only the limits that you changed, so it does not
// overwrite a change that someone else made to another limit in the meantime.
import { html, nothing, render } from './vendor/lit-html/lit-html.js';
import { Problem, send } from './api.js';
import { as } from './dialog.js';
import { refusal } from './parts.js';
import { say } from './say.js';
import { number, part, plain } from './text.js';

/** @typedef {import('./schema.js').Queue} Queue */
/** @typedef {'concurrency' | 'rate' | 'per_key'} Limit */
/** @typedef {Record<Limit, string>} Form  the text of each field */

/** The API stores counts in 32 bits. */
const COUNT_MAX = 2 ** 32 - 1;

/** @type {{name: Limit, label: string, help: string}[]} */
const FIELDS = [
  { name: 'concurrency', label: 'Concurrency', help: 'Maximum number of attempts running at once.' },
  {
    name: 'rate',
    label: 'Rate',
    help: 'Maximum rate at which attempts start, such as 100/1m. Starts are spaced evenly.',
  },
  {
    name: 'per_key',
    label: 'Concurrency per key',
    help: 'Maximum number of runs with the same concurrency key running at once. The default is 1.',
  },
];

/** @param {Pick<Queue, Limit>} queue @returns {Form} */
export const formOf = (queue) => ({
  concurrency: String(queue.concurrency ?? ''),
  rate: queue.rate ?? '',
  per_key: String(queue.per_key ?? ''),
});

/**
 * The request and the command that apply a form to a queue, and the errors that need no server.
 * @param {Pick<Queue, 'name' | Limit>} queue @param {Form} form
 */
export function limitChange(queue, form) {
  /** Null removes a limit. @type {Partial<Record<Limit, string | number | null>>} */
  const body = {};
  /** @type {Partial<Record<Limit, string>>} */
  const errors = {};
  const command = ['queue', 'limit', queue.name];
  for (const { name } of FIELDS) {
    const text = form[name].trim();
    const value = /^(none)?$/i.test(text) ? null : name === 'rate' ? text : Number(text);
    if (typeof value === 'number' && !(/^\d+$/.test(text) && value >= 1 && value <= COUNT_MAX)) {
      errors[name] =
        `Enter a whole number from 1 to ${number(COUNT_MAX)}, or leave the field empty for no limit.`;
    } else if (value !== queue[name]) {
      body[name] = value;
      command.push(`--${name.replace('_', '-')}`, String(value ?? 'none'));
    }
  }
  const wish = { method: 'POST', path: `/v1/queues/${part(queue.name)}/limit`, body };
  return { wish, command, errors, changed: Object.keys(body).length > 0 };
}

/** Opens the dialog, and refreshes the page after a change. @param {Queue} queue @param {import('./app.js').At} at */
export function editLimits(queue, at) {
  const dialog = document.createElement('dialog');
  const form = formOf(queue);
  /** The errors of the last submit. @type {Partial<Record<string, string>>} */
  let errors = {};
  /** A refusal that concerns no field. @type {Problem | undefined} */
  let problem;
  let busy = false;

  const save = async () => {
    const change = limitChange(queue, form);
    errors = change.errors;
    problem = undefined;
    if (Object.keys(errors).length) return;
    if (!change.changed) return dialog.close();
    try {
      await send(change.wish, crypto.getRandomValues(new Uint32Array(4)).join('-'));
      dialog.close();
      say(`Saved the limits of queue ${plain(queue.name)}`);
      at.ask(true);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      for (const { field, detail, hint } of error.errors)
        if (field in form) errors[field] = hint ? `${detail}; ${hint}` : detail;
      if (!Object.keys(errors).length) problem = error;
    }
  };
  const onSubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (busy) return;
    busy = true;
    draw();
    await save();
    busy = false;
    draw();
    /** @type {HTMLElement | null} */ (dialog.querySelector('[aria-invalid=true]'))?.focus();
  };
  /** @param {(typeof FIELDS)[number]} field */
  const input = ({ name, label, help }) =>
    html`<div class="limit">
      <label for="limit-${name}">${label}</label>
      <input
        id="limit-${name}"
        placeholder="No limit"
        autocomplete="off"
        spellcheck="false"
        inputmode=${name === 'rate' ? 'text' : 'numeric'}
        aria-describedby="help-${name} error-${name}"
        aria-invalid=${!!errors[name]}
        .value=${form[name]}
        @input=${(/** @type {Event} */ event) => {
          form[name] = /** @type {HTMLInputElement} */ (event.target).value;
          delete errors[name];
          draw();
        }}
      />
      <p id="help-${name}" class="muted">${help}</p>
      <p id="error-${name}" class="invalid" role="alert">${errors[name] ? plain(errors[name]) : nothing}</p>
    </div>`;
  function draw() {
    const change = limitChange(queue, form);
    const valid = change.changed && !Object.keys({ ...change.errors, ...errors }).length;
    render(
      html`<form @submit=${onSubmit}>
        <h2 id="limits-title">Limits of queue <bdi>${plain(queue.name)}</bdi></h2>
        <p>
          Limits apply across all workers. An empty field means no limit. Lowering a limit does not stop
          running attempts.
        </p>
        ${FIELDS.map(input)} ${problem ? refusal(problem) : nothing}
        <div class="buttons">
          <button type="submit" class="main" aria-disabled=${busy}>Save limits</button>
          <button type="button" @click=${() => dialog.close()}>Cancel</button>
        </div>
        ${valid ? as(change.wish, change.command, at.got.cluster) : nothing}
      </form>`,
      dialog,
    );
  }
  draw();
  dialog.className = 'limits';
  dialog.setAttribute('aria-labelledby', 'limits-title');
  dialog.addEventListener('close', () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}
