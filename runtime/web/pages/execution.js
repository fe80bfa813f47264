// One attempt, by the number that its fencing token is.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { cancel, retry } from '../acts.js';
import { attempts, course, facts, live, log } from '../attempt.js';
import { queueLink, taskOf } from '../identity.js';
import { head, runPath, taskLink } from '../parts.js';
import { attemptStatus, shape } from '../shape.js';
import { part, plain, query } from '../text.js';

/** @type {import('../app.js').Page} */
export default {
  title: (at) => `Execution ${at.params.id}`,
  every: (at) => (at.got.main?.status === 'running' ? 1000 : undefined),
  calls(at) {
    const row = at.got.main;
    return {
      main: `/v1/executions/${part(at.params.id)}`,
      live: live(row),
      others:
        row &&
        `/v1/tasks/${part(row.task_id)}/executions${query({ run: row.run, page_size: 50, view: 'brief' })}`,
    };
  },
  view(at) {
    const row = at.got.main;
    if (!row) return nothing;
    const others = [...(at.got.others?.executions ?? [])].reverse();
    const act = row.status === 'running' ? cancel(row.task_id, row.run) : retry(row.task_id, row.run);
    return html` ${head(html`${shape(attemptStatus(row))} Execution <span class="number">${row.id}</span>`, html`<div class="acts"><button @click=${() => at.act(act)}>${row.status === 'running' ? 'Cancel' : 'Retry'}</button></div>`)}
      <p>
        Attempt ${row.attempt}${others.length > 1 ? ` of ${Math.max(others.length, row.attempt)}` : ''} in
        <a href=${runPath(row.task_id, row.run)}>run ${row.run}</a> of ${taskLink(taskOf(row))}
        ${row.type ? html`· type <bdi>${plain(row.type)}</bdi>` : nothing}
        ${row.queue ? html`· queue ${queueLink(row.queue)}` : nothing}
        ${row.error_class ? html`· error class <bdi>${plain(row.error_class)}</bdi>` : nothing}
      </p>
      ${course(row, at)} ${row.error ? html`<p class="error">${plain(row.error)}</p>` : nothing}
      ${others.length > 1 ? attempts(others, row.id, at) : nothing} ${log(row)}${facts(row, at)}`;
  },
  command: (at) =>
    at.got.main
      ? [
          'task',
          'logs',
          at.got.main.task_id,
          '--run',
          `${at.got.main.run}`,
          '--attempt',
          `${at.got.main.attempt}`,
        ]
      : null,
};
