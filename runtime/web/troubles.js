// What is wrong at present. Every page asks for it, so that its tab and its menu can tell.
import { query } from './text.js';

/** Asked for on every page. @param {import('./poll.js').Answers} answers @returns {import('./poll.js').Calls} */
export const always = ({ got, wrong }) => ({
  cluster: '/v1/cluster',
  troubles: '/v1/troubles',
  sso: (got.cluster?.closed || wrong.cluster?.status === 401) && '/v1/sso',
  // A node without a leader knows at least which schedules fail.
  failing: wrong.troubles && `/v1/tasks${query({ failing: true, page_size: 50 })}`,
});

/**
 * @typedef {object} Trouble
 * @property {string} kind
 * @property {string | null} since
 * @property {number} count
 * @property {string} message
 * @property {string} [summary]
 * @property {string} [error]
 * @property {string[]} task_ids
 */

/** Kinds of troubles: their shape, and what many of them are together. @type {Record<string, [string, string, string]>} */
export const KINDS = {
  failing: ['failed', 'task is failing', 'tasks are failing'],
  compensation_failed: ['failed', 'compensation has failed', 'compensations have failed'],
  late: ['late', 'run is late', 'runs are late'],
  no_worker: ['late', 'run has no matching worker', 'runs have no matching worker'],
  overrunning: [
    'running',
    'schedule is running past its next fire time',
    'schedules are running past their next fire time',
  ],
  skipping: ['skipped', 'schedule is skipping runs', 'schedules are skipping runs'],
  journal_diverged: [
    'late',
    'durable run no longer matches its code',
    'durable runs no longer match their code',
  ],
  long_journal: ['late', 'durable run has a long journal', 'durable runs have long journals'],
  calendar: ['late', 'schedule needs a calendar update', 'schedules need a calendar update'],
  paused: ['paused', 'pause has lasted over a day', 'pauses have lasted over a day'],
};

/** @param {Record<string, any>} got @returns {Trouble[]} */
export function troubles(got) {
  if (got.troubles) return got.troubles.troubles;
  /** @type {Trouble[]} */
  const rows = (got.cluster?.troubles ?? []).map((/** @type {string} */ message) => ({
    kind: 'node',
    since: null,
    count: 1,
    message,
    task_ids: [],
  }));
  for (const task of got.failing?.tasks ?? []) {
    const since = task.failing_since ?? null;
    rows.push({
      kind: 'failing',
      since,
      count: 1,
      message: task.last_run?.reason ?? '',
      task_ids: [task.id],
    });
  }
  return rows;
}

/** How many tasks fail. @param {Record<string, any>} got */
export const failing = (got) =>
  troubles(got).reduce((sum, trouble) => sum + (trouble.kind === 'failing' ? trouble.count : 0), 0);

/** As many tasks in the same trouble stand there one by one; more are one row. */
const APART_MAX = 5;

/** Rows for people: a few tasks that fail alike each have one, with their own runs. @param {Trouble[]} rows */
export const apart = (rows) =>
  rows.flatMap((trouble) => {
    const { kind, count, task_ids: ids, error } = trouble;
    if (kind !== 'failing' || count < 2 || count > APART_MAX || ids.length < count) return [trouble];
    return ids.map((id) => ({
      ...trouble,
      count: 1,
      task_ids: [id],
      summary: error ? `latest run failed: ${error}` : 'latest run failed',
    }));
  });

/** Kinds whose advice is a command for which the UI has a button. */
const WITH_BUTTON = ['failing', 'skipping', 'paused'];

/** The text of a trouble's row. @param {Trouble} trouble */
export const wrong = ({ kind, message, summary }) => (WITH_BUTTON.includes(kind) && summary) || message;
