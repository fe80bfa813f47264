// One act for many tasks. The node counts them first; the dialog shows how many and which; and only
// those are touched, whatever came or changed meanwhile.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { MANY, many } from './acts.js';
import { Problem, send } from './api.js';
import { say } from './say.js';
import { count, plain } from './text.js';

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
];
const SWITCHES = ['recurring', 'failing'];

/** The address's filters as a body. @param {URLSearchParams} query */
function filterOf(query) {
  /** @type {Record<string, unknown>} */
  const filter = {};
  for (const [name, value] of query) {
    if (!FILTERS.includes(name)) continue;
    filter[name] = SWITCHES.includes(name)
      ? value === 'true'
      : name === 'status'
        ? query.getAll(name).flatMap((list) => list.split(','))
        : name === 'tag'
          ? query.getAll(name)
          : value;
  }
  return filter;
}

/** Counts them, asks, and does it. @param {At} at @param {Verb} verb @param {string[]} ids  none: all that match */
export async function act(at, verb, ids) {
  const filter = filterOf(at.query);
  const chosen = ids.length ? { ids } : Object.keys(filter).length ? { filter } : { all: true };
  try {
    const body = { ...chosen, dry_run: true };
    const seen = await send(
      { method: 'POST', path: `/v1/tasks/${verb}`, body },
      crypto.getRandomValues(new Uint32Array(3)).join('-'),
    );
    if (!seen.count && !seen.capped) return say('This action does not apply to any of these tasks');
    const words = ids.length
      ? ids
      : [...at.query].flatMap(([name, value]) => (value === 'true' ? [`--${name}`] : [`--${name}`, value]));
    await at.act(many(verb, chosen, seen, ['task', verb, ...words, '--yes']));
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
