// One attempt: how it went, how long it waited and ran, what it printed.
import { html, nothing, svg } from './vendor/lit-html/lit-html.js';
import { bare } from './ansi.js';
import { incomplete } from './calls.js';
import { ending } from './ends.js';
import { between, when } from './parts.js';
import { attemptStatus, standing } from './shape.js';
import { plain } from './text.js';
import { span } from './time.js';

/** @typedef {import('./app.js').At} At */

/** Only the leader knows how far an attempt has come. @param {any} row */
export const live = (row) => row?.status === 'running' && `/v1/executions/${row.id}?consistency=linearizable`;

/** From due to finished as one bar: what waited is pale, what ran is full. @param {any} row @param {At} at */
export function course(row, at) {
  const moments = [row.scheduled_for, row.started_at ?? row.opened_at, row.finished_at].map((it) =>
    it ? Date.parse(it) : at.now,
  );
  const [due, begun, end] = moments;
  const { progress } = !row.finished_at && at.got.live?.id === row.id ? at.got.live : row;
  const whole = Math.max(1, end - due);
  const waited = Math.max(0, Math.min(1, (begun - due) / whole)) * 100;
  return html`<div class="course">
    <svg viewBox="0 0 100 6" preserveAspectRatio="none" aria-hidden="true">
      ${svg`<rect class="waited" width=${waited} height="6"/><rect class="ran ${row.status}" x=${waited} width=${Math.max(0.5, 100 - waited)} height="6"/>`}
    </svg>
    <p>
      <span class="muted">${row.attempt > 1 ? `attempt ${row.attempt} started after` : 'waited'}</span>
      ${span(begun - due)}
      <span class="muted">· ${row.finished_at ? 'ran' : 'running for'}</span>
      ${span(end - begun)}
    </p>
    ${progress ? progressReport(progress, !!row.finished_at) : nothing}
  </div>`;
}

/** @param {import('./schema.js').Progress} progress @param {boolean} finished */
const progressReport = ({ percent, note, data }, finished) =>
  html`<p>
      ${finished ? html`<span class="muted">last progress</span>` : nothing}
      <meter max="100" .value=${percent} aria-label="Progress"></meter> ${percent}%
      <bdi class="muted">${plain(note)}</bdi>
    </p>
    ${(data ?? '') === '' ? nothing : html`<p><code class="progress-data">${plain(JSON.stringify(data))}</code></p>`}`;

/** @param {any} row @param {At} at */
export const facts = (row, at) =>
  html`<dl class="facts">
    <div>
      <dt>Status</dt>
      <dd>${standing(attemptStatus(row))}</dd>
    </div>
    ${
      ending(row)
        ? html`<div>
            <dt>Exit status</dt>
            <dd>${ending(row)}</dd>
          </div>`
        : nothing
    }
    <div>
      <dt>Scheduled for</dt>
      <dd>${when(row.scheduled_for, at)}</dd>
    </div>
    <div>
      <dt>Started</dt>
      <dd>${when(row.started_at ?? row.opened_at, at)}</dd>
    </div>
    ${
      row.finished_at
        ? html`<div>
            <dt>Finished</dt>
            <dd>${when(row.finished_at, at)}</dd>
          </div>`
        : nothing
    }
    <div ?hidden=${!row.worker_id}>
      <dt>Worker</dt>
      <dd>
        <a class="quiet" href="/executions?worker=${encodeURIComponent(row.worker_id)}"
          ><bdi>${plain(row.worker_id)}</bdi></a
        >
      </dd>
    </div>
    <div>
      <dt>Fencing token</dt>
      <dd class="number">${row.id}</dd>
    </div>
  </dl>`;

/** Attempts of one run, the latest first. @param {any[]} rows @param {number} chosen @param {At} at */
export const attempts = (rows, chosen, at) =>
  html`<table class="attempts">
    <caption class="unseen">
      Attempts
    </caption>
    <tbody>
      ${rows.map(
        (row) =>
          html`<tr class=${row.id === chosen ? 'chosen' : ''}>
            <td>
              <a
                class="name"
                href="/executions/${row.id}"
                aria-current=${row.id === chosen ? 'true' : nothing}
                >attempt ${row.attempt}</a
              >
            </td>
            <td>${standing(attemptStatus(row))}</td>
            <td class="number">${between(row.started_at ?? row.opened_at, row.finished_at, at)}</td>
            <td class="muted"><bdi>${plain(row.worker_id)}</bdi></td>
            <td class="grow reason">${plain(row.error)}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;

/** The attempt's log and result. @param {any} row @param {unknown} [above]  shown above the lines */
export const log = (row, title = 'Log', above = nothing) =>
  html`<section class="log">
      <header>
        <h2>${title}</h2>
        <a class="button" download="execution-${row.id}.log" href="/v1/executions/${row.id}/logs?follow=false"
          >Download</a
        >
      </header>
      ${above}
      <div data-log="/v1/executions/${row.id}/logs"></div>
    </section>
    ${
      row.output !== null && row.output !== undefined && row.output !== ''
        ? html`<details>
            <summary>Result</summary>
            <pre class="lines" tabindex="0">${plainLines(value(row.output))}</pre>
          </details>`
        : nothing
    }`;

/** @param {unknown} output */
const value = (output) =>
  typeof output === 'string' ? bare(output) : incomplete(output) || JSON.stringify(output, null, 2);

/** @param {string} text */
const plainLines = (text) =>
  plain(
    text.length > 100_000 ? `${text.slice(0, 100_000)}\n… ${text.length - 100_000} more characters` : text,
  );
