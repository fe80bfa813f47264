// Draws the steps of a workflow in columns by depth. Keyboards and screen readers use `timeline.js` instead.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { form, said } from './shape.js';
import { line, part } from './text.js';

/** @typedef {import('./schema.js').StepState} Step */

const WIDTH = 170;
const COLUMN = 220;
const ROW = 40;
/** More lines than this are a grey wall; the table still names them. */
const EDGES_MAX = 2000;

/** Each step stands behind the deepest one before it, as level with them as there is room. @param {Step[]} steps */
export function layout(steps) {
  /** @type {Record<string, {x: number, y: number}>} */
  const places = Object.create(null);
  const taken = new Set();
  for (const { name, after } of steps) {
    const x = Math.max(0, ...after.map((other) => places[other].x + COLUMN));
    let y = after.length ? Math.min(...after.map((other) => places[other].y)) : 0;
    while (taken.has(x * 1e6 + y)) y += ROW;
    taken.add(x * 1e6 + y);
    places[name] = { x, y };
  }
  return places;
}

/** @param {Step} step */
export const address = ({ task_id: id, execution_id: execution }) =>
  id ? `/tasks/${part(id)}` : execution ? `/executions/${execution}` : nothing;

/** A line that passes a column goes between its rows. @param {{x: number, y: number}} from @param {typeof from} to */
function edge(from, to) {
  const far = to.x - from.x - COLUMN;
  const bend = (/** @type {number} */ by) => `c25 0 25 ${by} 50 ${by}`;
  const down = to.y - from.y;
  return `M${from.x + WIDTH} ${from.y + 14}${far ? `${bend(20)}h${far - 50}${bend(down - 20)}` : bend(down)}`;
}

/** @param {Step[]} steps */
export function graph(steps) {
  const places = layout(steps);
  const most = (/** @type {'x' | 'y'} */ axis) => Math.max(0, ...steps.map(({ name }) => places[name][axis]));
  const edges = steps.flatMap(({ name, after }) => after.map((other) => edge(places[other], places[name])));
  const node = (/** @type {Step} */ step) => {
    const { x, y } = places[step.name];
    return svg`<a class=${step.status} href=${address(step)} tabindex="-1" transform="translate(${x} ${y})"
      data-says="${step.name}: ${said(step.status ?? '')}"><rect x=".5" y=".5" width=${WIDTH - 1} height="27" rx="4"/>
      <g class="shape ${step.status}" transform="translate(8 7)">${form(step.status ?? '')}</g>
      <text x="28" y="19">${line(step.name, 16)}</text></a>`;
  };
  if (!edges.length) return nothing;
  return html`<div class="graph" tabindex="0" role="group" aria-label="Steps">
    <svg width=${most('x') + WIDTH} height=${most('y') + 36} aria-hidden="true">
      <path d=${edges.length > EDGES_MAX ? '' : edges.join('')} />
      ${steps.map(node)}
    </svg>
  </div>`;
}
