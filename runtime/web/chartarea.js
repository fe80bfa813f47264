// Gives access to the values of a chart: by pointer, touch and keyboard, and as a table.
import { html, nothing } from './vendor/lit-html/lit-html.js';

/** @typedef {import('./app.js').At} At */

/**
 * An area whose items you select with the pointer or the arrow keys.
 * @typedef {object} Area
 * @property {string} id  unique on the page
 * @property {string} label
 * @property {number} count  the number of items
 * @property {number} first  the item that keyboard focus selects
 * @property {number} [row]  the number of items that the up and down keys move by
 * @property {(x: number, y: number) => number} find  the item at a position, given as fractions
 * @property {(index: number) => [number, number]} place  the position of an item's tooltip
 * @property {(index: number) => string} text
 * @property {(index: number) => unknown} tooltip
 * @property {(index: number) => string} href
 */

/** @param {number} fraction */
export const percent = (fraction) => `${(100 * fraction).toFixed(3)}%`;

/** The item of an area that is selected, if any. @param {At} at @param {string} id @returns {number | undefined} */
export const selected = (at, id) => (at.ui.cursor?.id === id ? at.ui.cursor.index : undefined);

/**
 * Makes a drawing interactive. It is one tab stop, which screen readers present as a slider whose
 * value is the text of the selected item.
 * @param {Area} area @param {unknown} drawing @param {At} at
 */
export function interactive(area, drawing, at) {
  const clamp = (/** @type {number} */ index) => Math.max(0, Math.min(area.count - 1, index));
  const shown = selected(at, area.id);
  const index = clamp(shown ?? area.first);
  /** @param {Event} event @param {number} wanted */
  const select = (event, wanted) => {
    if (shown === clamp(wanted)) return;
    const [x, y] = area.place(clamp(wanted));
    // The Content Security Policy forbids style attributes but allows this API.
    const { style } = /** @type {HTMLElement} */ (event.currentTarget);
    style.setProperty('--x', percent(x));
    style.setProperty('--y', percent(y));
    at.ui.cursor = { id: area.id, index: clamp(wanted) };
    at.draw();
  };
  const clear = () => {
    if (shown === undefined) return;
    delete at.ui.cursor;
    at.draw();
  };
  const under = (/** @type {MouseEvent} */ event) => {
    const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    return clamp(area.find((event.clientX - box.left) / box.width, (event.clientY - box.top) / box.height));
  };
  const isTouch = (/** @type {PointerEvent} */ event) => event.pointerType === 'touch';
  const onKey = (/** @type {KeyboardEvent} */ event) => {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    if (event.key === 'Enter') return at.go(area.href(index));
    if (event.key === 'Escape') return clear();
    const next = {
      ArrowLeft: index - 1,
      ArrowRight: index + 1,
      ArrowUp: index - (area.row ?? -1),
      ArrowDown: index + (area.row ?? -1),
      Home: 0,
      End: area.count - 1,
    }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    select(event, next);
  };
  // A touch screen has no hover, so the first tap selects an item and the second one opens it.
  const onClick = (/** @type {MouseEvent} */ event) =>
    shown === under(event) ? at.go(area.href(index)) : select(event, under(event));
  const onFocus = (/** @type {Event} */ event) =>
    /** @type {Element} */ (event.target).matches(':focus-visible') && select(event, index);
  const [x, y] = area.place(index);
  return html`<div
    class="plot"
    tabindex="0"
    role="slider"
    aria-label=${area.label}
    aria-valuemin="1"
    aria-valuemax=${area.count}
    aria-valuenow=${index + 1}
    aria-valuetext=${area.text(index)}
    @pointermove=${(/** @type {PointerEvent} */ event) => isTouch(event) || select(event, under(event))}
    @pointerleave=${(/** @type {PointerEvent} */ event) => isTouch(event) || clear()}
    @click=${onClick}
    @focus=${onFocus}
    @blur=${() => queueMicrotask(() => selected(at, area.id) === undefined || clear())}
    @keydown=${onKey}
  >
    ${drawing}
    ${
      shown === undefined
        ? nothing
        : html`<div class="tooltip ${x > 0.5 ? 'to-left' : ''} ${y > 0.5 ? 'upward' : ''}">
            ${area.tooltip(index)}
          </div>`
    }
  </div>`;
}

/**
 * The values of a chart as a table, which is built only while it is open.
 * @param {string} title @param {string[]} columns @param {() => unknown[][]} rows @param {At} at
 */
export function valueTable(title, columns, rows, at) {
  const key = `table ${title}`;
  const onToggle = (/** @type {Event} */ event) => {
    at.ui[key] = /** @type {HTMLDetailsElement} */ (event.target).open;
    at.draw();
  };
  return html`<details class="values" .open=${!!at.ui[key]} @toggle=${onToggle}>
    <summary>Show as table<span class="unseen">: ${title}</span></summary>
    ${
      at.ui[key]
        ? html`<div tabindex="0" role="group" aria-label=${title}>
            <table>
              <thead>
                <tr>
                  ${columns.map((name) => html`<th scope="col">${name}</th>`)}
                </tr>
              </thead>
              <tbody>
                ${rows().map(
                  (cells) =>
                    html`<tr>
                      ${cells.map((cell) => html`<td>${cell}</td>`)}
                    </tr>`,
                )}
              </tbody>
            </table>
          </div>`
        : nothing
    }
  </details>`;
}
