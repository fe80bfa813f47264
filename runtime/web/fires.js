// Fire times as the clocks of their schedule's zone show them. The node says which those are: its
// tables may be newer than the browser's.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { taskLink } from './parts.js';
import { count, number, part, plain } from './text.js';
import { away, clock, day } from './time.js';

/** @typedef {import('./app.js').At} At */

/** Sun 29 March 03:00 CEST. @param {any} fire @param {At} at */
export function local(fire, at) {
  const wall = `${fire.local}Z`;
  return `${day(wall, 'UTC', at.now)} ${clock(wall, 'UTC')} ${fire.abbreviation ?? ''}`.trim();
}

/** How calendars and daylight saving time affect a fire time, in words. @param {any} fire */
export function mark(fire) {
  if (fire.closed_by) return `Closed by ${plain(fire.closed_by)}; does not run`;
  const moved = plain(fire.moved).replace(/^./, (first) => first.toUpperCase());
  return [moved, clockChange(fire)].filter(Boolean).join('. ');
}

/** @param {any} fire */
function clockChange(fire) {
  const named = clock(`${fire.named ?? fire.local}Z`, 'UTC');
  if (fire.mark === 'moved')
    return `DST skips ${named}; runs at ${clock(`${fire.local}Z`, 'UTC')} ${fire.abbreviation}`;
  if (fire.mark === 'first_pass') return `DST repeats ${named}; this is the first occurrence`;
  if (fire.mark === 'second_pass') return `DST repeats ${named}; this is the second occurrence`;
  if (fire.mark === 'skipped') return `DST skips this time; does not run`;
  return '';
}

/** Fire times of one task. @param {any[]} fires @param {At} at */
export const fireList = (fires, at) =>
  html`<table class="fires few">
    <caption class="unseen">
      Upcoming runs
    </caption>
    <tbody>
      ${fires.map(
        (fire) =>
          html`<tr>
            <td>${local(fire, at)}</td>
            <td class="away">${fire.at ? away(fire.at, at.now) : nothing}</td>
            <td class="note">${mark(fire)}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;

/** One row a task: what fires every second would hide the others. @param {any[]} fires @param {At} at */
export function byTask(fires, at) {
  /** @type {Map<string, any[]>} */
  const rows = new Map();
  for (const fire of fires) rows.set(fire.task_id, [...(rows.get(fire.task_id) ?? []), fire]);
  return html`<table class="list fires">
    <caption class="unseen">
      Fire times
    </caption>
    <thead>
      <tr>
        <th scope="col">First</th>
        <th scope="col">Task</th>
        <th scope="col" class="right">Count</th>
        <th scope="col">Last</th>
        <th scope="col"><span class="unseen">Notes</span></th>
      </tr>
    </thead>
    <tbody>
      ${[...rows].map(([id, all]) => {
        const open = all.filter((fire) => !fire.closed_by);
        const first = open[0] ?? all[0];
        const closed = open.length && all.length - open.length;
        return html`<tr>
          <td>
            ${local(first, at)}
            <span class="away">${first.at ? away(first.at, at.now) : nothing}</span>
          </td>
          <td class="subject">${taskLink({ id })}</td>
          <td class="number right">${number(open.length)}</td>
          <td>${open.length > 1 ? local(open.at(-1), at) : nothing}</td>
          <td class="note">
            ${closed ? `Calendars close ${count(closed, 'other fire time')}` : all.map(mark).find(Boolean)}
          </td>
        </tr>`;
      })}
    </tbody>
  </table>`;
}

/** The request for a listed task whose next fire time may be closed, which a list does not show. @param {any} task */
const openCall = (task) => task.on_closed === 'skip' && task.next_run_at && `/v1/tasks/${part(task.id)}`;

/** The requests that `nextRun` needs for a list. @param {any} list @returns {import('./poll.js').Calls} */
export const openCalls = (list) =>
  Object.fromEntries(
    (list?.tasks ?? [])
      .map(openCall)
      .filter(Boolean)
      .map((/** @type {string} */ call) => [call, call]),
  );

/** Whether a schedule is due, but waits for a calendar or a time zone. @param {any} task */
export const isHeld = (task) => task.wait?.code === 'unknown_calendar';

/** A task's next fire time that no calendar closes. @param {any} task @param {At} at */
export const nextRun = (task, at) =>
  isHeld(task) ? null : ((at.got[openCall(task)] ?? task).next_open_at ?? task.next_run_at);

/** The schedules of `at.got.schedules`, with their next open fire times and in that order. @param {At} at */
export const fromTasks = (at) =>
  (at.got.schedules?.tasks ?? [])
    .filter((/** @type {any} */ task) => task.next_run_at && !task.paused && !isHeld(task))
    .map((/** @type {any} */ task) => ({ ...task, next_run_at: nextRun(task, at) }))
    .sort(
      (/** @type {any} */ a, /** @type {any} */ b) => Date.parse(a.next_run_at) - Date.parse(b.next_run_at),
    );
