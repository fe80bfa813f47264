// Identifies a task in a list: its role, name, type and queue.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { line, part } from './text.js';

/** A generated ID, with an optional namespace and the optional suffix of a workflow step or batch item. */
const GENERATED = /^([^/]+\/)?[\da-f]{8}(?:-?[\da-f]{4}){3}-?[\da-f]{4}([\da-f]{8})([~:].*)?$/i;

/** @typedef {'submitted' | 'step' | 'child' | 'compensation' | 'hook' | 'notification'} Role */

/** A step's name can look like any other suffix, so only the fencing token before it identifies a step. */
const STEP = /^[^~]+~\d+~[^~]*$/;
/** Any other suffix is the event of a notification. @type {Map<string, Role>} */
const SUFFIXES = new Map([
  ['child', 'child'],
  ['undo', 'compensation'],
  ['on_finish', 'hook'],
  ['on_failure', 'hook'],
]);

/**
 * Reads from a task's ID why the task exists. sdk/conformance/roles.tsv lists the forms of IDs, and defines
 * `root` and `owner`. `suffix` is a step's name, or else the word before the number, such as `on_finish`. A
 * submitted task has an empty `owner` and `suffix`.
 * @param {string} id @returns {{role: Role, root: string, owner: string, suffix: string}}
 */
export function roleOf(id) {
  const last = id.lastIndexOf('~');
  if (last < 0) return { role: 'submitted', root: id, owner: '', suffix: '' };
  const root = id.slice(0, id.indexOf('~'));
  if (STEP.test(id)) return { role: 'step', root, owner: root, suffix: id.slice(last + 1) };
  const suffix = id.slice(last + 1).replace(/\.\d+$/, '');
  return { role: SUFFIXES.get(suffix) ?? 'notification', root, owner: id.slice(0, last), suffix };
}

/** Whether an ID is a UUID, which tells a reader nothing about the task. @param {string} id */
export const isGenerated = (id) => GENERATED.test(id);

/** Shortens a UUID to its end, because the start of a UUIDv7 is a timestamp. @param {string} id */
export const shortId = (id) => id.replace(GENERATED, '$1…$2$3');

/**
 * The text that identifies a task, and a second text if that adds anything. An ID that a user chose comes
 * first. A generated ID follows the name, or the type if the task has no name.
 * @param {{id: string, name?: string, type?: string}} task @returns {[string, string]}
 */
export function labels({ id, name, type }) {
  const { role, owner, suffix } = roleOf(id);
  // The default name is the ID, possibly without its namespace or the number of a workflow step or a hook.
  const defaults = role === 'step' || role === 'hook' ? [id, `${owner}~${suffix}`] : [id];
  const named = name && !defaults.some((own) => `/${own}`.endsWith(`/${name}`)) ? name : '';
  if (!isGenerated(id)) return [id, named];
  if (!named && role !== 'submitted') return [shortId(id), ''];
  return named || type ? [named || type || '', shortId(id)] : [shortId(id), ''];
}

/** The task of an attempt or a run. @param {import('./schema.js').Execution | import('./schema.js').Run} row */
export const taskOf = (row) => ({ id: row.task_id, name: row.task_name ?? '', type: row.type ?? '' });

/** A link to a queue's page. @param {string} name */
export const queueLink = (name) =>
  name ? html`<a class="quiet" href="/queues/${part(name)}"><bdi>${line(name)}</bdi></a>` : nothing;
