// Links a finished run to its hooks, and a hook to the run that it reports.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { roleOf } from './identity.js';
import { runPath, taskLink } from './parts.js';
import { standing } from './shape.js';
import { part, plain, query } from './text.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./schema.js').Task} Task */
/** @typedef {import('./schema.js').Run} Run */

const HOOKS = /** @type {const} */ (['on_finish', 'on_failure']);
/** Several runs of a schedule can finish at the same time. */
const CANDIDATES = 5;

/** The hooks that a run has caused. @param {Task | undefined} task @param {Run | undefined} run */
const dueHooks = (task, run) =>
  HOOKS.filter(
    (hook) => task?.[hook] && run?.finished_at && (hook === 'on_finish' || run.status === 'failed'),
  );

/**
 * Requests for the hooks of a run. The hooks of all runs share a name, and only a hook's payload has the
 * number of its run.
 * @param {Task} task @param {Run} run
 */
export const hookCalls = (task, run) =>
  Object.fromEntries(
    dueHooks(task, run).map((hook) => {
      const filter = { name: `${task.id}~${hook}`, created_after: run.finished_at };
      return [
        hook,
        `/v1/tasks${query({ ...filter, order_by: 'created_at', page_size: CANDIDATES, view: 'full' })}`,
      ];
    }),
  );

/** @param {Task} task @param {Run} run @param {At} at */
export const hookLinks = (task, run, at) =>
  dueHooks(task, run).map((hook) => {
    /** @type {Task[]} */
    const candidates = at.got[hook]?.tasks ?? [];
    const found = candidates.find(({ payload }) => payload?.run === run.run);
    return html`<p class="hook">
      <span class="muted">Hook ${hook.replace('_', ' ')}</span>
      ${
        found
          ? html`<a href="/tasks/${part(found.id)}"><bdi>${plain(found.type)}</bdi></a>
              ${standing(found.status ?? '')}`
          : html`<a href="/tasks${query({ name: `${task.id}~${hook}` })}">Search the hooks of this task</a>`
      }
    </p>`;
  });

/** If a task is a hook, names the run that it reports. @param {Task} task */
export function hookSource({ id, payload }) {
  const { role, owner: source, suffix } = roleOf(id);
  if (role !== 'hook') return nothing;
  const hook = suffix.replace('on_', '');
  const run = Number(payload?.run);
  return html`<p class="hook">
    Hook on ${hook} of ${run ? html`<a href=${runPath(source, run)}>run ${run}</a> of` : nothing}
    ${taskLink({ id: source, type: payload?.type })}
  </p>`;
}
