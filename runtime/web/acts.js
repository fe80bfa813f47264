// What can be done, each as a value: the request, the same as a command, and how the page asks for it.
import { count, part, query } from './text.js';

/**
 * @typedef {object} Act
 * @property {string} title  what will be done, as a question's headline
 * @property {string} button  the same as a verb
 * @property {import('./api.js').Wish} wish
 * @property {string[]} command
 * @property {string | ((answer: any) => string)} done  what is said afterwards
 * @property {string} [explains]
 * @property {string[]} [ids]  the first of those that it concerns
 * @property {Record<string, Act>} [instead]  replaces it if the node refuses it for one of these fields
 * @property {boolean} [note]  it takes a reason, for people
 * @property {number} [total]  the number of tasks of a bulk action
 * @property {boolean} [atOnce]  it can be taken back by a click, so nobody is asked
 * @property {boolean} [grave]
 * @property {boolean} [focusBack]  focuses "Go back", so that a repeated Enter does not confirm
 * @property {string} [then]  where to go afterwards
 */

/** @param {string} id @param {string} word */
const path = (id, word) => `/v1/tasks/${part(id)}/${word}`;

/** @param {string} id @returns {Act} */
export const trigger = (id) => ({
  title: `Run ${id} now?`,
  explains:
    'Adds a run now without changing the schedule. A one-off task that is still waiting starts early instead.',
  button: 'Run now',
  wish: { method: 'POST', path: path(id, 'trigger') },
  command: ['task', 'trigger', id],
  done: `Triggered ${id}`,
});

/** @param {string} id @param {number} [run] @returns {Act} */
const plainRetry = (id, run) => ({
  title: run ? `Retry run ${run} of ${id}?` : `Retry the latest run of ${id}?`,
  explains:
    'Creates a new run with the same fire time. If the original run had its own payload, the new run uses it.',
  button: 'Retry',
  wish: {
    method: 'POST',
    path: run ? path(id, `runs/${run}/retry`) : path(id, 'retry'),
  },
  command: ['task', 'retry', id, ...(run ? ['--run', String(run)] : [])],
  done: `Retrying ${id}`,
});

/** If a retry cannot reuse the earlier results or may repeat an effect, the dialog asks again. @param {string} id @param {number} [run] @returns {Act} */
export function retry(id, run) {
  const act = plainRetry(id, run);
  const allSteps = {
    ...act,
    explains: 'Creates a new run that repeats every step, including those that have succeeded.',
    button: 'Retry all steps',
    grave: true,
    wish: { ...act.wish, body: { all_steps: true } },
    command: [...act.command, '--all-steps'],
  };
  const failed = {
    ...act,
    explains: 'Creates a new run, although it may repeat an effect that was not undone.',
    button: 'Retry anyway',
    grave: true,
    wish: { ...act.wish, body: { from_step: '/failed' } },
    command: [...act.command, '--from=/failed'],
  };
  return { ...act, instead: { all_steps: allSteps, from_step: failed } };
}

/** @param {string} id @param {number} run @param {string} name  the full name of a call @returns {Act} */
export function retryFrom(id, run, name) {
  const act = plainRetry(id, run);
  return {
    ...act,
    title: `Retry run ${run} of ${id} from ${name}?`,
    explains:
      'Creates a new run that reuses the results of earlier calls. This call and all later ones run again, even if they have succeeded.',
    grave: true,
    wish: { ...act.wish, body: { from_step: name } },
    command: [...act.command, `--from=${name}`],
  };
}

/**
 * The value is sent byte for byte, as the command sends it.
 * @param {string} id @param {number} run @param {string} name @param {string} value
 * @param {boolean} ifWaiting  refuse it if the wait has ended in the meantime @returns {Act}
 */
export const sendEvent = (id, run, name, value, ifWaiting) => ({
  title: `Send the event ${name} to run ${run} of ${id}?`,
  explains: ifWaiting ? '' : 'The run is not waiting for this event, so it keeps it for a later wait.',
  button: 'Send event',
  wish: {
    method: 'POST',
    path: path(id, `events/${part(name)}${query({ run, if_waiting: ifWaiting || undefined })}`),
    body: { base64: btoa(String.fromCharCode(...new TextEncoder().encode(value))) },
  },
  command: [
    'task',
    'send',
    '--run',
    String(run),
    ...(ifWaiting ? ['--if-waiting'] : []),
    '--',
    id,
    name,
    ...(value ? [value] : []),
  ],
  done: `Sent the event ${name}`,
});

/** @param {string} id @param {number} [run] @returns {Act} */
export const cancel = (id, run) => ({
  title: run ? `Cancel run ${run} of ${id}?` : `Cancel ${id}?`,
  explains: run
    ? 'A running handler is asked to stop, and is killed if it is still running after the grace period.'
    : 'Stops all unfinished runs. A cancelled schedule does not fire again unless you reactivate it.',
  button: run ? 'Cancel run' : 'Cancel task',
  grave: true,
  wish: {
    method: 'POST',
    path: run ? path(id, `runs/${run}/cancel`) : path(id, 'cancel'),
  },
  command: ['task', 'cancel', id, ...(run ? ['--run', String(run)] : [])],
  done: run
    ? `Cancelling run ${run} of ${id}`
    : (task) => `${task.finished_at ? 'Cancelled' : 'Cancelling'} ${id}`,
});

/** @param {string} id @returns {Act} */
export const remove = (id) => ({
  title: `Delete ${id}?`,
  explains:
    'Stops any running attempts and deletes the task. Its runs stay in the history database, marked as deleted. The ID can be reused immediately. Until then, dtask task undelete brings a schedule back.',
  button: 'Delete task',
  grave: true,
  wish: { method: 'DELETE', path: `/v1/tasks/${part(id)}?cancel=true` },
  command: ['task', 'delete', id, '--cancel'],
  done: (task) =>
    `Deleted ${id}${task?.cron_expr || task?.every ? `. To undo this, run: dtask task undelete ${id}` : ''}`,
  then: '/tasks?recurring=true',
});

/** @param {string} name @returns {Act} */
export const removeCalendar = (name) => ({
  title: `Delete calendar ${name}?`,
  explains: 'This cannot be undone. A calendar that a schedule uses cannot be deleted.',
  button: 'Delete calendar',
  grave: true,
  wish: { method: 'DELETE', path: `/v1/calendars/${part(name)}` },
  command: ['calendar', 'delete', name],
  done: `Deleted calendar ${name}`,
  then: '/calendars',
});

/** @param {string} kind @param {string} what @param {string} place @param {string[]} command @returns {{pause: Act, note: Act, resume: Act}} */
function rest(kind, what, place, command) {
  const pause = {
    title: `Pause ${what}?`,
    explains: 'No new attempts will start. Running attempts continue.',
    button: `Pause ${kind}`,
    atOnce: true,
    wish: { method: 'POST', path: `${place}/pause` },
    command: [...command.slice(0, 1), 'pause', ...command.slice(1)],
    done: `Paused ${what}`,
  };
  return {
    pause,
    note: {
      ...pause,
      title: `Pause note for ${what}`,
      explains: '',
      button: 'Save note',
      atOnce: false,
      note: true,
      done: 'Note saved',
    },
    resume: {
      ...pause,
      title: `Resume ${what}?`,
      explains: 'Waiting runs can start again.',
      button: 'Resume',
      wish: { method: 'POST', path: `${place}/resume` },
      command: [...command.slice(0, 1), 'resume', ...command.slice(1)],
      done: `Resumed ${what}`,
    },
  };
}

/** @param {string} id */
export const restOfTask = (id) => rest('task', id, `/v1/tasks/${part(id)}`, ['task', id]);
/** @param {string} name */
export const restOfQueue = (name) =>
  rest('queue', `queue ${name}`, `/v1/queues/${part(name)}`, ['queue', name]);
export const restOfCluster = () => {
  const both = rest('cluster', 'the cluster', '/v1/cluster', ['cluster']);
  // One click must not stop everybody's work.
  both.pause = { ...both.pause, atOnce: false, note: true, grave: true };
  const skip = {
    ...both.resume,
    title: 'Resume the cluster and skip missed runs?',
    explains: 'Schedules will not catch up. Every missed fire time is recorded as skipped.',
    button: 'Skip and resume',
    atOnce: false,
    wish: { ...both.resume.wish, body: { missed: 'skip' } },
    command: [...both.resume.command, '--missed', 'skip'],
  };
  return { ...both, skip };
};

/** @param {string} name @returns {Act} */
export const drain = (name) => ({
  title: `Drain worker ${name}?`,
  explains: 'The worker stops accepting new attempts and exits when its running attempts have finished.',
  button: 'Drain worker',
  wish: { method: 'POST', path: `/v1/workers/${part(name)}/drain` },
  command: ['worker', 'drain', name],
  done: `Draining worker ${name}`,
});

/** Verbs that work on many at once, and what they say of it. */
export const MANY = /** @type {const} */ ({
  pause: ['Pause', 'paused'],
  cancel: ['Cancel', 'cancelled'],
  retry: ['Retry', 'retried'],
  delete: ['Delete', 'deleted'],
  erase: ['Erase', 'erased'],
});

export const INCOMPLETE =
  'The history database is unavailable or behind, so some matching tasks may not have been found.';

/**
 * How to undo a bulk action on schedules.
 * @param {keyof typeof MANY} verb @param {import('./schema.js').ActOnTasksResponse} answer
 */
function undo(verb, { schedules = [] }) {
  const command = { pause: 'resume', cancel: 'resume', delete: 'undelete', retry: '', erase: '' }[verb];
  if (!command || !schedules.length) return '';
  // A resume is no exact undo of a cancel: it also starts a schedule that was paused before.
  const aim = verb === 'cancel' ? 'start the schedules again' : 'undo this for schedules';
  return `To ${aim}, run: dtask task ${command} ${schedules.join(' ')}`;
}

/**
 * The same for many tasks, exactly those that were counted.
 * @param {keyof typeof MANY} verb @param {any} chosen  `{filter}`, `{ids}` or `{all}`
 * @param {import('./schema.js').ActOnTasksResponse} seen
 * @param {string[]} command
 * @returns {Act}
 */
export function many(verb, chosen, seen, command) {
  const [word, done] = MANY[verb];
  const amount = (/** @type {number} */ all, /** @type {number | null} */ schedules) => {
    if (!schedules) return count(all, 'task');
    const others = all > schedules ? `${count(all - schedules, 'one-off task')} and ` : '';
    return others + count(schedules, 'schedule');
  };
  const bound = seen.capped ? 'more than ' : seen.partial ? 'at least ' : '';
  const tasks = bound + amount(seen.count, seen.schedule_count);
  // A count that stopped at its limit may not have reached the schedules.
  const oneOff = chosen.filter?.one_off || chosen.filter?.recurring === false;
  const pausesSchedules = verb === 'pause' && (seen.schedule_count || (seen.capped && !oneOff));
  const body = { ...chosen, as_of: seen.as_of, seen: seen.seen };
  /** @type {import('./api.js').Wish} */
  const wish = { method: 'POST', path: `/v1/tasks/${verb}`, body };
  return {
    title: `${word} ${tasks}?`,
    explains: [
      verb === 'erase' &&
        'Deletes the finished tasks, and removes their payloads, results and logs from history. This cannot be undone.',
      pausesSchedules && 'Matching schedules do not fire until you resume them.',
      'Tasks that are created or changed after this dialog opened are not affected.',
      (seen.kept_schedules || seen.kept_steps) && 'Neither are schedules and their steps.',
      seen.refused && `${count(seen.refused, 'other task')} will be rejected.`,
      seen.partial && INCOMPLETE,
      undo(verb, seen),
    ]
      .filter(Boolean)
      .join(' '),
    button: `${word} ${tasks}`,
    grave: ['cancel', 'delete', 'erase'].includes(verb),
    note: verb === 'pause',
    ids: seen.first,
    total: seen.count,
    wish,
    command,
    done(answer) {
      const counts = [
        `${amount(answer.done, answer.schedule_count)} ${done}`,
        answer.refused && `${answer.refused} rejected`,
        answer.erasing && `the data of ${count(answer.erasing, 'task')} will be removed later`,
        answer.left && `${answer.left} skipped as new or changed`,
      ];
      const notes = [counts.filter(Boolean).join(', '), undo(verb, answer), answer.partial && INCOMPLETE];
      return notes.filter(Boolean).join('. ');
    },
  };
}
