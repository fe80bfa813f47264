// One business calendar: its working days, closed dates and windows, and the schedules that use it.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { removeCalendar } from '../acts.js';
import { columns, head, taskLink, when } from '../parts.js';
import { fact } from '../summary.js';
import { number, part, plain, query } from '../text.js';
import { wall } from '../time.js';

/** A date has no time zone, so its weekday must not depend on the browser's. @param {string} date */
const weekday = (date) => (/^\d{4}-/.test(date) ? wall(`${date}T00:00Z`, 'UTC').weekday : 'every year');

/** A section with a table of two values and a name. @param {string} title @param {string[]} names @param {unknown[][]} rows */
const section = (title, names, rows) =>
  html`<section>
    <h2>${title}</h2>
    ${
      rows.length
        ? html`<table class="list" aria-label=${title}>
            ${columns([...names, 'Name'])}
            <tbody>
              ${rows.map(
                ([first, second, name]) =>
                  html`<tr>
                    <td class="moment">${first}</td>
                    <td class="moment">${second}</td>
                    <td class="grow whole"><bdi>${plain(name)}</bdi></td>
                  </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="muted">None.</p>`
    }
  </section>`;

/** @param {import('../schema.js').Calendar} calendar */
function users({ schedules, schedule_count: all }) {
  const more = all > schedules.length ? ` and ${number(all - schedules.length)} more` : '';
  return all ? html`${schedules.map((id, i) => html`${i ? ', ' : ''}${taskLink({ id })}`)}${more}` : 'none';
}

/** @param {import('../schema.js').Calendar} calendar */
function closedWeekdays({ weekdays, dates, windows }) {
  const all = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];
  const closed = all.filter((day) => !weekdays.includes(day)).join(', ');
  const isOnlyFreeze = closed === 'sat, sun' && !dates.length && windows.length > 0;
  const advice =
    ', which is the default. If this calendar is only for freezes, set its working days to mon-sun.';
  return `${closed || 'none'}${isOnlyFreeze ? advice : ''}`;
}

/** @type {import('../app.js').Page} */
export default {
  title: (at) => plain(at.params.name),
  calls: (at) => ({ main: `/v1/calendars/${part(at.params.name)}` }),
  view(at) {
    /** @type {import('../schema.js').Calendar | undefined} */
    const calendar = at.got.main;
    if (!calendar) return nothing;
    const { name, runs_out_after: last } = calendar;
    const dates = calendar.dates.map((it) => [it.date, weekday(it.date), it.name]);
    const windows = calendar.windows.map((it) => [when(it.from, at), when(it.until, at), it.name]);
    const unenforced = calendar.end_is_ignored ? ' (not enforced until it is changed)' : '';
    const acts = html`<div class="acts">
      <a class="button" href="/calendars/${part(name)}/edit">Edit</a>
      <a class="button" href="/audit${query({ target: name })}">Changes</a>
      <button @click=${() => at.act(removeCalendar(name))}>Delete</button>
    </div>`;
    return html`${head(html`<bdi>${plain(name)}</bdi> <span class="muted">calendar</span>`, acts)}
      <dl class="facts summary">
        ${fact('Working days', plain(calendar.weekdays.join(', ')))}
        ${fact('Closed weekdays', closedWeekdays(calendar))}
        ${fact('Dates run out', last ? `after ${last}${unenforced}` : 'never')}
        ${fact('Owner', plain(calendar.owner))} ${fact('Changed', when(calendar.updated_at, at))}
        ${fact('Schedules', users(calendar))}
      </dl>
      ${section('Closed windows', ['From', 'Until'], windows)}
      ${section('Closed dates', ['Date', 'Day'], dates)}`;
  },
  command: (at) => ['calendar', 'get', at.params.name],
};
