// What can be done, each as a value: the request, the same as a command, and how the page asks for it.
import { count, part } from './text.js';

/**
 * @typedef {object} Act
 * @property {string} title  what will be done, as a question's headline
 * @property {string} button  the same as a verb
 * @property {import('./api.js').Wish} wish
 * @property {string[]} command
 * @property {string | ((answer: any) => string)} done  what is said afterwards
 * @property {string} [explains]
 * @property {string[]} [ids]  the first of those that it concerns
 * @property {boolean} [note]  it takes a reason, for people
 * @property {boolean} [atOnce]  it can be taken back by a click, so nobody is asked
 * @property {boolean} [grave]
 * @property {string} [then]  where to go afterwards
 */

/** @param {string} id @param {string} word */
const path = (id, word) => `/v1/tasks/${part(id)}/${word}`;

/** @param {string} id @returns {Act} */
export const trigger = (id) => ({
  title: `Run ${id} now?`,
  explains: 'It gets a further run beside its schedule.',
  button: 'Run now',
  wish: { method: 'POST', path: path(id, 'trigger') },
  command: ['task', 'trigger', id],
  done: `${id} runs`,
});

/** @param {string} id @param {number} [run] @returns {Act} */
export const retry = (id, run) => ({
  title: run ? `Repeat run ${run} of ${id}?` : `Repeat the latest run of ${id}?`,
  explains: 'A new run has the same fire time, and the same payload if the run had its own.',
  button: 'Retry',
  wish: {
    method: 'POST',
    path: run ? path(id, `runs/${run}/retry`) : path(id, 'retry'),
  },
  command: ['task', 'retry', id, ...(run ? ['--run', String(run)] : [])],
  done: `${id} runs again`,
});

/** @param {string} id @param {number} [run] @returns {Act} */
export const cancel = (id, run) => ({
  title: run ? `Cancel run ${run} of ${id}?` : `Cancel ${id}?`,
  explains: run
    ? 'Its command is asked to end, and killed after the grace period.'
    : 'Unfinished runs are stopped. A schedule does not fire again unless you revive it.',
  button: run ? 'Cancel the run' : 'Cancel the task',
  grave: true,
  wish: {
    method: 'POST',
    path: run ? path(id, `runs/${run}/cancel`) : path(id, 'cancel'),
  },
  command: ['task', 'cancel', id, ...(run ? ['--run', String(run)] : [])],
  done: run ? `run ${run} of ${id} is being cancelled` : `${id} is cancelled`,
});

/** @param {string} id @returns {Act} */
export const remove = (id) => ({
  title: `Delete ${id}?`,
  explains: 'What runs is stopped first. The history database keeps its runs, marked; the id is free.',
  button: 'Delete the task',
  grave: true,
  wish: { method: 'DELETE', path: `/v1/tasks/${part(id)}?cancel=true` },
  command: ['task', 'delete', id, '--cancel'],
  done: `${id} is deleted`,
  then: '/tasks?recurring=true',
});

/** @param {string} kind @param {string} what @param {string} place @param {string[]} command @returns {{pause: Act, note: Act, resume: Act}} */
function rest(kind, what, place, command) {
  const pause = {
    title: `Pause ${what}?`,
    explains: 'Nothing new starts. What runs goes on.',
    button: `Pause ${kind}`,
    atOnce: true,
    wish: { method: 'POST', path: `${place}/pause` },
    command: [...command.slice(0, 1), 'pause', ...command.slice(1)],
    done: `${what} is paused`,
  };
  return {
    pause,
    note: {
      ...pause,
      title: `Why does ${what} rest?`,
      explains: '',
      button: 'Save the note',
      atOnce: false,
      note: true,
      done: 'Noted',
    },
    resume: {
      ...pause,
      title: `Resume ${what}?`,
      button: 'Resume',
      wish: { method: 'POST', path: `${place}/resume` },
      command: [...command.slice(0, 1), 'resume', ...command.slice(1)],
      done: `${what} goes on`,
    },
  };
}

/** @param {string} id */
export const restOfTask = (id) => rest('task', id, `/v1/tasks/${part(id)}`, ['task', id]);
/** @param {string} name */
export const restOfQueue = (name) =>
  rest('queue', `queue ${name}`, `/v1/queues/${part(name)}`, ['queue', name]);
export const restOfCluster = () => {
  const both = rest('everything', 'the cluster', '/v1/cluster', ['cluster']);
  // One click must not stop everybody's work.
  both.pause = { ...both.pause, atOnce: false, note: true, grave: true };
  const skip = {
    ...both.resume,
    title: 'Resume, and skip what was missed?',
    explains: 'No schedule makes up for a fire time that has passed. Each is recorded as skipped.',
    button: 'Skip and resume',
    atOnce: false,
    wish: { ...both.resume.wish, body: { missed: 'skip' } },
    command: [...both.resume.command, '--missed', 'skip'],
  };
  return { ...both, skip };
};

/** @param {string} name @param {number} [concurrency] @returns {Act} */
export const limit = (name, concurrency) => ({
  title: concurrency
    ? `Run at most ${concurrency} of queue ${name} at once?`
    : `Lift the limit of queue ${name}?`,
  button: concurrency ? 'Set the limit' : 'Lift the limit',
  wish: {
    method: 'POST',
    path: `/v1/queues/${part(name)}/limit`,
    body: { concurrency: concurrency ?? null },
  },
  command: ['queue', 'limit', name, '--concurrency', String(concurrency ?? 'none')],
  done: concurrency ? `queue ${name} runs at most ${concurrency}` : `queue ${name} has no limit`,
});

/** @param {string} name @returns {Act} */
export const drain = (name) => ({
  title: `Let worker ${name} finish and end?`,
  explains: 'It takes nothing new, and its process ends once what it runs has ended.',
  button: 'Let it go',
  wish: { method: 'POST', path: `/v1/workers/${part(name)}/drain` },
  command: ['worker', 'drain', name],
  done: `${name} finishes what it runs`,
});

/** Verbs that work on many at once, and what they say of it. */
export const MANY = /** @type {const} */ ({
  pause: ['Pause', 'paused'],
  cancel: ['Cancel', 'cancelled'],
  retry: ['Retry', 'run again'],
  delete: ['Delete', 'deleted'],
});

/**
 * The same for many tasks, exactly those that were counted.
 * @param {keyof typeof MANY} verb @param {any} chosen  `{filter}`, `{ids}` or `{all}`
 * @param {{count: number, capped?: boolean, first?: string[], as_of?: string, seen?: string}} seen
 * @param {string[]} command
 * @returns {Act}
 */
export function many(verb, chosen, seen, command) {
  const [word, done] = MANY[verb];
  const tasks = `${seen.capped ? 'more than ' : ''}${count(seen.count, 'task')}`;
  const body = { ...chosen, as_of: seen.as_of, seen: seen.seen };
  /** @type {import('./api.js').Wish} */
  const wish = { method: 'POST', path: `/v1/tasks/${verb}`, body };
  return {
    title: `${word} ${tasks}?`,
    explains: 'What came or changed since they were counted is left alone.',
    button: `${word} ${tasks}`,
    grave: verb === 'cancel' || verb === 'delete',
    note: verb === 'pause',
    ids: seen.first,
    wish,
    command,
    done(answer) {
      const others = [
        answer.refused && `${answer.refused} refused it`,
        answer.left && `${answer.left} changed since and were left alone`,
      ];
      return [`${count(answer.done, 'task')} ${done}`, ...others.filter(Boolean)].join(', ');
    },
  };
}
