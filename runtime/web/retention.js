// The cluster's retention settings, and the dialog that previews a change before it is confirmed.
import { html, nothing, render } from './vendor/lit-html/lit-html.js';
import { Problem, send } from './api.js';
import { fresh } from './dialog.js';
import { refusal, when } from './parts.js';
import { count } from './text.js';
import { duration } from './time.js';

/** @typedef {import('./app.js').At} At */
/** @typedef {import('./schema.js').Settings} Settings */
/** @typedef {Record<string, string | true | null>} Change  null resets a setting */

export const SETTINGS = '/v1/cluster/settings';

const FIELDS = /** @type {const} */ ([
  { name: 'retain', label: 'Finished tasks', empty: 'forever' },
  { name: 'retain_failed', label: 'Failed tasks', empty: 'as finished tasks' },
  { name: 'retain_audit', label: 'Audit records', empty: 'forever' },
]);

/** The API writes 90d as 2160h. @param {string | null} text */
const inDays = (text) => text?.replace(/^(\d+)h$/, (all, hours) => (hours % 24 ? all : `${hours / 24}d`));

/**
 * @param {Settings} settings @param {Change} body @param {import('./schema.js').RetentionPreview} preview
 * @returns {import('./acts.js').Act}
 */
function confirmation(settings, body, preview) {
  const counts = [
    ...Object.entries(preview.tasks).map(([status, tasks]) => tasks && count(tasks, `${status} task`)),
    preview.runs && count(preview.runs, 'old run'),
    preview.audit_entries && count(preview.audit_entries, 'audit record'),
  ].filter(Boolean);
  const exempts = !settings.retain || settings.retain_starts_at;
  const keepsExisting = exempts && body.retain && body.retain !== 'forever' && !body.retain_existing;
  const sentences = [
    counts.length || !preview.stopped
      ? `These settings would delete ${counts.join(', ') || 'nothing'} now.`
      : 'Nothing to delete was found so far.',
    preview.stopped && 'Counting stopped at its time limit, so there may be more.',
    keepsExisting && 'History from before there was a default retention is kept.',
  ];
  const options = Object.entries(body).flatMap(([name, value]) => {
    const option = `--${name.replace('_', '-')}`;
    return value === null ? ['--reset', name] : value === true ? [option] : [option, value];
  });
  return {
    title: 'Change the retention?',
    explains: sentences.filter(Boolean).join(' '),
    ids: FIELDS.filter(({ name }) => name in body).map((it) => `${it.label}: ${body[it.name] ?? it.empty}`),
    button: 'Change retention',
    grave: true,
    focusBack: true,
    wish: { method: 'PATCH', path: SETTINGS, body },
    command: ['cluster', 'settings', ...options],
    done: 'Changed the retention',
  };
}

/** @param {Settings} settings @param {At} at */
function edit(settings, at) {
  const dialog = document.createElement('dialog');
  /** @param {SubmitEvent} event */
  async function preview(event) {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
    /** @type {Change} */
    const body = Object.fromEntries(FIELDS.map(({ name }) => [name, String(form.get(name)).trim() || null]));
    if (form.has('retain_existing')) body.retain_existing = true;
    // A value that was not edited could undo another administrator's change.
    for (const { name } of FIELDS.slice(body.retain_existing ? 1 : 0))
      if (body[name] === (inDays(settings[name]) ?? null)) delete body[name];
    if (!Object.keys(body).length) return dialog.close();
    draw(true);
    try {
      const counted = await send({ method: 'POST', path: `${SETTINGS}/preview`, body }, fresh());
      if (dialog.open && (await at.act(confirmation(settings, body, counted)))) dialog.close();
      draw(false);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      error.message = `The preview failed, and nothing was changed: ${error.status ? error.message : 'the node did not respond'}`;
      draw(false, error);
    }
    dialog.querySelector('input')?.focus();
  }
  /** @param {boolean} busy @param {Problem} [problem] */
  const draw = (busy, problem) =>
    render(
      html`<form @submit=${preview}>
        <h2 id="retention-title">Retention</h2>
        <p>Enter a duration of at least 1h, such as <code>30d</code>, or <code>forever</code>.</p>
        ${FIELDS.map(
          ({ name, label, empty }) =>
            html`<div class="limit">
              <label for=${name}>${label}</label>
              <input
                id=${name}
                name=${name}
                value=${inDays(settings[name]) ?? ''}
                placeholder=${empty}
                ?disabled=${busy}
              />
            </div>`,
        )}
        <p>
          <label>
            <input type="checkbox" name="retain_existing" ?disabled=${busy} />
            Also delete expired history from before there was a default retention
          </label>
        </p>
        ${problem ? refusal(problem) : nothing}
        <div class="buttons">
          <button class="main" ?disabled=${busy}>${busy ? 'Counting…' : 'Preview…'}</button>
          <button type="button" @click=${() => dialog.close()}>Cancel</button>
        </div>
      </form>`,
      dialog,
    );
  draw(false);
  dialog.setAttribute('aria-labelledby', 'retention-title');
  dialog.addEventListener('close', () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}

/** @param {Settings} settings @param {At} at @param {boolean} mayChange */
export function retention(settings, at, mayChange) {
  const { retain, retain_failed: failed, retain_starts_at: since } = settings;
  const isShorter = (duration(failed) || Infinity) < (duration(retain) || Infinity);
  const notes = {
    retain: retain && (since ? html`, if finished since ${when(since, at)}` : ', for all history'),
    retain_failed: isShorter ? ', but the longer retention of finished tasks applies' : '',
    retain_audit: '',
  };
  return html`<section class="retention">
    <div class="head">
      <h2>Retention</h2>
      ${mayChange ? html`<button @click=${() => edit(settings, at)}>Edit retention…</button>` : nothing}
    </div>
    <dl class="facts">
      ${FIELDS.map(
        ({ name, label, empty }) =>
          html`<div>
            <dt>${label}</dt>
            <dd>${inDays(settings[name]) ?? empty}${notes[name]}</dd>
          </div>`,
      )}
    </dl>
  </section>`;
}
