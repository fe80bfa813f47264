// Identifies a task in a list: its name, type and queue.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { line, part } from './text.js';

/** A generated ID, with an optional namespace and the optional suffix of a workflow step or batch item. */
const GENERATED = /^([^/]+\/)?[\da-f]{8}(?:-?[\da-f]{4}){3}-?[\da-f]{4}([\da-f]{8})([~:].*)?$/i;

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
  // The default name is the ID, possibly without its namespace or the number of a workflow step or a hook.
  const defaults = [id, id.replace(/~\d+~/, '~'), id.replace(/(~on_\w+)\.\d+$/, '$1')];
  const named = name && !defaults.some((own) => `/${own}`.endsWith(`/${name}`)) ? name : '';
  if (!isGenerated(id)) return [id, named];
  if (!named && id.includes('~')) return [shortId(id), ''];
  return named || type ? [named || type || '', shortId(id)] : [shortId(id), ''];
}

/** The task of an attempt or a run. @param {import('./schema.js').Execution | import('./schema.js').Run} row */
export const taskOf = (row) => ({ id: row.task_id, name: row.task_name ?? '', type: row.type ?? '' });

/** A link to a queue's page. @param {string} name */
export const queueLink = (name) =>
  name ? html`<a class="quiet" href="/queues/${part(name)}"><bdi>${line(name)}</bdi></a>` : nothing;
