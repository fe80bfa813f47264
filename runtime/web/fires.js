// Fire times as the clocks of their schedule's zone show them. The node says which those are: its
// tables may be newer than the browser's.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { taskLink } from './parts.js';
import { number } from './text.js';
import { away, clock, day } from './time.js';

/** @typedef {import('./app.js').At} At */

/** Sun 29 March 03:00 CEST. @param {any} fire @param {At} at */
export function local(fire, at) {
  const wall = `${fire.local}Z`;
  return `${day(wall, 'UTC', at.now)} ${clock(wall, 'UTC')} ${fire.abbreviation ?? ''}`.trim();
}

/** What a change of the clocks makes of it, in words. @param {any} fire */
export function mark(fire) {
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
            <td>${mark(fire)}</td>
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
        <th scope="col"><span class="unseen">Daylight saving time</span></th>
      </tr>
    </thead>
    <tbody>
      ${[...rows].map(
        ([id, all]) =>
          html`<tr>
            <td>
              ${local(all[0], at)}
              <span class="away">${all[0].at ? away(all[0].at, at.now) : nothing}</span>
            </td>
            <td class="subject">${taskLink({ id })}</td>
            <td class="number right">${number(all.length)}</td>
            <td>${all.length > 1 ? local(all[all.length - 1], at) : nothing}</td>
            <td>${all.map(mark).find(Boolean) ?? nothing}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;
}

/** Schedules in the order of their next times. @param {any} list */
export const fromTasks = (list) =>
  (list?.tasks ?? [])
    .filter((/** @type {any} */ task) => task.next_run_at && !task.paused)
    .sort(
      (/** @type {any} */ a, /** @type {any} */ b) => Date.parse(a.next_run_at) - Date.parse(b.next_run_at),
    );
