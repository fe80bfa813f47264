// Is something failing, late or stuck? One sentence, then each trouble with its reason and what to do.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { cancel, restOfCluster, retry } from '../acts.js';
import { bars } from '../bars.js';
import { fromTasks } from '../fires.js';
import { between, nothingHere, runPath, taskLink, when } from '../parts.js';
import { shape } from '../shape.js';
import { strip } from '../strip.js';
import { count, line, number, part, query } from '../text.js';
import { away, clock, letters } from '../time.js';
import { apart, troubles, wrong } from '../troubles.js';

/** @typedef {import('../app.js').At} At */
/** @typedef {import('../troubles.js').Trouble} Trouble */

const DAY = 86_400_000;
const ROWS = 10;
const TROUBLES = 20;

/** Kinds of troubles: their shape, and what many of them are together. @type {Record<string, [string, string, string]>} */
const KINDS = {
  failing: ['failed', 'fails', 'fail'],
  late: ['late', 'is late', 'are late'],
  no_worker: ['late', 'waits for a worker that nobody runs', 'wait for workers that nobody runs'],
  overrunning: ['running', 'runs into its next time', 'run into their next time'],
  skipping: ['skipped', 'skips fire times', 'skip fire times'],
  paused: ['paused', 'is paused for long', 'are paused for long'],
};

/** @param {Trouble} trouble */
const alone = (trouble) => trouble.count === 1 && trouble.task_ids.length === 1;

/** @param {At} at @param {string} call */
const heard = (at, call) => at.got[call] || at.wrong[call];

/** @param {At} at */
function sentence(at) {
  const rows = troubles(at.got);
  /** @type {Map<string, {count: number, reasons: number}>} */
  const sums = new Map();
  for (const { kind, count } of rows) {
    const sum = sums.get(kind) ?? { count: 0, reasons: 0 };
    sums.set(kind, { count: sum.count + count, reasons: sum.reasons + 1 });
  }
  const said = [...sums].flatMap(([kind, sum]) => {
    const words = KINDS[kind];
    if (!words) return [];
    const why =
      kind === 'failing' && sum.reasons > 1 && sum.reasons < sum.count ? ` for ${sum.reasons} reasons` : '';
    return [
      `${kind === 'failing' ? count(sum.count, 'task') : number(sum.count)} ${words[sum.count === 1 ? 1 : 2]}${why}`,
    ];
  });
  const others = rows.filter(({ kind }) => !KINDS[kind]).length;
  if (others)
    said.push(`${count(others, 'thing')} of the cluster ${others === 1 ? 'needs' : 'need'} somebody`);
  const running = at.got.cluster?.executions_running ?? 0;
  const next = fromTasks(at.got.schedules)[0]?.next_run_at;
  const goes = [running ? `${number(running)} ${running === 1 ? 'is' : 'are'} running` : 'Nothing runs'];
  if (next) goes.push(`the next fires at ${clock(next, at.zone)} ${letters(next, at.zone)}`);
  const wrong = said.length > 0;
  return html`<h1 class="sentence ${wrong ? 'bad' : 'fine'}">
    ${shape(wrong ? 'failed' : 'fine', false)}
    <span
      >${wrong ? `${said.join(', ')}.` : 'All is well.'} <span class="muted">${goes.join('; ')}.</span></span
    >
  </h1>`;
}

/** @param {Trouble} trouble @param {At} at */
function troubleRow(trouble, at) {
  const [id] = trouble.task_ids;
  const one = alone(trouble);
  const [form] = KINDS[trouble.kind] ?? ['trouble'];
  const list = {
    // Failing one-off tasks come with one sample id, failing schedules with all of theirs.
    failing: trouble.task_ids.length === 1 ? '/errors' : '/tasks?failing=true',
    skipping: '/tasks?recurring=true',
    no_worker: '/queues',
    late: '/queues',
    paused: '/tasks?recurring=true',
  }[trouble.kind];
  const of = trouble.kind === 'failing' && one ? at.got.strips?.runs[id] : undefined;
  return html`<tr>
    <td>${shape(form)}</td>
    <td class="subject">
      ${
        one
          ? taskLink({ id })
          : id
            ? html`${number(trouble.count)} × ${taskLink({ id })}`
            : html`<a class="name" href="/cluster">cluster</a>`
      }
    </td>
    <td class="grow" colspan=${of?.length ? 1 : 2}>
      <span class="reason">${line(wrong(trouble.message), 240) || 'no reason was given'}</span>
    </td>
    ${of?.length ? html`<td class="strips">${strip(of, at)}</td>` : nothing}
    <td class="since">
      ${trouble.since ? html`<span class="muted">since</span> ${when(trouble.since, at)}` : nothing}
    </td>
    <td class="acts">
      ${
        one && trouble.kind === 'failing'
          ? html`<a
                class="button"
                href=${of?.length ? runPath(id, of[of.length - 1].run) : `/tasks/${part(id)}`}
                >Log</a
              ><button @click=${() => at.act(retry(id))}>Retry</button>`
          : one
            ? html`<a class="button" href="/tasks/${part(id)}">Look</a>`
            : list
              ? html`<a class="button" href=${list}>Look</a>`
              : nothing
      }
    </td>
  </tr>`;
}

/** @param {At} at */
function troubleTable(at) {
  const rows = apart(troubles(at.got));
  const paused = at.got.cluster?.paused;
  return html` ${
    paused
      ? html`<p class="notice">
          ${shape('paused')} The whole cluster is paused since ${when(paused.since, at)}. ${line(paused.note)}
          <button @click=${() => at.act(restOfCluster().resume)}>Resume</button>
        </p>`
      : nothing
  }
  ${
    rows.length
      ? html`<table class="troubles">
            <caption class="unseen">
              Troubles
            </caption>
            <tbody>
              ${rows.slice(0, at.ui.all ? rows.length : TROUBLES).map((row) => troubleRow(row, at))}
            </tbody>
          </table>
          ${
            rows.length > TROUBLES && !at.ui.all
              ? html`<button
                  class="newer"
                  @click=${() => {
                    at.ui.all = true;
                    at.draw();
                  }}
                >
                  ${number(rows.length - TROUBLES)} more
                </button>`
              : nothing
          }`
      : nothing
  }`;
}

/** @param {At} at */
function running(at) {
  const rows = at.got.running?.executions ?? [];
  return html`<section>
    <h2>
      <a href="/executions?status=running">Running</a>
      <span class="muted">longest first</span>
    </h2>
    ${
      rows.length
        ? html`<table>
            <caption class="unseen">
              Running
            </caption>
            <tbody>
              ${rows.map(
                (/** @type {any} */ row) =>
                  html`<tr>
                    <td class="number">${between(row.started_at ?? row.opened_at, null, at)}</td>
                    <td class="grow">${taskLink({ id: row.task_id })}</td>
                    <td class="muted"><bdi>${line(row.worker_id)}</bdi></td>
                    <td class="acts">
                      <a class="button" href="/executions/${row.id}">Log</a
                      ><button @click=${() => at.act(cancel(row.task_id, row.run))}>Cancel</button>
                    </td>
                  </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="muted">Nothing runs.</p>`
    }
  </section>`;
}

/** The next time of each schedule: one that fires every second would hide the others. @param {At} at */
function next(at) {
  const rows = fromTasks(at.got.schedules).slice(0, ROWS);
  return html`<section>
    <h2><a href="/fires">Upcoming</a></h2>
    ${
      rows.length
        ? html`<table>
            <caption class="unseen">
              Next fire times
            </caption>
            <tbody>
              ${rows.map(
                (/** @type {any} */ task) =>
                  html`<tr>
                    <td class="number">${clock(task.next_run_at, at.zone)}</td>
                    <td class="grow">${taskLink(task)}</td>
                    <td class="away right">${away(task.next_run_at, at.now)}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`
        : html`<p class="muted">No schedule has a next time.</p>`
    }
  </section>`;
}

/** @param {At} at */
function errors(at) {
  const { errors: rows = [], looked_at: looked = 0, more = false } = at.got.errors ?? {};
  if (!rows.length) return nothing;
  return html`<section class="wide">
    <h2>
      <a href="/errors?from=-24h">Errors</a>
      <span class="muted">24 h, grouped${more ? ` · of the latest ${number(looked)} failures` : ''}</span>
    </h2>
    <table>
      <caption class="unseen">
        Errors of the last 24 hours
      </caption>
      <tbody>
        ${rows.slice(0, 8).map(
          (/** @type {any} */ row) =>
            html`<tr>
              <td class="number">${number(row.count)} ×</td>
              <td class="grow">
                <a class="name reason" href="/executions/${row.latest_execution}">${line(row.error, 160)}</a>
              </td>
              <td class="number">
                ${taskLink({ id: row.task_ids[0] })}${row.task_ids.length > 1 ? html` <span class="muted">and others</span>` : nothing}
              </td>
              <td class="away right">${away(row.last_at, at.now)}</td>
            </tr>`,
        )}
      </tbody>
    </table>
  </section>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'DTask',
  every: () => 1000,
  calls(at) {
    // What is wrong comes first, and waits neither for the database nor for the drawing of the rest.
    if (at.blank) return {};
    const ids = apart(troubles(at.got))
      .filter((row) => row.kind === 'failing' && alone(row))
      .slice(0, TROUBLES)
      .map((row) => row.task_ids[0]);
    return {
      running: `/v1/executions${query({ status: 'running', page_size: ROWS })}`,
      schedules: `/v1/tasks${query({ recurring: true, order_by: 'next_run_at', page_size: ROWS })}`,
      stats: '/v1/stats?from=-24h&step=1h&by=status',
      errors: '/v1/errors?from=-24h',
      strips: ids.length && `/v1/runs${query({ task_id: ids.join(','), latest: 20 })}`,
    };
  },
  view(at) {
    const cluster = at.got.cluster;
    if (cluster && !cluster.executions_opened && !cluster.live_tasks) {
      return html`<h1 class="sentence fine">${shape('fine', false)} <span>Ready for a first task.</span></h1>
        ${nothingHere('Run a command on a worker, and see what it prints:', 'dtask run -- echo hello')}
        ${nothingHere('Run one every ten seconds:', 'dtask submit --every 10s --id tick -- date')}`;
    }
    return html`${sentence(at)}${troubleTable(at)}
      <div class="columns">
        ${heard(at, 'running') && running(at)}${heard(at, 'schedules') && next(at)}
        ${
          at.got.stats
            ? html`<section class="wide">
                <h2>
                  <a href="/executions?from=-24h">Runs by hour</a>
                  <span class="muted">24 h</span>
                </h2>
                ${bars(at.got.stats, at.now - DAY, at.now, at)}
              </section>`
            : nothing
        }
        ${errors(at)}
      </div>`;
  },
  command: () => ['troubles'],
};
