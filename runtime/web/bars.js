// Runs by hour: how many, and how they ended. Each bar leads to the list of its hour.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { count, query } from './text.js';
import { clock, day, letters } from './time.js';

/** @typedef {import('./app.js').At} At */

const HOUR = 3_600_000;
/** From the ground up: what went wrong stands below, where small numbers are seen. */
const ORDER = /** @type {const} */ ([
  'failed',
  'timed_out',
  'lost',
  'skipped',
  'cancelled',
  'interrupted',
  'succeeded',
]);
const HEIGHT = 100;
/** The least that is seen. */
const LEAST = 6;

/**
 * @param {any} stats  what `/v1/stats` answers, by status
 * @param {number} from @param {number} to @param {At} at
 */
export function bars(stats, from, to, at) {
  if (!stats) return nothing;
  const first = Math.floor(from / HOUR) * HOUR;
  const hours = Math.max(1, Math.min(24 * 7, Math.ceil((to - first) / HOUR)));
  /** @type {Map<number, Record<string, number>>} */
  const columns = new Map();
  for (const row of stats.rows) {
    const at = Math.floor(Date.parse(row.at) / HOUR) * HOUR;
    const column = columns.get(at) ?? {};
    column[row.status] = (column[row.status] ?? 0) + row.count;
    columns.set(at, column);
  }
  const sum = (/** @type {Record<string, number>} */ column) =>
    Object.values(column).reduce((a, b) => a + b, 0);
  const most = Math.max(1, ...[...columns.values()].map(sum));
  return html`<figure class="bars">
    <svg
      viewBox="0 0 ${hours * 10} ${HEIGHT}"
      preserveAspectRatio="none"
      role="list"
      aria-label="Runs per hour"
    >
      ${Array.from({ length: hours }, (_, i) => bar(first + i * HOUR, i, columns.get(first + i * HOUR) ?? {}, most, at))}
    </svg>
    <figcaption>
      <span>${clock(first, at.zone)}</span><span class="muted">Peak: ${count(most, 'run')} per hour</span
      ><span>${clock(first + hours * HOUR, at.zone)}</span>
    </figcaption>
  </figure>`;
}

/** @param {number} from @param {number} i @param {Record<string, number>} column @param {number} most @param {At} at */
function bar(from, i, column, most, at) {
  let y = HEIGHT;
  const rows = ORDER.filter((status) => column[status]).map((status) => {
    const height = Math.max(LEAST, (column[status] / most) * (HEIGHT - 4 * LEAST));
    y -= height;
    return svg`<rect class=${status} x=${i * 10 + 1} y=${y} width="8" height=${height}/>`;
  });
  const said = ORDER.filter((status) => column[status]).map(
    (status) => `${column[status]} ${status.replace('_', ' ')}`,
  );
  const when = `${day(from, at.zone, at.now)} ${clock(from, at.zone)}–${clock(from + HOUR, at.zone)} ${letters(from, at.zone)}`;
  const says = `${when}: ${said.reverse().join(', ') || 'no runs'}`;
  const href = `/executions${query({ from: new Date(from).toISOString(), to: new Date(from + HOUR).toISOString() })}`;
  return svg`<g role="listitem"><a href=${href} aria-label=${says} data-says=${says} tabindex=${said.length ? 0 : -1}>
    <rect class="ground" x=${i * 10} y="0" width="10" height=${HEIGHT}/>${rows}</a></g>`;
}
