// Draws time series as SVG: bar and line charts with axes, legend, tooltip and table, and sparklines.
// Horizontal positions are percentages, so a chart fits any width without being measured.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { interactive, percent, valueTable } from './chartarea.js';
import { timeTicks } from './scales.js';
import { clock, day, letters } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./series.js').Bucket} Bucket */

/**
 * @typedef {object} Series
 * @property {string} name
 * @property {string} tone  the CSS class that gives it a color
 * @property {(bucket: Bucket) => number | null} value  null if the bucket has no such value
 *
 * @typedef {object} Chart
 * @property {string} title  unique on the page
 * @property {string} axis  what the vertical axis measures
 * @property {'bars' | 'lines'} kind  bars are stacked, with the first series at the bottom
 * @property {import('./scales.js').Unit} unit
 * @property {Bucket[]} buckets
 * @property {Series[]} series
 * @property {(bucket: Bucket) => string} href  the list of what a bucket counts
 * @property {(bucket: Bucket) => string} [detail]  the last line of the tooltip
 */

const HEIGHT = 140;

/** Such as "Tue 17 Mar 14:00–15:00 CET". @param {{from: number, to: number}} bucket @param {At} at */
export function period({ from, to }, at) {
  const [before, after] = [letters(from, at.zone), letters(to, at.zone)];
  const start = `${day(from, at.zone, at.now, true)} ${clock(from, at.zone)}`;
  const lastDay = to - from > 12 * 3_600_000 ? `${day(to, at.zone, at.now, true)} ` : '';
  return `${start}${before === after ? '' : ` ${before}`}–${lastDay}${clock(to, at.zone)} ${after}`;
}

/** The horizontal position of a time, as a fraction. @param {Bucket[]} buckets */
function timeScale(buckets) {
  const [from, to] = [buckets[0].from, buckets[buckets.length - 1].to];
  return (/** @type {number} */ time) => (time - from) / (to - from);
}

/** @param {Series} series @param {Bucket} bucket */
const valueOf = (series, bucket) => (bucket.state === 'unknown' ? null : series.value(bucket));

/** The largest value, or the largest sum of a stack. @param {Chart['kind']} kind @param {Series[]} series @param {Bucket[]} buckets */
function largest(kind, series, buckets) {
  const heights = buckets.map((bucket) => {
    const values = series.map((each) => valueOf(each, bucket) ?? 0);
    return kind === 'bars' ? values.reduce((a, b) => a + b, 0) : Math.max(0, ...values);
  });
  return Math.max(0, ...heights);
}

/** @param {Series[]} series @param {Bucket[]} buckets @param {number} top @param {number} height */
function bars(series, buckets, top, height) {
  const x = timeScale(buckets);
  return buckets.map((bucket) => {
    const width = x(bucket.to) - x(bucket.from);
    let y = height;
    return series.map((each) => {
      const value = valueOf(each, bucket);
      if (!value) return nothing;
      // The minimum keeps a single failure visible among many successes.
      const size = Math.max(height === HEIGHT ? 2 : 1, (height * value) / top);
      y -= size;
      return svg`<rect class="${each.tone} ${bucket.state}" x=${percent(x(bucket.from) + 0.1 * width)} y=${y} width=${percent(0.8 * width)} height=${size}/>`;
    });
  });
}

/**
 * SVG paths through points. Null interrupts the line, a segment that touches an incomplete point is
 * dashed, and a point without neighbors is a dot.
 * @param {({x: number, y: number, complete: boolean} | null)[]} points
 */
export function linePaths(points) {
  const paths = { solid: '', dashed: '', dots: '' };
  points.forEach((point, i) => {
    if (!point) return;
    const before = points[i - 1];
    const here = `${point.x} ${point.y}`;
    if (before)
      paths[point.complete && before.complete ? 'solid' : 'dashed'] += `M${before.x} ${before.y}L${here}`;
    else if (!points[i + 1]) paths.dots += `M${here}h0`;
  });
  return paths;
}

/** @param {Series[]} series @param {Bucket[]} buckets @param {number} top @param {number} height */
function lines(series, buckets, top, height) {
  const x = timeScale(buckets);
  const drawn = series.map((each) => {
    const points = buckets.map((bucket) => {
      const value = valueOf(each, bucket);
      if (value === null) return null;
      const y = Math.round(10 * height * (1 - value / top)) / 10;
      return {
        x: Math.round(1000 * x((bucket.from + bucket.to) / 2)),
        y,
        complete: bucket.state === 'complete',
      };
    });
    const { solid, dashed, dots } = linePaths(points);
    return svg`<g class="line ${each.tone}"><path d=${solid}/><path class="partial" d=${dashed}/><path class="dots" d=${dots}/></g>`;
  });
  return svg`<svg viewBox="0 0 1000 ${height}" height=${height} preserveAspectRatio="none">${drawn.reverse()}</svg>`;
}

const STATES = { complete: '', partial: 'incomplete', unknown: 'no data' };

/** @param {Chart} chart @param {At} at */
export function timeChart(chart, at) {
  const { title, kind, unit, buckets } = chart;
  if (!buckets.length) return nothing;
  const hiddenKey = (/** @type {Series} */ each) => `hidden ${title} ${each.name}`;
  const visible = chart.series.filter((each) => !at.ui[hiddenKey(each)]);
  const ticks = unit.ticks(largest(kind, visible, buckets));
  const top = ticks[ticks.length - 1].value;
  const x = timeScale(buckets);
  const [from, to] = [buckets[0].from, buckets[buckets.length - 1].to];
  const zones = [...new Set([from, to].map((time) => letters(time, at.zone)))].join(', then ');
  /** @param {Series} each @param {Bucket} bucket */
  const written = (each, bucket) => {
    const value = valueOf(each, bucket);
    return value === null ? 'no data' : unit.format(value);
  };
  const heading = (/** @type {Bucket} */ bucket) =>
    `${period(bucket, at)}${STATES[bucket.state] && ` (${STATES[bucket.state]})`}`;
  const swatch = (/** @type {string} */ tone) => html`<i class="swatch of-${kind} ${tone}"></i>`;
  /** @param {Bucket | undefined} bucket @param {string} name */
  const band = (bucket, name) =>
    bucket
      ? svg`<rect class=${name} x=${percent(x(bucket.from))} width=${percent(x(bucket.to) - x(bucket.from))} height=${HEIGHT}/>`
      : nothing;
  const drawing = html`<svg height=${HEIGHT} aria-hidden="true">
    ${buckets.map((bucket) => (bucket.state === 'unknown' ? band(bucket, 'unknown') : nothing))}
    ${band(buckets[at.ui.cursor?.index], 'cursor')}
    ${ticks.map(({ value, label }) => {
      const y = Math.round(HEIGHT * (1 - value / top)) + 0.5;
      return svg`<line class=${value ? 'grid' : 'base'} x2="100%" y1=${y} y2=${y}/><text class="y" x="-6" y=${y + 4}>${label}</text>`;
    })}
    ${timeTicks(from, to, at.zone).map(({ time, label, minor }) => {
      const place = percent(x(time));
      return svg`<line class="base" x1=${place} x2=${place} y1=${HEIGHT} y2=${HEIGHT + 4}/><text class="x ${minor ? 'minor' : ''}" x=${place} y=${HEIGHT + 17}>${label}</text>`;
    })}
    ${(kind === 'bars' ? bars : lines)(visible, buckets, top, HEIGHT)}
    ${
      visible.length && buckets.every((bucket) => visible.every((each) => valueOf(each, bucket) === null))
        ? svg`<text class="x" x="50%" y="30%">No data in this time range</text>`
        : nothing
    }
  </svg>`;
  /** @type {import('./chartarea.js').Area} */
  const area = {
    id: title,
    label: `${title}: ${chart.axis}`,
    count: buckets.length,
    first: buckets.length - 1,
    find: (fraction) => buckets.findLastIndex((bucket) => x(bucket.from) <= fraction),
    place: (i) => [x((buckets[i].from + buckets[i].to) / 2), 0],
    href: (i) => chart.href(buckets[i]),
    text: (i) =>
      `${heading(buckets[i])}: ${chart.series.map((each) => `${each.name} ${written(each, buckets[i])}`).join(', ')}`,
    tooltip: (i) =>
      html`<b>${heading(buckets[i])}</b>
        ${chart.series.map((each) => html`<p>${swatch(each.tone)}${each.name}<b>${written(each, buckets[i])}</b></p>`)}
        <p class="muted">${buckets[i].state === 'unknown' ? '' : chart.detail?.(buckets[i])}</p>`,
  };
  const toggle = (/** @type {Series} */ each) => () => {
    at.ui[hiddenKey(each)] = !at.ui[hiddenKey(each)];
    at.draw();
  };
  const has = (/** @type {Bucket['state']} */ state) => buckets.some((bucket) => bucket.state === state);
  const rows = () =>
    buckets
      .toReversed()
      .map((bucket) => [
        html`<a href=${chart.href(bucket)}>${heading(bucket)}</a>`,
        ...chart.series.map((each) => written(each, bucket)),
      ]);
  return html`<figure class="chart">
    <figcaption>
      <h2>${title} <span class="muted">${chart.axis}</span></h2>
    </figcaption>
    ${interactive(area, drawing, at)}
    <div class="legend">
      ${chart.series.map(
        (each) =>
          html`<button aria-pressed=${visible.includes(each)} title="Show or hide" @click=${toggle(each)}>
            ${swatch(each.tone)}${each.name}
          </button>`,
      )}
      ${has('partial') ? html`<span>${swatch('partial')}Incomplete</span>` : nothing}
      ${has('unknown') ? html`<span><i class="swatch unknown"></i>No data</span>` : nothing}
      <span class="zone">Times in ${zones}</span>
    </div>
    ${valueTable(title, ['Time', ...chart.series.map(({ name }) => name)], rows, at)}
  </figure>`;
}

const SPARK_HEIGHT = 20;

/**
 * A trend without axes, scaled from 0 to its own peak. It accompanies a number and links to a full chart.
 * @param {Pick<Chart, 'kind' | 'unit' | 'buckets' | 'series' | 'axis'>} chart
 */
export function sparkline({ kind, unit, buckets, series, axis }) {
  if (!buckets.length) return nothing;
  const peak = largest(kind, series, buckets);
  const label = `${axis}, peak ${unit.format(peak)}`;
  return html`<svg class="spark ${peak ? '' : 'flat'}" height=${SPARK_HEIGHT} role="img" aria-label=${label}>
    <title>${label}</title>
    <line class="grid" x2="100%" y1=${SPARK_HEIGHT + 0.5} y2=${SPARK_HEIGHT + 0.5} />
    ${(kind === 'bars' ? bars : lines)(series, buckets, peak || 1, SPARK_HEIGHT)}
  </svg>`;
}
