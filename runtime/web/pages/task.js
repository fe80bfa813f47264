// One task: how it stands, its latest runs, the run that is chosen with its log, and what comes next.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { cancel, remove, restOfTask, retry, trigger } from '../acts.js';
import { attempts, course, facts, live, log } from '../attempt.js';
import { fireList, isHeld, nextRun } from '../fires.js';
import { hookCalls, hookLinks, hookSource } from '../hooks.js';
import { labels, roleOf } from '../identity.js';
import { head, runPath, taskLink, when, withTimes } from '../parts.js';
import { explained } from '../rule.js';
import { runChart, runsCall, runTable } from '../runs.js';
import { shape } from '../shape.js';
import { sentence } from '../strip.js';
import { revision, summary } from '../summary.js';
import { count, isSaid, line, part, plain, query, table } from '../text.js';
import { away, moment } from '../time.js';
import { why, whyCall } from '../why.js';

/** @typedef {import('../app.js').At} At */

const RUNS = 100;
const ENDED = ['succeeded', 'failed', 'cancelled', 'skipped'];

/** @param {any} task */
const hasSteps = (task) => task?.type === 'steps' || task?.broadcast;
/** The id of the task that a step belongs to. @param {any} task */
const whole = (task) => (roleOf(task.id).role === 'step' ? roleOf(task.id).owner : '');
/** Whether a task runs again only with the task that created it. @param {any} task */
const isPart = (task) => ['step', 'child'].includes(roleOf(task.id).role);

/** If a task is a child or a compensation, names the durable task that it descends from. @param {any} task */
function ancestor(task) {
  const { role, root: id } = roleOf(task.id);
  if (role !== 'child' && role !== 'compensation') return nothing;
  return html`<p>${role === 'child' ? 'Child' : 'Compensation'} in ${taskLink({ id })}</p>`;
}

/** Requests for the runs of a workflow's steps, which the API returns for 100 tasks at a time. @param {At} at */
function stepCalls(at) {
  /** @type {import('../schema.js').Graph | undefined} */
  const graph = at.got.graph;
  const ids = (graph?.steps ?? []).map((step) => step.task_id).filter(Boolean);
  /** @type {Record<string, string>} */
  const calls = {};
  for (let i = 0; i < ids.length; i += 100)
    calls[`steps${i}`] = `/v1/runs${query({ task_id: ids.slice(i, i + 100).join(','), latest: 1 })}`;
  return calls;
}

/** Their drawing comes when the first one is shown. @param {At} at */
function steps(at) {
  at.ui.coming ??= import('../workflow.js').then(({ workflow }) => {
    at.ui.workflow = workflow;
    at.draw();
  });
  const runs = Object.keys(stepCalls(at)).map((name) => at.got[name]);
  return at.got.graph && at.ui.workflow?.(at.got.graph, runs, at);
}

/** The journal's module, which is loaded when a durable task is first shown. @param {At} at */
function journalModule(at) {
  if (!at.got.main?.durable) return undefined;
  at.ui.loadingJournal ??= import('../journal.js').then((module) => {
    at.ui.journal = module;
    at.ask();
  });
  return /** @type {typeof import('../journal.js') | undefined} */ (at.ui.journal);
}

/** The run that the address names, or the latest that tells something. @param {At} at */
function chosen(at) {
  const runs = at.got.runs?.runs ?? [];
  const wanted = Number(at.params.run);
  if (wanted) return runs.find((/** @type {any} */ run) => run.run === wanted) ?? at.got.run;
  if (at.query.get('at') && at.got.explanation?.run) return at.got.explanation.run;
  return runs.find((/** @type {any} */ run) => run.status !== 'skipped') ?? runs[0] ?? at.got.main?.last_run;
}

/** Where somebody can do something about a wait. @type {Record<string, [string, string]>} */
const REMEDIES = {
  paused_queue: ['/queues', 'queues'],
  queue_limit: ['/queues', 'queues'],
  rate_limit: ['/queues', 'queues'],
  key_limit: ['/queues', 'queues'],
  no_worker_for_type: ['/workers', 'workers'],
  no_worker_for_labels: ['/workers', 'workers'],
  no_free_slot: ['/workers', 'workers'],
  paused_cluster: ['/cluster', 'cluster status'],
  no_leader: ['/cluster', 'cluster status'],
  unknown_calendar: ['/cluster', 'cluster status'],
};

/** Why it does not run, since when, and where to look. @param {any} task @param {At} at */
function waits(task, at) {
  const { status } = task;
  const wait = task.wait ?? (status === 'ready' && at.got.why?.wait);
  if (!wait || wait.code === 'not_due') {
    return html`${shape(status, false)}
    ${wait ? 'Not due yet' : plain(status[0].toUpperCase() + status.slice(1))}.`;
  }
  const needsCalendar = wait.code === 'unknown_calendar' && task.calendars?.length;
  const [place, name] = needsCalendar ? ['/calendars', 'calendars'] : (REMEDIES[wait.code] ?? []);
  const isPlanned = ['sleep', 'event', 'children'].includes(wait.code);
  return html`${shape(isPlanned ? 'waiting' : 'late', false)} Waiting since ${when(wait.since, at)}:
  ${withTimes(wait.message, at)}. ${place ? html`<a href=${place}>View ${name}</a>` : nothing}
  ${wait.code === 'dependency' ? task.after_task.map((/** @type {string} */ id) => html` ${taskLink({ id })}`) : nothing}`;
}

/** @param {any} task @param {At} at */
function stands(task, at) {
  const fails = task.consecutive_failures;
  const next = !task.paused && nextRun(task, at);
  const since = fails > 1 && task.failing_since ? html` since ${when(task.failing_since, at)}` : nothing;
  const words = task.paused
    ? html`${shape('paused', false)} Paused since
        ${when(task.paused.since, at)}${task.paused.note ? html`: <bdi>${plain(task.paused.note)}</bdi>` : nothing}
        <button class="plain" @click=${() => at.act(restOfTask(task.id).note)}>
          ${task.paused.note ? 'Edit note' : 'Add note'}
        </button>`
    : fails && !isHeld(task)
      ? html`${shape('failed', false)}
        ${fails === 1 ? 'The last run failed' : `Failed ${count(fails, 'time')} in a row`}${since}.`
      : waits(task, at);
  const soon =
    next && (fails || !task.wait || task.wait.code === 'not_due')
      ? html` Next run ${away(next, at.now)}, ${moment(next, at.zone, at.now, true)}.
        ${task.next_open_at ? 'Calendars close the fire times before it.' : nothing}`
      : nothing;
  return html`<p class="stands">${words}${soon}</p>`;
}

/** @param {any} task @param {At} at */
function acts(task, at) {
  const rest = restOfTask(task.id);
  const ended = ENDED.includes(task.status) && !task.next_run_at;
  // The only run of a task keeps what it began with.
  const begun = !task.cron_expr && !task.every && !!task.last_run?.attempts;
  return html`<div class="acts">
    ${isPart(task) ? nothing : html`<button @click=${() => at.act(trigger(task.id))}>Run now</button>`}
    ${ended ? nothing : html`<button @click=${() => at.act(task.paused ? rest.resume : rest.pause)}>${task.paused ? 'Resume' : 'Pause'}</button>`}
    ${task.status === 'cancelled' && (task.cron_expr || task.every) ? html`<button @click=${() => at.act(rest.resume)}>Reactivate</button>` : nothing}
    ${ended || begun || roleOf(task.id).role !== 'submitted' ? nothing : html`<a class="button" href="/tasks/${part(task.id)}/edit">Edit</a>`}
    <a class="button" href="/new?from=${encodeURIComponent(task.id)}">Duplicate</a>
    ${ended ? nothing : html`<button @click=${() => at.act(cancel(task.id))}>Cancel</button>`}
    <button @click=${() => at.act(remove(task.id))}>Delete</button>
  </div>`;
}

/** @param {any} task @param {any} run @param {At} at */
function runPart(task, run, at) {
  const rows = at.got.executions?.executions ?? [];
  const last = rows[0];
  const over = ENDED.includes(run.status);
  const near = (/** @type {number} */ by) =>
    (at.got.runs?.runs ?? []).find((/** @type {any} */ other) => other.run === run.run + by);
  return html`<section class="run">
    <header class="head">
      <h2>${shape(run.status, false)} ${sentence(run, at, at.zone, false)}</h2>
      <div class="acts">
        ${near(-1) ? html`<a class="button" rel="prev" href=${runPath(task.id, run.run - 1)} aria-label="Previous run">‹</a>` : nothing}
        ${near(1) ? html`<a class="button" rel="next" href=${runPath(task.id, run.run + 1)} aria-label="Next run">›</a>` : nothing}
        ${isPart(task) ? nothing : over ? html`<button @click=${() => at.act(retry(task.id, run.run))}>Retry this run</button>` : html`<button @click=${() => at.act(cancel(task.id, run.run))}>Cancel this run</button>`}
      </div>
    </header>
    ${hookLinks(task, run, at)}
    ${
      last
        ? html`${hasSteps(task) ? nothing : course(last, at)}${last.error ? html`<p class="error">${plain(last.error)}</p>` : nothing}
          ${hasSteps(task) ? nothing : html`${rows.length > 1 ? attempts(rows, last.id, at) : nothing}${log(last)}${facts(last, at)}`}`
        : run.attempts && !at.got.executions
          ? nothing
          : html`<p class="muted">
              ${run.status === 'skipped' ? `This run was skipped: ${plain(run.reason)}.` : `No attempt has started${run.reason ? `: ${plain(run.reason)}` : ''}.`}
            </p>`
    }
  </section>`;
}

/** Fields of a task that say how it stands, not what it is. */
const STANDING = new Set([
  'status',
  'wait',
  'last_run',
  'paused',
  'last_success_at',
  'last_failure_at',
  'consecutive_failures',
  'runs_count',
  'next_run_at',
  'next_open_at',
  'finished_at',
  'incarnation',
  'payload',
  'steps',
  'id',
  'name',
  'created_at',
  'updated_at',
  'failing_since',
  'spec_changed_at',
  'tags',
  'traceparent',
  'tracestate',
]);

/** @param {any} task @param {At} at */
function definition(task, at) {
  const rows = Object.entries(task).filter(([name, value]) => !STANDING.has(name) && isSaid(value));
  const payload =
    typeof task.payload === 'string'
      ? task.payload
      : task.steps?.length
        ? table(task.steps)
        : JSON.stringify(task.payload, null, 2);
  return html`<details class="definition">
    <summary>
      Definition
      <span class="muted">${revision(task, at)}</span>
    </summary>
    ${payload && payload !== 'null' ? html`<pre class="lines" tabindex="0">${plain(payload)}</pre>` : nothing}
    <dl class="facts">
      ${rows.map(
        ([name, value]) =>
          html`<div>
            <dt>${name.replaceAll('_', ' ')}</dt>
            <dd>
              <bdi>${plain(typeof value === 'object' ? JSON.stringify(value) : value)}</bdi>
            </dd>
          </div>`,
      )}
    </dl>
  </details>`;
}

/** The only run of a one-off task needs no table. @param {At} at */
const hasHistory = ({ got }) => got.runs?.runs.length > (got.main?.cron_expr || got.main?.every ? 0 : 1);

/** @type {import('../app.js').Page} */
export default {
  title: (at) => plain(labels(at.got.main ?? at.params)[0]),
  zone: (at) => (at.got.main?.cron_expr ? at.got.main.timezone : undefined),
  every: (at) => (chosen(at)?.status === 'running' ? 1000 : undefined),
  calls(at) {
    const place = `/v1/tasks/${part(at.params.id)}`;
    const run = chosen(at);
    const known = (at.got.runs?.runs ?? []).some(
      (/** @type {any} */ row) => row.run === Number(at.params.run),
    );
    return {
      main: place,
      runs: `${place}/runs${query({ order_by: 'run desc', page_size: RUNS })}`,
      run: at.params.run && at.got.runs && !known && `${place}/runs/${Number(at.params.run)}`,
      executions:
        run &&
        `${place}/executions${query({ run: run.run, order_by: 'id desc', page_size: 20, view: 'full' })}`,
      // Only the leader knows the workers.
      why: at.got.main?.status === 'ready' && `${place}/status?consistency=linearizable`,
      explanation: at.got.main && whyCall(at, at.params.run ?? run?.run),
      live: !hasSteps(at.got.main) && live(at.got.executions?.executions[0]),
      graph: hasSteps(at.got.main) && (!run || run.attempts) && `${place}/graph${query({ run: run?.run })}`,
      fires: at.got.main?.next_run_at && `/v1/fires${query({ task_id: at.params.id, page_size: 5 })}`,
      ...explained(at.got.main && [at.got.main]),
      history: hasHistory(at) && runsCall(at),
      ...stepCalls(at),
      ...hookCalls(at.got.main, run),
      ...(run && journalModule(at)?.journalCalls(at, run)),
    };
  },
  view(at) {
    const task = at.got.main;
    if (!task) return nothing;
    const run = chosen(at);
    const fires = at.got.fires?.fires ?? [];
    const [title, subtitle] = labels(task);
    return html` ${head(html`<bdi>${plain(title)}</bdi> <bdi class="muted">${line(subtitle, 100)}</bdi>`, acts(task, at))}
    ${whole(task) ? html`<p>Step of workflow ${taskLink({ id: whole(task) })}</p>` : nothing}
    ${hookSource(task)} ${ancestor(task)} ${stands(task, at)} ${summary(task, at)}
    ${at.got.runs?.runs.length > 1 ? runChart(at.got.runs.runs, at, run?.run) : nothing}
    ${run ? journalModule(at)?.journal(task, run, at) : nothing} ${why(at)}
    ${run ? runPart(task, run, at) : html`<p class="muted">This task has not run yet.</p>`}
    ${hasSteps(task) && (!run || run.attempts) ? steps(at) : nothing}
    ${runTable(at.got.history, at, run?.run)}
    ${
      fires.length
        ? html`<section class="upcoming">
            <h2>Upcoming runs</h2>
            ${fireList(fires, at)}
          </section>`
        : nothing
    }
    ${at.blank ? nothing : definition(task, at)}`;
  },
  request: (at) => (at.query.get('at') ? whyCall(at) : `/v1${at.path}`),
  command({ params: { id, run }, query }) {
    const time = query.get('at');
    if (time) return ['why', id, '--at', time];
    return run ? ['task', 'logs', id, '--run', run] : ['task', 'get', id];
  },
};
