// A new task, or another version of one. The cron field says what it means while one types.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { Problem, send } from '../api.js';
import { copy } from '../copy.js';
import { as } from '../dialog.js';
import { FIELDS } from '../fields.js';
import { local, mark } from '../fires.js';
import { head, refusal } from '../parts.js';
import { say } from '../say.js';
import { CALENDAR, changes, formOf, isOtherTask, list, RARE, specOf, words, yaml } from '../spec.js';
import { part, plain, query } from '../text.js';
import { away, HERE } from '../time.js';

/** @typedef {import('../app.js').At} At */
/** @typedef {import('../spec.js').Form} Form */

const TYPING_MS = 250;
/** The fields that the preview of fire times depends on. */
const PREVIEWED = ['id', 'cron_expr', 'timezone', 'dst_gap', 'dst_fold', ...CALENDAR];
/** Placeholders that say more than the default value. @type {Record<string, string>} */
const HINTS = {
  priority: '0 to 9 (highest), default 5',
  starts_at: 'start time of the schedule',
  no_retry_exit: 'non-retryable codes, e.g. 2, 64',
  unique: 'one unfinished task per key',
  unique_for: 'also after it finishes, e.g. 10m',
  lost_retries: 'default: part of max retries',
  on_finish: 'type to run after each run',
  on_failure: 'type to run after a failure',
  hook_queue: "default: the task's queue",
  require: 'role=web',
  notify: 'failure=URL, recovered=URL, late=URL, missed=URL, overlap=URL',
};
/** Labels that say more than the field's name. @type {Record<string, string>} */
const LABELS = {
  key: 'Concurrency key',
  unique: 'Unique key',
  lost_retries: 'Retries after a lost worker',
  on_finish: 'Hook on finish',
  on_failure: 'Hook on failure',
};
/** What a task that runs once may want when another one of its key waits. */
const OF_KEYS = ['buffer_one', 'buffer_latest'];
/** @type {[string, string][]} */
const RULES = [
  ['', 'Immediately'],
  ['at', 'At a specific time'],
  ['every', 'At an interval'],
  ['cron_expr', 'On a cron schedule'],
];

/** The form as it stands; the one that it began with stays beside it. @param {At} at @returns {Form} */
function form(at) {
  if (!at.ui.form) {
    const from = at.got.main;
    const begun = from ? formOf(from) : { type: 'exec' };
    // A copy stays in its namespace.
    if (!at.params.id) begun.id = begun.id?.match(/.*\//)?.[0] ?? '';
    at.ui.before = begun;
    at.ui.form = { ...begun };
    at.ui.rule = RULES.map(([rule]) => rule).find((rule) => rule && begun[rule]) ?? '';
  }
  return at.ui.form;
}

/** @param {At} at */
const recurs = (at) => ['cron_expr', 'every'].includes(at.ui.rule);

/** The calendars in the form, with the task's namespace. @param {At} at */
function calendars(at) {
  const { id = '', calendars: names = '' } = form(at);
  const namespace = id.trim().match(/.*\//)?.[0] ?? '';
  return at.ui.rule === 'cron_expr' ? list(names).map((it) => (it.includes('/') ? it : namespace + it)) : [];
}

/** Whether an edit changes a schedule that has calendars to an interval. @param {At} at */
const keepsCalendars = (at) => at.ui.rule === 'every' && !!at.ui.seen?.calendars?.length;

/** Whether one of the rarer fields means something beside the others. @param {At} at @param {string} name */
function matters(at, name) {
  if (name === 'overlap') return recurs(at) || !!form(at).key;
  if (name === 'postpone_max' && !form(at).key) return false;
  if (name === 'unique_for' && !form(at).unique) return false;
  if (name.startsWith('hook_') && !form(at).on_finish && !form(at).on_failure) return false;
  const { applies } = FIELDS[name];
  const kind = at.ui.rule === 'cron_expr' ? 'cron' : 'every';
  return ['all', ...(recurs(at) ? ['schedule', kind] : ['once'])].includes(applies);
}

/** What is sent: of the rules only the chosen one. @param {At} at */
function wanted(at) {
  const fields = { ...form(at) };
  for (const [rule] of RULES) if (rule && rule !== at.ui.rule) delete fields[rule];
  if (at.ui.rule !== 'cron_expr') delete fields.timezone;
  if (!calendars(at).length) for (const field of CALENDAR) delete fields[field];
  // The server then refuses the interval, so that the schedule does not lose a freeze unnoticed.
  if (keepsCalendars(at)) fields.calendars = form(at).calendars;
  for (const field of RARE) if (!matters(at, field)) delete fields[field];
  if (!recurs(at) && !OF_KEYS.includes(fields.overlap)) delete fields.overlap;
  if (fields.type === 'exec' && fields.command !== undefined) delete fields.payload;
  else delete fields.command;
  delete fields[fields.type === 'steps' ? 'payload' : 'steps'];
  return fields;
}

/** @param {At} at @param {string} field @param {string} value */
function set(at, field, value) {
  form(at)[field] = value;
  at.ui.problem = undefined;
  at.draw();
  clearTimeout(at.ui.typing);
  if (PREVIEWED.includes(field)) at.ui.typing = setTimeout(() => at.ask(), TYPING_MS);
}

/** @param {At} at @param {string} name */
function wrong(at, name) {
  /** @type {Problem | undefined} */
  const problem =
    at.ui.problem ?? (['expr', 'timezone', ...CALENDAR].includes(name) ? at.wrong.cron : undefined);
  const found = problem?.errors.find(({ field }) => field === name || field.startsWith(`${name}.`));
  return found
    ? html`<span class="error" role="alert"
        >${plain(found.detail)}${found.hint ? `; ${plain(found.hint)}` : ''}</span
      >`
    : nothing;
}

/**
 * @param {At} at @param {string} name @param {unknown} label
 * @param {{hint?: string, area?: boolean, kind?: string, list?: string, fixed?: boolean}} [how]
 */
function field(at, name, label, how = {}) {
  const value = form(at)[name] ?? '';
  const hear = (/** @type {any} */ event) => set(at, name, event.target.value);
  const once = name === 'overlap' && !recurs(at);
  const choices = once ? OF_KEYS : FIELDS[name]?.choices;
  const control = choices
    ? html`<select @change=${hear}>
        <option value="" ?selected=${!value}>
          ${once ? 'run both' : choices[0].replaceAll('_', ' ')} (default)
        </option>
        ${choices.map((choice) => html`<option value=${choice} ?selected=${choice === value}>${choice.replaceAll('_', ' ')}</option>`)}
      </select>`
    : how.area
      ? html`<textarea
          rows=${name === 'steps' ? 12 : 3}
          spellcheck="false"
          .value=${value}
          @input=${hear}
        ></textarea>`
      : html`<input
          type=${how.kind ?? 'text'}
          autocomplete="off"
          spellcheck="false"
          list=${how.list ?? nothing}
          placeholder=${how.hint ?? ''}
          .value=${value}
          ?readonly=${how.fixed}
          @input=${hear}
        />`;
  return html`<label class="field"><span>${label}</span>${control}${wrong(at, name)}</label>`;
}

/** A field under "Advanced options". @param {At} at @param {string} name */
const advancedField = (at, name) =>
  field(at, name, LABELS[name] ?? name[0].toUpperCase() + name.slice(1).replaceAll('_', ' '), {
    hint: name === 'max_retries' && at.ui.form.durable === 'true' ? '10' : (HINTS[name] ?? FIELDS[name].hint),
    list: ['on_finish', 'on_failure'].includes(name) ? 'types' : undefined,
    // A unique key cannot be updated.
    fixed: !!at.params.id && name.startsWith('unique'),
  });

/** What an expression means, and when it fires. @param {At} at */
function meaning(at) {
  const { cron } = at.got;
  if (at.wrong.cron) return at.wrong.cron.errors.length ? wrong(at, 'expr') : refusal(at.wrong.cron);
  if (!cron) return nothing;
  return html`<div class="meaning" aria-live="polite">
    <p>${cron.explanation}</p>
    <ol>
      ${cron.fires.map((/** @type {any} */ fire) => html`<li>${local(fire, at)} <span class="away">${fire.at ? away(fire.at, at.now) : nothing}</span> ${mark(fire)}</li>`)}
    </ol>
  </div>`;
}

/** @param {At} at */
function when(at) {
  const choose = (/** @type {string} */ rule) => () => {
    at.ui.rule = rule;
    if (rule === 'cron_expr') form(at).timezone ??= HERE;
    at.draw();
    at.ask();
  };
  const { rule } = at.ui;
  return html`<fieldset>
    <legend>Schedule</legend>
    <div class="choices">
      ${RULES.filter(([value]) => value || !at.params.id || !at.ui.rule).map(([value, name]) => html`<label><input type="radio" name="rule" .checked=${rule === value} @change=${choose(value)} /> ${name}</label>`)}
    </div>
    ${rule === 'at' ? field(at, 'at', 'Run at', { kind: at.params.id ? 'text' : 'datetime-local' }) : nothing}
    ${rule === 'every' ? field(at, 'every', 'Interval', { hint: '1h30m' }) : nothing}
    ${
      rule === 'cron_expr'
        ? html`<div class="pair">
              ${field(at, 'cron_expr', 'Cron expression', { hint: '30 2 * * 1-5' })}${field(at, 'timezone', 'Time zone', { hint: 'UTC', list: 'zones' })}
            </div>
            <div class="pair">
              ${field(at, 'calendars', 'Calendars', { hint: 'none; separate names with commas', list: 'calendars' })}
              ${calendars(at).length ? [field(at, 'on_closed', 'If a fire time is closed'), field(at, 'business_day', 'Business day of the month', { hint: 'any; 3, or -1 for the last' })] : nothing}
            </div>
            ${meaning(at)}
            <datalist id="calendars">
              ${at.got.calendars?.calendars.map((/** @type {any} */ it) => html`<option value=${it.name}></option>`)}
            </datalist>
            <datalist id="zones">
              ${Intl.supportedValuesOf('timeZone').map((zone) => html`<option value=${zone}></option>`)}
            </datalist>`
        : nothing
    }
    ${keepsCalendars(at) ? field(at, 'calendars', 'Calendars (an interval cannot have any, so clear this field)') : nothing}
  </fieldset>`;
}

/** @param {At} at */
function wish(at) {
  const fields = wanted(at);
  if (!at.params.id) return { method: 'POST', path: '/v1/tasks', body: specOf(fields) };
  const { incarnation, revision } = at.ui.seen;
  return {
    method: 'PATCH',
    path: `/v1/tasks/${part(at.params.id)}`,
    body: changes(at.ui.before, fields),
    etag: `"${incarnation}.${revision}"`,
  };
}

/** A request's key becomes the id of a task that names none: it begins with what the task runs. @param {Form} fields */
function keyOf(fields) {
  const word = (fields.command ?? fields.type ?? '').trim().split(/\s/)[0].split('/').pop() ?? '';
  const name = word
    .replace(/[^A-Za-z0-9._-]/g, '')
    .replace(/^[^A-Za-z0-9]+/, '')
    .slice(0, 32);
  const chance = crypto.getRandomValues(new Uint32Array(1))[0].toString(36).padStart(7, '0');
  return `${name || 'task'}-${chance}`;
}

/** @param {At} at @param {Event} event */
async function submit(at, event) {
  event.preventDefault();
  if (at.ui.busy) return;
  at.ui.busy = true;
  // One key for one form: whoever presses twice makes one task.
  at.ui.key ??= keyOf(form(at));
  try {
    const request = wish(at);
    const task = await send(request, at.ui.key);
    if (at.params.id) say('Task updated');
    else if (!isOtherTask(task.id, request.body, at.ui.key)) say('Task submitted');
    else say(`No task was created, because task ${plain(task.id)} has the same type and unique key.`, 30_000);
    at.go(`/tasks/${part(task.id)}`);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    at.ui.problem = error;
    // What was refused may be sent anew; what is unknown keeps its key.
    if (error.status) at.ui.key = undefined;
  }
  at.ui.busy = false;
  at.draw();
}

/** @type {import('../app.js').Page} */
export default {
  title: (at) => (at.params.id ? `Edit ${plain(at.params.id)}` : 'New task'),
  calls(at) {
    const from = at.params.id ?? at.query.get('from');
    const rule = at.ui.rule === 'cron_expr' && wanted(at);
    return {
      main: from && !at.ui.form && `/v1/tasks/${part(from)}`,
      workers: '/v1/workers',
      calendars: rule && '/v1/calendars',
      cron:
        rule &&
        rule.cron_expr &&
        `/v1/cron${query({ expr: rule.cron_expr, timezone: rule.timezone, dst_gap: rule.dst_gap, dst_fold: rule.dst_fold, calendars: calendars(at).join(), on_closed: rule.on_closed, business_day: rule.business_day?.trim(), count: 5 })}`,
    };
  },
  every: () => 30_000,
  view(at) {
    const editing = !!at.params.id;
    if ((editing || at.query.has('from')) && !at.got.main && !at.ui.form) return nothing;
    at.ui.seen ??= at.got.main;
    const fields = form(at);
    const types = [
      ...new Set([
        'exec',
        'steps',
        ...(at.got.workers?.workers ?? []).flatMap((/** @type {any} */ worker) => worker.types),
      ]),
    ];
    const exec = fields.type === 'exec' && fields.payload === undefined;
    const rare = RARE.filter((name) => matters(at, name));
    const { body, ...rest } = wish(at);
    return html`${head(editing ? html`Edit <bdi>${plain(at.params.id)}</bdi>` : 'New task')}
      <form class="edit" @submit=${(/** @type {Event} */ event) => submit(at, event)}>
        <fieldset>
          <legend>Task</legend>
          <div class="pair">
            ${field(at, 'id', 'ID', { hint: 'generated if empty', fixed: editing })}${field(at, 'type', 'Type', { list: 'types' })}
          </div>
          <datalist id="types">${types.map((type) => html`<option value=${type}></option>`)}</datalist>
          ${fields.type === 'steps' ? field(at, 'steps', 'Steps (JSON)', { area: true }) : exec ? field(at, 'command', 'Shell command', { area: true }) : field(at, 'payload', 'Payload (JSON or text)', { area: true })}
          ${wrong(at, 'payload')}
        </fieldset>
        ${when(at)}
        <details
          ?open=${at.ui.problem?.errors.some((/** @type {any} */ error) => RARE.includes(error.field))}
        >
          <summary>Advanced options (queue, retries, timeouts, unique key, hooks)</summary>
          <div class="many">
            ${field(at, 'name', 'Name', { hint: 'defaults to the ID' })}${rare.map((name) => advancedField(at, name))}
          </div>
        </details>
        ${at.ui.problem ? refusal(at.ui.problem) : nothing}
        <div class="buttons">
          <button class="main" type="submit" aria-disabled=${!!at.ui.busy}>
            ${editing ? 'Save' : 'Submit'}
          </button>
          <a
            class="button"
            href=${editing ? `/tasks/${part(at.params.id)}` : '/tasks?recurring=true&order_by=next_run_at'}
            >Cancel</a
          >
          <button type="button" @click=${() => copy(yaml(specOf(wanted(at))))}>Copy as YAML</button>
        </div>
        ${as({ ...rest, body }, words(body, editing ? at.params.id : undefined), at.got.cluster)}
      </form>`;
  },
};
