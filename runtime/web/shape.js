// Statuses as shapes. Each has a form of its own, so none needs to be told by its colour.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';

const CROSS = svg`<path d="M3 3l8 8M11 3l-8 8"/>`;
const CLOCK = svg`<circle cx="7" cy="7" r="5"/><path d="M7 4v3.200h2.400"/>`;

/** @type {Record<string, unknown>} */
const FORMS = {
  succeeded: svg`<path d="M2.500 7.500l3.200 3.200L11.500 4"/>`,
  failed: CROSS,
  timed_out: CROSS,
  lost: CROSS,
  running: svg`<path class="full" d="M4 2.500v9l7.500-4.500z"/>`,
  waiting: CLOCK,
  suspended: CLOCK,
  late: CLOCK,
  ready: svg`<circle cx="7" cy="7" r="5"/><circle class="full" cx="7" cy="7" r="1"/>`,
  skipped: svg`<path d="M7 2l5 5-5 5-5-5z"/>`,
  cancelled: svg`<circle cx="7" cy="7" r="5"/><path d="M3.500 10.500l7-7"/>`,
  interrupted: svg`<path d="M3 7h8M7.500 3.500L11 7l-3.500 3.500"/>`,
  paused: svg`<path d="M4.800 3v8M9.200 3v8"/>`,
  trouble: svg`<path d="M7 2v6.500M7 11v.5"/>`,
  fine: svg`<path d="M2.500 7.500l3.200 3.200L11.500 4"/>`,
};

/** @param {string} status */
export const form = (status) => FORMS[status] ?? CLOCK;

/** @param {string} status */
export const said = (status) => status.replaceAll('_', ' ');

/**
 * The shape of a status. It has a name for those who do not see it, unless the word stands beside it.
 * @param {string} status @param {boolean} [named]
 */
export const shape = (status, named = true) =>
  html`<svg
    class="shape ${status}"
    viewBox="0 0 14 14"
    role=${named ? 'img' : 'presentation'}
    aria-label=${named ? said(status) : nothing}
  >
    ${form(status)}
  </svg>`;

/**
 * The status to show for an attempt. One that ended by itself so that its run continues later, as at a wait of
 * a durable function, is `interrupted` without an error in the API.
 * @param {{status: string | null, error: string}} attempt
 */
export const attemptStatus = ({ status, error }) =>
  status === 'interrupted' && !error ? 'suspended' : (status ?? '');

/** Shape and word. @param {string} status */
export const standing = (status) =>
  html`<span class="standing">${shape(status, false)} ${said(status)}</span>`;
