// Fire times of a day: hours by minutes, so that pile-ups at :00 are seen at once. Rows are real hours:
// the day that autumn makes longer has 25, and both its 02:00 stand there with their letters.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { interactive, percent, selected, valueTable } from './chartarea.js';
import { colorScale, compact, HOUR, MINUTE } from './scales.js';
import { count, number, query } from './text.js';
import { clock, day, letters, wall } from './time.js';

/** @typedef {import('./app.js').At} At */

const ROW = 16;
const STEPS = 5;

/** The first minute of the day that `moment` lies in. @param {number} moment @param {string} zone */
export function dayBegins(moment, zone) {
  const { hour, minute, second } = wall(moment, zone);
  const near =
    moment - (Number(hour) * 60 + Number(minute)) * MINUTE - Number(second) * 1000 - (moment % 1000);
  // A change of the clocks since midnight moved it.
  const rest = Number(wall(near, zone).hour);
  return rest === 0 ? near : near + (rest > 12 ? 24 - rest : -rest) * HOUR;
}

/**
 * @param {Map<number, number>} minutes  fires of each minute, by its beginning
 * @param {number} from @param {number} to @param {At} at
 */
export function heat(minutes, from, to, at) {
  const rows = Array.from({ length: Math.ceil((to - from) / HOUR) }, (_, i) => from + i * HOUR);
  const timeOf = (/** @type {number} */ index) => from + index * MINUTE;
  const counts = Array.from({ length: (to - from) / MINUTE }, (_, i) => minutes.get(timeOf(i)) ?? 0);
  // Only fire times in the future are counted.
  const past = Math.max(0, Math.min(counts.length, Math.floor((at.now - from) / MINUTE)));
  // The scale starts at the count that every minute has, so that peaks stand out.
  const most = Math.max(0, ...counts);
  const scale = colorScale(Math.min(most, ...counts.slice(past + 1)), most, STEPS);
  const levelOf = (/** @type {number} */ fires) => scale.find((range) => fires <= range.to)?.level;
  // Letters tell hours apart where clocks change.
  const changes = letters(from, at.zone) !== letters(to, at.zone);
  const name = (/** @type {number} */ hour) =>
    `${clock(hour, at.zone)}${changes ? ` ${letters(hour, at.zone)}` : ''}`;
  const ofHour = (/** @type {number} */ row) => counts.slice(60 * row, 60 * row + 60);
  const sum = (/** @type {number} */ row) => ofHour(row).reduce((a, b) => a + b, 0);
  const isPast = (/** @type {number} */ row) => 60 * row + 60 <= past;
  const href = (/** @type {number} */ hour) =>
    `/fires${query({ from: new Date(hour).toISOString(), to: new Date(hour + HOUR).toISOString() })}`;
  const when = (/** @type {number} */ time) =>
    `${day(time, at.zone, at.now, true)} ${clock(time, at.zone)} ${letters(time, at.zone)}`;
  const value = (/** @type {number} */ i) => (i < past ? 'in the past' : count(counts[i], 'fire time'));
  /** @param {number} index @param {string} kind @param {number} [length] in minutes */
  const cell = (index, kind, length = 1) =>
    svg`<rect class=${kind} x=${percent((index % 60) / 60)} y=${Math.floor(index / 60) * ROW} width=${percent((length - 0.1) / 60)} height=${ROW - 2}/>`;
  const cursor = selected(at, 'heat');
  const drawing = html`<svg height=${rows.length * ROW} aria-hidden="true">
    ${[0, 10, 20, 30, 40, 50].map((minute) => svg`<text x=${percent(minute / 60)} y="-6">:${minute || '00'}</text>`)}
    <text class="y" x="-6" y="-6">Hour</text>
    <text x="100%" dx="6" y="-6">Total</text>
    ${rows.map((hour, i) => {
      const gone = Math.min(60, past - 60 * i);
      return svg`<text class="y" x="-6" y=${i * ROW + 11}>${name(hour)}</text>
        ${cell(60 * i, 'ground', ofHour(i).length)}${gone > 0 ? cell(60 * i, 'past', gone) : nothing}
        <text x="100%" dx="6" y=${i * ROW + 11}>${isPast(i) ? '' : compact(sum(i))}</text>`;
    })}
    ${counts.map((fires, i) => (fires && i >= past ? cell(i, `q${levelOf(fires)}`) : nothing))}
    ${cursor === undefined ? nothing : cell(cursor, 'selected')}
  </svg>`;
  const within = (/** @type {number} */ fraction, /** @type {number} */ parts) =>
    Math.max(0, Math.min(parts - 1, Math.floor(fraction * parts)));
  /** @type {import('./chartarea.js').Area} */
  const area = {
    id: 'heat',
    label: 'Fire times per minute',
    count: counts.length,
    first: past,
    row: 60,
    find: (x, y) => 60 * within(y, rows.length) + within(x, 60),
    place: (i) => [((i % 60) + 0.5) / 60, (Math.floor(i / 60) + 0.5) / rows.length],
    text: (i) => `${when(timeOf(i))}: ${value(i)}`,
    tooltip: (i) =>
      html`<b>${when(timeOf(i))}</b>
        <p>${value(i)}</p>
        <p class="muted">${i < past ? '' : `${number(sum(Math.floor(i / 60)))} to come in this hour`}</p>`,
    href: (i) => href(rows[Math.floor(i / 60)]),
  };
  const table = () =>
    rows.flatMap((hour, i) => {
      const peak = Math.max(...ofHour(i));
      const busiest = `${number(peak)} at ${clock(timeOf(60 * i + ofHour(i).indexOf(peak)), at.zone)}`;
      const link = html`<a href=${href(hour)}>${when(hour)}</a>`;
      return isPast(i) ? [] : [[link, number(sum(i)), peak ? busiest : '–']];
    });
  return html`<figure class="chart heat ${changes ? 'zones' : ''}">
    <figcaption>
      <h2>Fire times <span class="muted">per minute, one row for each hour</span></h2>
    </figcaption>
    ${interactive(area, drawing, at)}
    <div class="legend">
      <span><i class="swatch ground"></i>0</span>
      ${scale.map(
        ({ level, from, to }) =>
          html`<span
            ><i class="swatch q${level}"></i>${number(from)}${to > from ? `–${number(to)}` : ''}</span
          >`,
      )}
      ${past ? html`<span><i class="swatch past"></i>Past</span>` : nothing}
      <span class="zone">Times in ${changes ? at.zone : letters(from, at.zone)}</span>
    </div>
    ${valueTable('Fire times', ['Hour', 'Fire times', 'Busiest minute'], table, at)}
  </figure>`;
}
