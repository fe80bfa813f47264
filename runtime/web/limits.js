// The dialog that edits a queue's limits. It sends only the limits that you changed, so it does not
// overwrite a change that someone else made to another limit in the meantime.
import { html, nothing, render } from './vendor/lit-html/lit-html.js';
import { Problem, send } from './api.js';
import { as } from './dialog.js';
import { refusal } from './parts.js';
import { say } from './say.js';
import { number, part, plain } from './text.js';

/** @typedef {import('./schema.js').Queue} Queue */
/** @typedef {'concurrency' | 'rate' | 'per_key' | 'key_rate' | 'burst' | 'ordered'} Limit */
/** @typedef {Record<Limit, string>} Form  the text of each field; a checkbox is `true` or empty */

/** The API stores counts in 32 bits. */
const COUNT_MAX = 2 ** 32 - 1;

/** @type {{name: Limit, kind: 'count' | 'rate' | 'flag', label: string, help: string, empty?: string}[]} */
const FIELDS = [
  {
    name: 'concurrency',
    kind: 'count',
    label: 'Concurrency',
    help: 'Maximum number of attempts running at once.',
  },
  {
    name: 'rate',
    kind: 'rate',
    label: 'Rate',
    help: 'Maximum rate at which attempts start, such as 100/1m. Starts are spaced evenly.',
  },
  {
    name: 'per_key',
    kind: 'count',
    label: 'Concurrency per key',
    help: 'Maximum number of runs with the same concurrency key running at once. The default is 1.',
  },
  {
    name: 'key_rate',
    kind: 'rate',
    label: 'Rate per key',
    help: 'Maximum rate at which attempts with the same concurrency key start, such as 10/1m.',
  },
  {
    name: 'burst',
    kind: 'count',
    label: 'Burst',
    help: 'Number of attempts that the rates let start at once after an idle time.',
    empty: '1',
  },
  {
    name: 'ordered',
    kind: 'flag',
    label: 'Ordered keys',
    help: 'A run keeps its concurrency key between attempts, so runs with one key finish in order.',
  },
];

/** @param {Pick<Queue, Limit>} queue @returns {Form} */
export const formOf = (queue) => ({
  concurrency: String(queue.concurrency ?? ''),
  rate: queue.rate ?? '',
  per_key: String(queue.per_key ?? ''),
  key_rate: queue.key_rate ?? '',
  burst: String(queue.burst ?? ''),
  ordered: queue.ordered ? 'true' : '',
});

/**
 * The request and the command that apply a form to a queue, and the errors that need no server.
 * @param {Pick<Queue, 'name' | Limit>} queue @param {Form} form
 */
export function limitChange(queue, form) {
  /** Null removes a limit. @type {Partial<Record<Limit, string | number | boolean | null>>} */
  const body = {};
  /** @type {Partial<Record<Limit, string>>} */
  const errors = {};
  const command = ['queue', 'limit', queue.name];
  for (const { name, kind } of FIELDS) {
    const text = form[name].trim();
    const limit = /^(none)?$/i.test(text) ? null : kind === 'rate' ? text : Number(text);
    const value = kind === 'flag' ? text === 'true' : limit;
    if (typeof value === 'number' && !(/^\d+$/.test(text) && value >= 1 && value <= COUNT_MAX)) {
      errors[name] = `Enter a whole number from 1 to ${number(COUNT_MAX)}, or leave the field empty.`;
    } else if (value !== queue[name]) {
      body[name] = value;
      const option = `--${name.replace('_', '-')}`;
      command.push(...(kind === 'flag' ? [`${option}=${value}`] : [option, String(value ?? 'none')]));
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
  const input = ({ name, kind, label, help, empty = 'No limit' }) =>
    html`<div class="limit">
      <label for="limit-${name}">${label}</label>
      <input
        id="limit-${name}"
        type=${kind === 'flag' ? 'checkbox' : 'text'}
        placeholder=${kind === 'flag' ? nothing : empty}
        autocomplete="off"
        spellcheck="false"
        inputmode=${kind === 'count' ? 'numeric' : nothing}
        aria-describedby="help-${name} error-${name}"
        aria-invalid=${!!errors[name]}
        .value=${form[name]}
        .checked=${form[name] === 'true'}
        @input=${(/** @type {Event} */ event) => {
          const { checked, value } = /** @type {HTMLInputElement} */ (event.target);
          form[name] = kind !== 'flag' ? value : checked ? 'true' : '';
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
