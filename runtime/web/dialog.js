// Asks before something is done, with what it is, to how many, and the same as a command. It is drawn
// apart from the page, so that no new data moves a button under somebody's finger.
import { html, nothing, render } from './vendor/lit-html/lit-html.js';
import { Problem, send } from './api.js';
import { copy, curl, dtask } from './copy.js';
import { refusal } from './parts.js';
import { say } from './say.js';
import { count, number, plain } from './text.js';

/** @typedef {import('./acts.js').Act} Act */

/** The tasks of one request of a bulk action. Progress is shown after each. */
const PAGE_SIZE = 1000;

/** Names a request: whoever sends it twice has it done once. */
export const fresh = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(12)), (b) => b.toString(16).padStart(2, '0')).join('');

/**
 * Does it, after asking where that is due. Resolves to the answer; to null when nothing was done.
 * @param {Act} act @param {any} cluster @returns {Promise<any>}
 */
export async function perform(act, cluster) {
  if (!act.atOnce) return ask(act, cluster);
  try {
    return await done(act, act.wish, fresh());
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    return ask(act, cluster, error);
  }
}

/**
 * Sends it. Work on many tasks answers after some seconds, and says where to go on: under the same key, so
 * that whoever begins once more after a problem does nothing twice.
 * @param {Act} act @param {import('./api.js').Wish} wish @param {string} key
 * @param {(done: number) => boolean} [progress]  returns false to stop
 */
async function done(act, wish, key, progress = () => true) {
  let answer = await send(wish, key);
  while (answer?.next_page_token && progress(answer.done)) {
    const body = { ...wish.body, page_token: answer.next_page_token };
    const rest = await send({ ...wish, body }, key).catch((problem) => {
      throw Object.assign(problem, {
        message: `Stopped after ${count(answer.done, 'task')}; more may have been changed. The last request failed: ${problem.message}`,
      });
    });
    // Only a request that erased something reports the cluster's pending erasures.
    if (!rest.done) rest.erasing = answer.erasing;
    for (const sum of ['done', 'refused', 'left', 'schedule_count']) rest[sum] += answer[sum];
    rest.schedules = [...(answer.schedules ?? []), ...(rest.schedules ?? [])];
    rest.partial ||= answer.partial;
    answer = rest;
  }
  const text = typeof act.done === 'string' ? act.done : act.done(answer);
  // A long message has a command to copy.
  say(text, text.length > 60 ? 30_000 : undefined);
  return answer ?? {};
}

/** @param {Act} act @param {any} cluster @param {Problem} [first] @returns {Promise<any>} */
function ask(act, cluster, first) {
  const dialog = document.createElement('dialog');
  const key = fresh();
  let busy = false;
  let note = '';
  let rate = 0;
  let changed = 0;
  let problem = first;
  /** @type {any} */
  let result = null;
  const extras = () => ({ ...(act.note && note && { note }), ...(rate && { rate }) });
  /** @param {object} fields */
  const withFields = (fields) =>
    Object.keys(fields).length ? { ...act.wish, body: { ...act.wish.body, ...fields } } : act.wish;
  const wish = () => withFields(extras());
  const command = () => [
    ...act.command,
    ...Object.entries(extras()).flatMap(([name, value]) => [`--${name}`, String(value)]),
  ];
  /** Closing the dialog stops a bulk action after its current request. @param {number} done */
  const progress = (done) => {
    changed = done;
    draw();
    return dialog.open;
  };
  const go = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (busy) return;
    busy = true;
    draw();
    try {
      const paging = act.total && { page_size: Math.min(PAGE_SIZE, 2 * rate || PAGE_SIZE) };
      result = await done(act, withFields({ ...extras(), ...paging }), key, progress);
      dialog.close();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      problem = error;
      act = error.errors.map(({ field }) => act.instead?.[field]).find(Boolean) ?? act;
    }
    busy = false;
    draw();
  };
  const draw = () =>
    render(
      html`<form @submit=${go}>
        <h2 id="asks">${plain(act.title)}</h2>
        ${act.explains ? html`<p>${plain(act.explains)}</p>` : nothing}
        ${
          act.ids?.length
            ? html`<ul class="ids">
                ${act.ids.slice(0, 5).map((id) => html`<li><bdi>${plain(id)}</bdi></li>`)}${act.ids.length > 5 ? html`<li class="muted">…</li>` : nothing}
              </ul>`
            : nothing
        }
        ${
          act.note
            ? html`<label
                >Note (optional)
                <input
                  name="note"
                  maxlength="1000"
                  autocomplete="off"
                  .value=${note}
                  @input=${(/** @type {any} */ event) => {
                    note = event.target.value;
                    draw();
                  }}
              /></label>`
            : nothing
        }
        ${
          (act.total ?? 0) > 1 && !act.wish.body.ids
            ? html`<label
                >Tasks per second (optional)
                <input
                  name="rate"
                  type="number"
                  min="1"
                  max="1000000"
                  ?disabled=${busy}
                  @input=${(/** @type {any} */ event) => {
                    rate = Number(event.target.value);
                    draw();
                  }}
              /></label>`
            : nothing
        }
        ${busy && act.total ? html`<p role="status">${number(changed)} of ${count(act.total, 'task')} done</p>` : nothing}
        ${busy && !act.total ? html`<p role="status">Waiting for the cluster…</p>` : nothing}
        ${problem ? refusal(problem) : nothing}
        <div class="buttons">
          <button type="submit" class=${act.grave ? 'grave' : 'main'} aria-disabled=${busy}>
            ${plain(act.button)}
          </button>
          <button type="button" ?autofocus=${act.focusBack} @click=${() => dialog.close()}>
            ${act.grave ? 'Go back' : 'Cancel'}
          </button>
        </div>
        ${as(wish(), command(), cluster)}
      </form>`,
      dialog,
    );
  draw();
  dialog.setAttribute('aria-labelledby', 'asks');
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((done) => {
    dialog.addEventListener('close', () => {
      dialog.remove();
      done(result);
    });
  });
}

/** The same for a terminal. @param {import('./api.js').Wish} wish @param {string[]} command @param {any} cluster */
export const as = (wish, command, cluster) =>
  html`<p class="as">
    <code>${plain(dtask(command, cluster))}</code>
    <button type="button" @click=${() => copy(dtask(command, cluster))}>Copy</button>
    <button type="button" @click=${() => copy(curl(wish))}>Copy as curl</button>
  </p>`;
