// One act for many tasks. The node counts them first; the dialog shows how many and which; and only
// those are touched, whatever came or changed meanwhile.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { INCOMPLETE, MANY, many } from './acts.js';
import { now, Problem, send } from './api.js';
import { isOn, options, SEARCH, SWITCHES } from './command.js';
import { say } from './say.js';
import { count, plain } from './text.js';
import { filter as timeOf } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {keyof typeof MANY} Verb */

const FILTERS = [
  'status',
  'type',
  'queue',
  'name',
  'prefix',
  'owner',
  'tag',
  'created_after',
  'created_before',
  'recurring',
  'failing',
  'one_off',
  ...SEARCH,
];

/** A JSON body has numbers, and no relative times. The node reports an invalid value. @param {string} name @param {string} text */
function scalarOf(name, text) {
  if (name === 'exit_code' && /^\d+$/.test(text)) return Number(text);
  const time = /_(after|before)$/.test(name) && text.startsWith('-') && timeOf(text, now());
  return time ? new Date(time).toISOString() : text;
}

/** The address's filters as a body. @param {URLSearchParams} query */
function filterOf(query) {
  /** @type {Record<string, unknown>} */
  const filter = {};
  for (const [name, value] of query) {
    if (!FILTERS.includes(name)) continue;
    filter[name] = SWITCHES.includes(name)
      ? isOn(query, name)
      : name === 'status'
        ? query.getAll(name).flatMap((list) => list.split(','))
        : name === 'tag' || name === 'payload_field'
          ? query.getAll(name)
          : scalarOf(name, value);
  }
  return filter;
}

/** Acts on the given tasks, or on all that match the address. @param {At} at @param {Verb} verb @param {string[]} ids */
export function act(at, verb, ids) {
  // The list ignores an empty filter in the address, and a bulk action would refuse it.
  const query = new URLSearchParams([...at.query].filter(([name, text]) => text || SWITCHES.includes(name)));
  const filter = filterOf(query);
  const chosen = ids.length ? { ids } : Object.keys(filter).length ? { filter } : { all: true };
  const words = ids.length ? ids : 'all' in chosen ? ['--all'] : options(query, FILTERS);
  // A node refuses a filter that only excludes schedules, unless `all` is set.
  const all =
    !ids.length &&
    (filter.one_off || filter.recurring === false) &&
    Object.entries(filter).every(([name, value]) => name === 'one_off' || value === false);
  return confirm(at, verb, all ? { ...chosen, all } : chosen, ['task', verb, ...words, '--yes']);
}

/**
 * Retries the failed tasks that match these filters or, if there are none, the failing schedules.
 * @param {At} at @param {URLSearchParams} query
 */
export function retryMatching(at, query) {
  /** @param {URLSearchParams} filters @param {() => Promise<void>} [otherwise] */
  const retry = (filters, otherwise) =>
    confirm(
      at,
      'retry',
      { filter: filterOf(filters) },
      ['task', 'retry', ...options(filters, FILTERS), '--yes'],
      otherwise,
    );
  const schedules = new URLSearchParams([...query, ['failing', 'true']]);
  for (const name of ['status', 'finished_after', 'finished_before']) schedules.delete(name);
  return retry(query, () => retry(schedules));
}

/** Cancels the one-off tasks that wait in a queue. @param {At} at @param {string} queue */
export function purge(at, queue) {
  const filter = { queue, status: ['pending'], one_off: true };
  return confirm(at, 'cancel', { filter }, ['queue', 'purge', '--yes', '--', queue]);
}

/**
 * Counts the tasks, asks, and does it.
 * @param {At} at @param {Verb} verb @param {any} chosen @param {string[]} command
 * @param {() => Promise<void>} [otherwise]  runs instead if no task matches
 * @returns {Promise<void>}
 */
async function confirm(at, verb, chosen, command, otherwise) {
  try {
    const seen = await send(
      { method: 'POST', path: `/v1/tasks/${verb}`, body: { ...chosen, dry_run: true } },
      crypto.getRandomValues(new Uint32Array(3)).join('-'),
    );
    const [fault] = seen.count || seen.capped ? [] : (seen.faults ?? []);
    if (fault)
      return say(
        plain(`${count(seen.refused, 'task')} rejected. ${fault.id}: ${fault.error.detail}`),
        10_000,
      );
    if (otherwise && !seen.count && !seen.capped && !seen.partial) return otherwise();
    if (!seen.count && !seen.capped) {
      if (seen.partial) return say(INCOMPLETE, 10_000);
      if (seen.kept_schedules)
        return say(`To ${verb} schedules, select their rows or use the Schedules tab`, 10_000);
      return say('This action does not apply to any of these tasks');
    }
    await at.act(many(verb, chosen, seen, command));
    at.ui.chosen = [];
    at.draw();
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    say(plain(error.message), 10_000);
  }
}

/** Buttons over a list: for the selected rows or, once somebody wants them, for all that match. @param {At} at */
export function bulk(at) {
  /** @type {string[]} */
  const ids = at.ui.chosen ?? [];
  const turn = (/** @type {boolean} */ all) => () => {
    Object.assign(at.ui, { chosen: [], all });
    at.draw();
  };
  if (!ids.length && !at.ui.all) {
    const some = Object.keys(filterOf(at.query)).length > 0;
    return some
      ? html`<button class="plain" @click=${turn(true)}>Select all matching tasks</button>`
      : nothing;
  }
  const verbs = /** @type {[Verb, readonly string[]][]} */ (Object.entries(MANY));
  return html`<div class="bulk" role="group" aria-label="Bulk actions">
    <span class="muted"
      >${ids.length ? `${count(ids.length, 'selected task')}:` : 'All matching tasks:'}</span
    >
    ${verbs.map(([verb, [word]]) => html`<button @click=${() => act(at, verb, ids)}>${word}…</button>`)}
    <button class="plain" @click=${turn(false)}>Clear selection</button>
  </div>`;
}

/** @param {At} at @param {string} id */
export function box(at, id) {
  const chosen = new Set(at.ui.chosen ?? []);
  const turn = () => {
    if (!chosen.delete(id)) chosen.add(id);
    at.ui.chosen = [...chosen];
    at.draw();
  };
  return html`<input
    type="checkbox"
    aria-label="Select ${plain(id)}"
    .checked=${chosen.has(id)}
    @change=${turn}
  />`;
}
