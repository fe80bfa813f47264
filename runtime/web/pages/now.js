// Is something failing, late or stuck? One sentence, then each trouble with its reason and what to do.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { cancel, restOfCluster, retry } from '../acts.js';
import { fromTasks, openCalls } from '../fires.js';
import { queueLink } from '../identity.js';
import { between, nothingHere, partial, runPath, taskLink, when } from '../parts.js';
import { rangeName, rangeStart, rangeTabs } from '../ranges.js';
import { shape } from '../shape.js';
import { strip } from '../strip.js';
import { count, line, number, part, query } from '../text.js';
import { away, clock, moment } from '../time.js';
import { apart, KINDS, troubles, wrong } from '../troubles.js';

/** @typedef {import('../app.js').At} At */
/** @typedef {import('../troubles.js').Trouble} Trouble */

const ROWS = 10;
const TROUBLES = 20;
const ERRORS = 5;
/** The request for the default range, which need not wait until the charts have loaded. */
const LIVE_STATS = '/v1/stats?from=-15m&step=1m&by=status,queue';

/** @param {At} at */
const scope = (at) => ({ from: rangeStart(at), byQueue: true });

/** The charts load after the first render. @type {typeof import('../activity.js') | undefined} */
let charts;
/** @type {Promise<unknown> | undefined} */
let loading;

/** A failure counts as 100 waiting runs, because a backlog is often its symptom. @param {Trouble} trouble */
const severity = ({ kind, count }) => (kind === 'failing' ? 100 : 1) * count;

/** Problems of the cluster can cause all others. Then come the most severe ones. @param {Trouble[]} rows */
const worstFirst = (rows) =>
  rows.toSorted((a, b) => Number(a.kind in KINDS) - Number(b.kind in KINDS) || severity(b) - severity(a));

/** @param {Trouble} trouble */
const alone = (trouble) => trouble.count === 1 && trouble.task_ids.length === 1;

/** @param {At} at @param {string} call */
const heard = (at, call) => at.got[call] || at.wrong[call];

/** @param {At} at */
export function sentence(at) {
  const rows = worstFirst(troubles(at.got));
  /** @type {Map<string, number>} */
  const sums = new Map();
  for (const { kind, count } of rows) sums.set(kind, (sums.get(kind) ?? 0) + count);
  // These are the groups under "Recent failures".
  const groups = at.got.errors?.errors.length ?? 0;
  const said = [...sums].flatMap(([kind, sum]) => {
    const words = KINDS[kind];
    if (!words) return [];
    const why = kind === 'failing' && groups > 1 && groups < sum ? ` with ${groups} different errors` : '';
    return [`${number(sum)} ${words[sum === 1 ? 1 : 2]}${why}`];
  });
  const others = rows.filter(({ kind }) => !KINDS[kind]).length;
  if (others) said.push(`${count(others, 'cluster problem')} ${others === 1 ? 'needs' : 'need'} attention`);
  const running = at.got.cluster?.executions_running ?? 0;
  const next = fromTasks(at)[0]?.next_run_at;
  const goes = [running ? `${count(running, 'execution')} running` : 'Nothing is running'];
  if (next) goes.push(`next scheduled run at ${moment(next, at.zone, at.now)}`);
  const wrong = said.length > 0;
  return html`<h1 class="sentence ${wrong ? 'bad' : 'fine'}">
    ${shape(wrong ? 'failed' : 'fine', false)}
    <span
      >${wrong ? `${said.join(', ')}.` : 'No problems.'} <span class="muted">${goes.join('; ')}.</span></span
    >
  </h1>`;
}

/** @param {number} others */
const andMore = (others) =>
  others > 0 ? html` <span class="muted">(+${number(others)} more)</span>` : nothing;

/** @param {Trouble} trouble @param {At} at */
function troubleRow(trouble, at) {
  const [id] = trouble.task_ids;
  const one = alone(trouble);
  const { tasks = [] } = /** @type {Partial<import('../schema.js').Trouble>} */ (trouble);
  const task = tasks.find((each) => each.id === id);
  // A group starts with its earliest task. The time of the response stands for an unknown start.
  const start = one && task ? task.since : trouble.since;
  const since = start === at.got.troubles?.at ? null : start;
  const [form] = KINDS[trouble.kind] ?? ['trouble'];
  // Failing one-off tasks come with one sample id, failing schedules with all of theirs.
  const sample = trouble.kind === 'failing' && !one && trouble.task_ids.length === 1;
  const ofType = `/errors${query({ from: '-1h', type: task?.type, queue: task?.queue })}`;
  const list = {
    failing: sample ? ofType : '/tasks?failing=true',
    skipping: '/tasks?recurring=true',
    no_worker: '/queues',
    late: '/queues',
    paused: '/tasks?recurring=true',
    calendar: '/calendars',
  }[trouble.kind];
  const of = trouble.kind === 'failing' && one ? at.got.strips?.runs[id] : undefined;
  return html`<tr>
    <td>${shape(form)}</td>
    <td class="subject">
      ${
        one
          ? taskLink(task ?? { id })
          : sample && task?.type
            ? html`<a class="name" href=${ofType}><bdi>${line(task.type)}</bdi></a>`
            : id
              ? html`${taskLink(task ?? { id })}${andMore(trouble.count - 1)}`
              : html`<a class="name" href="/cluster">cluster</a>`
      }
    </td>
    <td class="grow" colspan=${of?.length ? 1 : 2}>
      <span class="reason">${line(wrong(trouble), 240) || 'no error message'}</span>
    </td>
    ${of?.length ? html`<td class="strips">${strip(of, at)}</td>` : nothing}
    <td class="since">${since ? html`<span class="muted">since</span> ${when(since, at)}` : nothing}</td>
    <td class="acts">
      ${
        one && trouble.kind === 'failing'
          ? html`<a
                class="button"
                href=${of?.length ? runPath(id, of[of.length - 1].run) : `/tasks/${part(id)}`}
                >Log</a
              ><button @click=${() => at.act(retry(id))}>Retry</button>`
          : one && trouble.kind !== 'calendar'
            ? html`<a class="button" href="/tasks/${part(id)}">View</a>`
            : list
              ? html`<a class="button" href=${list}>View</a>`
              : nothing
      }
    </td>
  </tr>`;
}

/** @param {At} at */
function troubleTable(at) {
  const rows = apart(worstFirst(troubles(at.got)));
  const paused = at.got.cluster?.paused;
  return html` ${
    paused
      ? html`<p class="notice">
          ${shape('paused')} The cluster has been paused since ${when(paused.since, at)}. ${line(paused.note)}
          ${
            at.got.cluster.superseded_by
              ? nothing
              : html`<button @click=${() => at.act(restOfCluster().resume)}>Resume</button>`
          }
        </p>`
      : nothing
  }
  ${
    rows.length
      ? html`<table class="troubles">
            <caption class="unseen">
              Problems
            </caption>
            <tbody>
              ${rows.slice(0, at.ui.all ? rows.length : TROUBLES).map((row) => troubleRow(row, at))}
            </tbody>
          </table>
          ${
            rows.length > TROUBLES && !at.ui.all
              ? html`<button
                  class="newer"
                  @click=${() => {
                    at.ui.all = true;
                    at.draw();
                  }}
                >
                  Show ${number(rows.length - TROUBLES)} more
                </button>`
              : nothing
          }`
      : nothing
  }`;
}

/** @param {At} at */
function running(at) {
  const rows = at.got.running?.executions ?? [];
  return html`<section>
    <h2>
      <a href="/executions?status=running">Running</a>
      <span class="muted">longest first</span>
    </h2>
    ${
      rows.length
        ? html`<table class="running-now">
            <caption class="unseen">
              Running
            </caption>
            <tbody>
              ${rows.map(
                (/** @type {import('../schema.js').Execution} */ row) =>
                  html`<tr>
                    <td class="number">${between(row.started_at ?? row.opened_at, null, at)}</td>
                    <td class="grow">
                      ${taskLink({ id: row.task_id, name: row.task_name, type: row.type })}
                      <small
                        ><bdi>${line(row.type)}</bdi> · queue ${queueLink(row.queue)} · worker
                        <bdi>${line(row.worker_id)}</bdi></small
                      >
                    </td>
                    <td class="acts">
                      <a class="button" href="/executions/${row.id}">Log</a
                      ><button @click=${() => at.act(cancel(row.task_id, row.run))}>Cancel</button>
                    </td>
                  </tr>`,
              )}
            </tbody>
          </table>`
        : at.got.running?.partial
          ? nothing
          : html`<p class="muted">No running executions.</p>`
    }
    ${partial(at.got.running)}
  </section>`;
}

/** The next time of each schedule: one that fires every second would hide the others. @param {At} at */
function next(at) {
  const rows = fromTasks(at).slice(0, ROWS);
  return html`<section>
    <h2><a href="/fires">Upcoming runs</a></h2>
    ${
      rows.length
        ? html`<table>
            <caption class="unseen">
              Upcoming runs
            </caption>
            <tbody>
              ${rows.map(
                (/** @type {any} */ task) =>
                  html`<tr>
                    <td class="number">${clock(task.next_run_at, at.zone)}</td>
                    <td class="grow">${taskLink(task)}</td>
                    <td class="away right">${away(task.next_run_at, at.now)}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="muted">No upcoming runs.</p>`
    }
  </section>`;
}

/** The only task with an error, or else the types of its tasks. @param {import('../schema.js').ErrorGroup} group @param {At} at */
function affected({ tasks, task_ids: ids, types }, at) {
  if (ids.length === 1 || !types.length)
    return html`${taskLink(tasks[0] ?? { id: ids[0] })}${ids.length > 1 ? ' and others' : ''}`;
  const href = `/errors${query({ from: rangeStart(at), type: types[0] })}`;
  return html`<a class="name" href=${href}><bdi>${line(types[0])}</bdi></a
    >${andMore(types.length - 1)}`;
}

/** @param {At} at */
function errors(at) {
  const { errors: rows = [], looked_at: looked = 0, more = false } = at.got.errors ?? {};
  if (!rows.length && !at.got.errors?.partial) return nothing;
  return html`<section class="wide recent-failures">
    <h2>
      <a href="/errors?from=${rangeStart(at)}">Recent failures</a>
      <span class="muted">${rangeName(at)}, by error${more ? ` · latest ${number(looked)} only` : ''}</span>
    </h2>
    ${partial(at.got.errors)}
    <table>
      <caption class="unseen">
        Failures in the ${rangeName(at)}
      </caption>
      <tbody>
        ${rows.slice(0, ERRORS).map(
          (/** @type {import('../schema.js').ErrorGroup} */ row) =>
            html`<tr>
              <td class="number right">
                <strong
                  >${row.task_count > 1 ? count(row.task_count, 'task') : `${number(row.count)} ×`}</strong
                >
              </td>
              <td class="grow">
                <a class="name reason" href="/executions/${row.latest_execution}">${line(row.error, 160)}</a>
              </td>
              <td class="number">${affected(row, at)}</td>
              <td>${queueLink(row.queues[0])}${andMore(row.queues.length - 1)}</td>
              <td class="away right">first ${when(row.first_at, at)}, last ${away(row.last_at, at.now)}</td>
            </tr>`,
        )}
      </tbody>
    </table>
  </section>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'DTask',
  every: () => 1000,
  calls(at) {
    // What is wrong comes first, and waits neither for the database nor for the drawing of the rest.
    if (at.blank) return {};
    loading ??= import('../activity.js').then((module) => {
      charts = module;
      at.draw();
    });
    const ids = apart(worstFirst(troubles(at.got)))
      .filter((row) => row.kind === 'failing' && alone(row))
      .slice(0, TROUBLES)
      .map((row) => row.task_ids[0]);
    return {
      running: `/v1/executions${query({ status: 'running', page_size: ROWS })}`,
      schedules: `/v1/tasks${query({ recurring: true, order_by: 'next_run_at', page_size: ROWS })}`,
      ...openCalls(at.got.schedules),
      stats: rangeStart(at) === '-15m' ? LIVE_STATS : charts?.statsCall(at, scope(at)),
      errors: `/v1/errors?from=${rangeStart(at)}`,
      strips: ids.length && `/v1/runs${query({ task_id: ids.join(','), latest: 20 })}`,
    };
  },
  view(at) {
    const cluster = at.got.cluster;
    if (cluster && !cluster.executions_opened && !cluster.live_tasks) {
      return html`<h1 class="sentence fine">${shape('fine', false)} <span>No tasks yet.</span></h1>
        ${nothingHere('Run a command on a worker and see its output:', 'dtask run -- echo hello')}
        ${nothingHere('Run a command every 10 seconds:', 'dtask submit --every 10s --id tick -- date')}`;
    }
    return html`${sentence(at)}${troubleTable(at)}
      <div class="head">${rangeTabs(at)}</div>
      <div class="columns">
        ${errors(at)}${charts?.attemptsChart(at, scope(at))}${charts?.busiestQueues(at, scope(at), rangeName(at))}
        ${heard(at, 'running') && running(at)}${heard(at, 'schedules') && next(at)}
      </div>`;
  },
  command: () => ['troubles'],
};
