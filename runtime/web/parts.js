// Small pieces that several pages are made of.
import { html, nothing } from './vendor/lit-html/lit-html.js';
import { labels } from './identity.js';
import { shape } from './shape.js';
import { count, line, part, plain } from './text.js';
import { away, moment, span } from './time.js';

/** @typedef {import('./app.js').At} At */

/**
 * A moment, always with its zone and how far away it is.
 * @param {string | null | undefined} value @param {At} at @param {{whole?: boolean, zone?: string}} [how]
 */
export function when(value, at, how = {}) {
  if (!value) return nothing;
  const text = moment(value, how.zone ?? at.zone, at.now, how.whole);
  return html`<time datetime=${value}>${text} <span class="away">${away(value, at.now)}</span></time>`;
}

/** A node's message, with each timestamp in it shown like the page's other times. @param {string} text @param {At} at */
export const withTimes = (text, at) =>
  plain(text)
    .split(/(?<= )(\d{4}-\d\d-\d\dT[\d:.]+Z)/)
    .map((part, i) => (i % 2 && Date.parse(part) ? when(part, at) : part));

/** Between two moments; of what goes on, until now. @param {any} from @param {any} to @param {At} at */
export const between = (from, to, at) =>
  from ? span((to ? Date.parse(to) : at.now) - Date.parse(from)) : nothing;

/** A link to a task's page. @param {{id: string, name?: string, type?: string}} task */
export function taskLink(task) {
  const [first, second] = labels(task);
  return html`<a class="name" href="/tasks/${part(task.id)}" data-says=${plain(task.id)}
      ><bdi>${line(first, 128)}</bdi></a
    >${second ? html` <bdi class="muted">${line(second, 80)}</bdi>` : nothing}`;
}

/** A link to a calendar's page. @param {string} name */
export const calendarLink = (name) =>
  html`<a class="name" href="/calendars/${part(name)}"><bdi>${line(name, 128)}</bdi></a>`;

/** @param {string} id @param {number} run */
export const runPath = (id, run) => `/tasks/${part(id)}/runs/${run}`;

/** What is not there, and the command that makes it. @param {unknown} says @param {string} [command] */
export const nothingHere = (says, command) =>
  html`<div class="empty">
    <p>${says}</p>
    ${command ? html`<p><code>${command}</code></p>` : nothing}
  </div>`;

/** A refusal, with what to do and what to quote. @param {import('./api.js').Problem} problem */
export const refusal = (problem) =>
  html`<div class="refusal" role="alert">
    <p>${shape('trouble', false)} ${plain(problem.message)}</p>
    ${problem.errors.map(({ hint }) => (hint && !problem.message.includes(hint) ? html`<p class="muted">${plain(hint)}</p>` : nothing))}
    ${
      problem.reason || problem.request
        ? html`<p class="muted">
            <code>${problem.reason} ${problem.request}</code>
          </p>`
        : nothing
    }
  </div>`;

/**
 * Links of which one is where we are.
 * @param {[string, unknown][]} links @param {string} here @param {string} label
 */
export const tabs = (links, here, label) =>
  html`<nav class="tabs" aria-label=${label}>
    ${links.map(
      ([href, name]) => html`<a href=${href} aria-current=${href === here ? 'page' : nothing}>${name}</a>`,
    )}
  </nav>`;

const ISO = /^\d{4}-\d\d-\d\dT/;

/** Filters of this address, each with its way out. @param {At} at @param {string[]} [silent] */
export function filters(at, silent = []) {
  const rows = [...at.query].filter(
    ([name]) => !['page_token', 'page_size', 'order_by', ...silent].includes(name),
  );
  if (!rows.length) return nothing;
  return html`<ul class="filters" aria-label="Filters">
    ${rows.map(([name, value]) => {
      const without = new URLSearchParams(
        [...at.query].filter(([other]) => other !== name && other !== 'page_token'),
      );
      const rest = without.toString();
      return html`<li>
        <span
          >${name.replaceAll('_', ' ')}
          <b>${ISO.test(value) ? moment(value, at.zone, at.now) : plain(value)}</b></span
        ><a href="${at.path}${rest ? `?${rest}` : ''}" aria-label="Remove filter ${name}">×</a>
      </li>`;
    })}
  </ul>`;
}

/** The ways to the rows before and after. @param {At} at @param {string | undefined} next */
export function pages(at, next, label = 'Next page') {
  const link = (/** @type {string | null} */ token) => {
    const query = new URLSearchParams(at.query);
    if (token) query.set('page_token', token);
    else query.delete('page_token');
    const text = query.toString();
    return `${at.path}${text ? `?${text}` : ''}`;
  };
  const first = at.query.has('page_token');
  if (!first && !next) return nothing;
  return html`<nav class="pages" aria-label="Pagination">
    ${first ? html`<a href=${link(null)}>First page</a>` : nothing}
    ${next ? html`<a rel="next" href=${link(next)}>${label}</a>` : nothing}
  </nav>`;
}

/** Rows that came after the list was drawn wait here. @param {{newer: number, take: () => void}} list */
export const newer = (list) =>
  list.newer
    ? html`<button class="newer" @click=${list.take}>Show ${count(list.newer, 'new row')}</button>`
    : nothing;

/** A list is not whole while the history database is away. Show this instead of "no results". @param {any[]} lists */
export const partial = (...lists) =>
  lists.some((list) => list?.partial)
    ? html`<p class="notice">
        ${shape('trouble', false)} The history database is unavailable or behind, so this list is incomplete.
        Rows that are not shown may still exist.
        <a href="/cluster">View cluster status</a>
      </p>`
    : nothing;

/** Words between backticks are commands. @param {string} text */
export const coded = (text) =>
  plain(text)
    .split('`')
    .map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

/** What waits for workers that nobody runs. @param {At} at */
export const unserved = (at) =>
  (at.got.troubles?.troubles ?? [])
    .filter((/** @type {any} */ { kind }) => kind === 'no_worker')
    .map(
      (/** @type {any} */ { message }) =>
        html`<p class="notice">${shape('late', false)} ${coded(message)}</p>`,
    );

/** A table's header. A name that starts with `>` is right-aligned, and one with `?` is hidden. @param {string[]} names */
export const columns = (names) =>
  html`<thead>
    <tr>
      ${names.map(
        (name) =>
          html`<th scope="col" class=${name[0] === '>' ? 'right' : ''}>
            <span class=${name[0] === '?' ? 'unseen' : ''}>${name.replace(/^[>?]/, '')}</span>
          </th>`,
      )}
    </tr>
  </thead>`;

/** A headline with its actions. @param {unknown} title @param {unknown} [beside] */
export const head = (title, beside = nothing) =>
  html`<header class="head">
    <h1>${title}</h1>
    ${beside}
  </header>`;
