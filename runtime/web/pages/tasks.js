// Schedules with their latest runs, and lists of tasks by any filter.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { box, bulk } from '../bulk.js';
import { isOn, options, SEARCH } from '../command.js';
import { filterBar, SUGGESTIONS, withQuery, workFields } from '../filters.js';
import { isHeld, nextRun, openCalls } from '../fires.js';
import { queueLink } from '../identity.js';
import {
  columns,
  head,
  newer,
  nothingHere,
  pages,
  partial,
  runPath,
  tabs,
  taskLink,
  when,
} from '../parts.js';
import { explained, rule } from '../rule.js';
import { shape, standing } from '../shape.js';
import { steady } from '../steady.js';
import { strip } from '../strip.js';
import { line, number, query } from '../text.js';

/** @typedef {import('../app.js').At} At */

/** Each tab's name, its parameters and what it lists. @type {[string, Record<string, string>, unknown][]} */
const TABS = [
  ['All', {}, 'One-off tasks and schedules, newest first.'],
  [
    'Waiting',
    { status: 'waiting' },
    'Tasks that wait for their start time, a retry, an event or another task.',
  ],
  ['Ready', { status: 'ready' }, 'Tasks that are due and have not been assigned to a worker yet.'],
  ['Running', { status: 'running' }, 'Tasks that are running.'],
  ['Succeeded', { status: 'succeeded' }, 'Tasks that have finished successfully.'],
  [
    'Failed',
    { status: 'failed' },
    'Tasks that have failed and have no retries left (dead letters). They run again only if you retry them.',
  ],
  ['One-off', { one_off: 'true' }, 'Tasks that are not schedules, newest first.'],
  ['Schedules', { recurring: 'true', order_by: 'next_run_at' }, 'Recurring tasks that have not ended.'],
  [
    'Failing schedules',
    { failing: 'true' },
    'Schedules that have failed since their last success. They still fire, and a successful run clears them.',
  ],
];
/** The parameters that select a tab. Other filters are kept when the tab changes. */
const VIEW = { status: null, recurring: null, failing: null, one_off: null, order_by: null };
const OPTIONS = [
  'status',
  'type',
  'queue',
  'name',
  'prefix',
  'owner',
  'tag',
  'failing',
  'recurring',
  'one_off',
  ...SEARCH,
];

/** No index has the succeeded tasks, so they are counted only up to this many attempts in the cluster. */
const COUNTED_MAX = 500_000;
/** The same with a search filter, which reads each task. */
const SEARCHED_MAX = 10_000;

/** Lists of schedules show their history; others when each task ran. @param {At} at */
const ofSchedules = (at) => isOn(at.query, 'recurring') || isOn(at.query, 'failing');

/** @param {any} task */
const formOf = (task) => (task.paused ? 'paused' : task.consecutive_failures ? 'failed' : task.status);

/** @param {any} task @param {At} at */
function schedule(task, at) {
  return html`<tr class=${task.paused ? 'resting' : ''}>
    <td class="box">${box(at, task.id)}</td>
    <td>${shape(formOf(task))}</td>
    <td class="subject">${taskLink(task)}</td>
    <td class="rule">${rule(task, at)}</td>
    <td class="strips">${strip(at.got.strips?.runs[task.id], at)}</td>
    <td class="moment">
      ${task.last_run ? when(task.last_run.started_at ?? task.last_run.scheduled_for, at) : html`<span class="muted">never</span>`}
    </td>
    <td class="moment">
      ${
        task.paused
          ? html`paused
            ${task.paused.note ? html`<span class="muted">· ${line(task.paused.note, 60)}</span>` : nothing}`
          : isHeld(task)
            ? html`held since ${when(task.wait.since, at)}`
            : when(nextRun(task, at), at)
      }
    </td>
    <td class="muted"><bdi>${line(task.type)}</bdi></td>
    <td>${queueLink(task.queue)}</td>
  </tr>`;
}

/** Only the leader knows the workers. @param {any} task */
const untold = (task) => task.status === 'ready' && !task.wait;

/** @param {any} task @param {At} at */
function single(task, at) {
  const run = task.last_run;
  const due = task.wait?.code === 'not_due';
  // When it is due says the next column.
  const told = untold(task) && at.got.why?.tasks.find((/** @type {any} */ it) => it.id === task.id);
  const why = task.status === 'failed' ? run?.reason : due ? '' : (told || task).wait?.message;
  const moment = due ? task.next_run_at : (task.finished_at ?? run?.started_at ?? task.created_at);
  return html`<tr>
    <td class="box">${box(at, task.id)}</td>
    <td>${standing(task.status)}</td>
    <td class="subject">${taskLink(task)}</td>
    <td class="kind muted"><bdi>${line(task.type)}</bdi></td>
    <td class="kind" data-name="in">${queueLink(task.queue)}</td>
    <td class="grow">
      ${why ? html`<a class="reason" href=${runPath(task.id, run?.run ?? 1)}>${line(why)}</a>` : nothing}
    </td>
    <td class="number right kind" data-name="attempts">${run?.attempts || nothing}</td>
    <td class="moment">${when(moment, at)}</td>
  </tr>`;
}

const heads = {
  schedule: [
    '?Select',
    '?Status',
    'Task',
    'Schedule',
    'Recent runs',
    'Last run',
    'Next run',
    'Type',
    'Queue',
  ],
  single: ['?Select', 'Status', 'Task', 'Type', 'Queue', 'Error or wait reason', '>Attempts', 'Time'],
};

/** @param {At} at */
const tabOf = (at) =>
  TABS.find(([, fields]) =>
    ['status', 'recurring', 'failing', 'one_off'].every(
      (name) => at.query.getAll(name).join() === (fields[name] ?? ''),
    ),
  );

/** @param {At} at @param {import('../schema.js').Task[]} rows */
const fields = (at, rows) => [
  ...workFields(at, rows),
  { name: 'error', label: 'Error', example: 'any text' },
  { name: 'payload_field', label: 'Payload', example: 'path=value' },
  {
    name: 'name',
    label: 'Name',
    values: rows.filter((task) => task.name !== task.id).map((task) => task.name),
  },
  {
    name: 'tag',
    label: 'Tag',
    example: 'name=value',
    values: rows.flatMap((task) => Object.entries(task.tags).map((pair) => pair.join('='))),
  },
];

/** The request for the numbers on the status tabs. @param {At} at */
function countsCall(at) {
  const filters = new URLSearchParams(at.query);
  for (const name of [...Object.keys(VIEW), 'prefix', 'page_token', 'page_size']) filters.delete(name);
  const limit = SEARCH.some((name) => filters.has(name)) ? SEARCHED_MAX : COUNTED_MAX;
  const isSmall = (at.got.cluster?.executions_opened ?? Infinity) <= limit;
  filters.set('status', `waiting,ready,running,failed${isSmall ? ',succeeded' : ''}`);
  return `/v1/tasks?${filters}&count=true`;
}

/** A tab's name with the number of its tasks. @param {At} at @param {string} name @param {string} [status] */
function tabName(at, name, status) {
  /** @type {import('../schema.js').ListTasksResponse | undefined} */
  const answer = at.wrong.counts ? undefined : at.got.counts;
  const counted = answer?.counts.find((it) => it.status === status);
  if (!counted || (!counted.exact && !counted.count)) return name;
  return html`${name} <span class="muted">${number(counted.count)}${counted.exact ? '' : '+'}</span>`;
}

/** @param {At} at */
function empty(at) {
  if (at.got.main?.partial || at.got.main?.stopped) return nothing;
  const asked = [...at.query.keys()].filter((name) => !['order_by', 'page_size'].includes(name));
  if (isOn(at.query, 'failing') && asked.length === 1) return nothingHere('No failing schedules.');
  if (isOn(at.query, 'recurring') && asked.length === 1) {
    return nothingHere(
      'No schedules. To create one:',
      "dtask submit --id nightly --cron '30 2 * * *' --timezone Europe/Paris -- date",
    );
  }
  if (asked.length) return nothingHere('No tasks match these filters.');
  return nothingHere('No tasks. To submit one:', 'dtask submit -- date');
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Tasks',
  calls(at) {
    const tasks = at.got.main?.tasks ?? [];
    const ids = ofSchedules(at) ? tasks.slice(0, 100).map((/** @type {any} */ task) => task.id) : [];
    return {
      main: `/v1/tasks${at.search}`,
      counts: at.got.main && countsCall(at),
      why:
        !ofSchedules(at) &&
        tasks.some(untold) &&
        `/v1/tasks${at.search}${at.search ? '&' : '?'}consistency=linearizable`,
      strips: ids.length && `/v1/runs${query({ task_id: ids.join(','), latest: 20 })}`,
      ...explained(tasks),
      ...openCalls({ tasks }),
      ...SUGGESTIONS,
    };
  },
  view(at) {
    const kind = ofSchedules(at) ? 'schedule' : 'single';
    const list = steady(
      at,
      'rows',
      at.got.main?.tasks,
      (/** @type {any} */ task) => task.id,
      !at.got.main?.next_page_token,
    );
    const rows =
      kind === 'schedule'
        ? [...list.rows].sort((a, b) => Number(!!a.paused) - Number(!!b.paused))
        : list.rows;
    const tab = tabOf(at);
    const url = (/** @type {Record<string, string>} */ view) =>
      withQuery(at, { ...VIEW, ...view, prefix: null });
    return html` ${head('Tasks', html`<a class="button" href="/new">New task</a>`)}
      ${tabs(
        TABS.map(([name, view]) => [url(view), tabName(at, name, view.status)]),
        tab ? url(tab[1]) : '',
        'Task views',
      )}
      ${tab && !at.query.has('prefix') ? html`<p class="hint">${tab[2]}</p>` : nothing}
      <div class="bar">
        ${filterBar(at, fields(at, rows), tab ? Object.keys(VIEW) : [])}${newer(list)}${rows.length ? bulk(at) : nothing}
      </div>
      ${partial(at.got.main, at.got.strips)}
      ${at.got.main?.stopped ? html`<p class="notice">The search stopped at its time limit. It continues on the next page, and is faster with a status.</p>` : nothing}
      ${
        rows.length
          ? html`<table class="list ${kind}">
              <caption class="unseen">
                Tasks
              </caption>
              ${columns(heads[kind])}
              <tbody>
                ${rows.map((task) => (kind === 'schedule' ? schedule(task, at) : single(task, at)))}
              </tbody>
            </table>`
          : empty(at)
      }
      ${pages(at, at.got.main?.next_page_token)}`;
  },
  command: (at) => ['task', 'list', ...options(at.query, OPTIONS)],
};
