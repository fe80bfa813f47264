// The form that creates or replaces a business calendar. The node validates every value.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { Problem, send } from '../api.js';
import { copy } from '../copy.js';
import { as, fresh } from '../dialog.js';
import { head, refusal } from '../parts.js';
import { say } from '../say.js';
import { list, yaml } from '../spec.js';
import { part, plain } from '../text.js';

/** @typedef {import('../app.js').At} At */
/** @typedef {import('../spec.js').Form} Form */

const DATES = '12-25 # Christmas Day\n2027-03-26 .. 2027-03-29 # Easter';
const WINDOWS = '2027-11-24T18:00:00+01:00 .. 2027-11-29T06:00:00+01:00 # Sale freeze';

/** A date or window as a line. @param {string | null} start @param {string | null} end @param {string} name */
const lineOf = (start, end, name) => `${start}${end ? ` .. ${end}` : ''}${name ? ` # ${name}` : ''}\n`;

/** Reads lines of the form `START .. END # NAME`. @param {string} text @param {string} first @param {string} second */
const entries = (text, first, second) =>
  text.split('\n').flatMap((line) => {
    const [range, name = ''] = line.split(/#(.*)/s).map((it) => it.trim());
    const [start, end] = range.split(/\.\.(.*)/s).map((it) => it.trim());
    return range ? [{ [first]: start, ...(end && { [second]: end }), ...(name && { name }) }] : [];
  });

/** @param {Partial<import('../schema.js').Calendar>} calendar @returns {Form} */
export const formOf = ({ name = '', owner = '', covers_until = '', ...calendar }) => ({
  name,
  owner,
  covers_until,
  weekdays: calendar.weekdays?.join(', ') ?? 'mon-fri',
  dates: (calendar.dates ?? []).map((it) => lineOf(it.date, it.through, it.name)).join(''),
  windows: (calendar.windows ?? []).map((it) => lineOf(it.from, it.until, it.name)).join(''),
});

/** The calendar without its name, as the API takes it. @param {Form} form */
export const bodyOf = (form) => ({
  owner: form.owner.trim(),
  covers_until: form.covers_until.trim(),
  weekdays: list(form.weekdays),
  dates: entries(form.dates, 'date', 'through'),
  windows: entries(form.windows, 'from', 'until'),
});

/** The condition keeps the form from replacing a calendar that its user has not seen. @param {At} at */
const request = ({ ui: { form }, got: { main } }) => ({
  method: 'PUT',
  path: `/v1/calendars/${part(form.name.trim())}`,
  body: bodyOf(form),
  ...(main ? { etag: `"${main.revision}"` } : { isNew: true }),
});

/** @param {At} at @param {Event} event */
async function save(at, event) {
  event.preventDefault();
  if (at.ui.busy) return;
  at.ui.busy = true;
  try {
    const { name } = await send(request(at), fresh());
    say('Calendar saved');
    at.go(`/calendars/${part(name)}`);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    at.ui.problem = error;
  }
  at.ui.busy = false;
  at.draw();
}

/** @param {At} at @param {string} name @param {string} label @param {string} hint @param {number} [rows] */
function field(at, name, label, hint, rows) {
  const value = at.ui.form[name];
  const change = (/** @type {any} */ event) => {
    at.ui.form[name] = event.target.value;
    at.draw();
  };
  const control = rows
    ? html`<textarea
        name=${name}
        rows=${rows}
        spellcheck="false"
        placeholder=${hint}
        .value=${value}
        @input=${change}
      ></textarea>`
    : html`<input
        name=${name}
        autocomplete="off"
        placeholder=${hint}
        ?required=${name === 'name'}
        ?readonly=${name === 'name' && !!at.params.name}
        .value=${value}
        @input=${change}
      />`;
  return html`<label class="field"><span>${label}</span>${control}</label>`;
}

/** @param {At} at */
const title = (at) => (at.params.name ? `Edit calendar ${plain(at.params.name)}` : 'New calendar');

/** @type {import('../app.js').Page} */
export default {
  title,
  calls: ({ params: { name }, ui }) => ({ main: name && !ui.form && `/v1/calendars/${part(name)}` }),
  view(at) {
    if (at.params.name && !at.got.main) return nothing;
    const form = (at.ui.form ??= formOf(at.got.main ?? {}));
    return html`${head(title(at))}
      <form class="edit" @submit=${(/** @type {Event} */ event) => save(at, event)}>
        <div class="pair">${field(at, 'name', 'Name', 'bank')}${field(at, 'owner', 'Owner', '')}</div>
        <div class="pair">
          ${field(at, 'weekdays', 'Working days (all others are closed; mon-sun for freezes alone)', 'mon-fri')}
          ${field(at, 'covers_until', 'Dates are complete until (a date, or forever)', 'the end of the last year with a date')}
        </div>
        ${field(at, 'dates', 'Closed dates, one per line: DATE or FIRST .. LAST, then # NAME', DATES, 12)}
        ${field(at, 'windows', 'Closed windows, one per line: FROM .. UNTIL with UTC offsets, then # NAME', WINDOWS, 4)}
        ${at.ui.problem ? refusal(at.ui.problem) : nothing}
        <div class="buttons">
          <button class="main" type="submit" aria-disabled=${!!at.ui.busy}>Save</button>
          <a class="button" href="/calendars${at.params.name ? `/${part(at.params.name)}` : ''}">Cancel</a>
          <button type="button" @click=${() => copy(yaml({ calendar: form.name.trim(), ...bodyOf(form) }))}>
            Copy as YAML
          </button>
        </div>
        ${as(request(at), ['apply', '-f', 'calendar.yaml'], at.got.cluster)}
      </form>`;
  },
};
