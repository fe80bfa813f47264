// The scheduler nodes, what holds them up, and the switch for everything.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { restOfCluster } from '../acts.js';
import { home, leave } from '../login.js';
import { head, when } from '../parts.js';
import { shape } from '../shape.js';
import { line, number, plain } from '../text.js';
import { duration, span } from '../time.js';

/** @typedef {import('../app.js').At} At */

const CLOCK_OFF_MS = 1000;

/** @param {any} node @param {any} cluster @param {At} at */
function row(node, cluster, at) {
  const lag =
    node.match_index === null || node.match_index === undefined
      ? null
      : Math.max(0, cluster.commit_index - node.match_index);
  const off = node.clock_offset_ms ?? 0;
  const bad = node.diverged || node.alive === false;
  return html`<tr>
    <td>${shape(bad ? 'failed' : 'fine')}</td>
    <td class="subject">
      <a class="name" target="_self" href="${home(cluster, node)}${at.path}">node ${node.id}</a
      >${node.id === cluster.node_id ? html` <span class="muted">this one</span>` : nothing}
    </td>
    <td>${node.role}</td>
    <td class="number">${plain(node.grpc)}</td>
    <td class="number">${plain(node.http)}</td>
    <td class="number right" data-name="behind">${lag === null ? '' : number(lag)}</td>
    <td class="number right ${Math.abs(off) > CLOCK_OFF_MS ? 'bad' : ''}" data-name="clock">
      ${off > 0 ? '+' : off < 0 ? '−' : ''}${number(Math.abs(off))} ms
    </td>
    <td class="grow">
      ${
        node.diverged
          ? 'Its state differs from the majority’s, so it serves nothing. Keep a copy of its data directory and restart it; if it says so again, replace it by a node with a new id.'
          : node.alive === false
            ? 'Nobody has heard of it lately.'
            : Math.abs(off) > CLOCK_OFF_MS
              ? 'Its clock is off: look after its time service.'
              : nothing
      }
    </td>
  </tr>`;
}

/** @param {any} cluster @param {At} at */
function figures(cluster, at) {
  const rows = [
    ['Tasks in memory', number(cluster.live_tasks)],
    ['Running', number(cluster.executions_running)],
    ['Executions so far', number(cluster.executions_opened)],
    [
      'History waits for',
      `${number(cluster.history_lag)} changes${cluster.history_lag ? `, ${span(duration(cluster.history_age))}` : ''}`,
    ],
    ['Term', number(cluster.term)],
    ['Committed', number(cluster.commit_index)],
    ['Cluster’s time', when(cluster.at, at, { whole: true })],
    ['Feature level', cluster.level],
  ];
  return html`<dl class="facts">
    ${rows.map(
      ([name, value]) =>
        html`<div>
          <dt>${name}</dt>
          <dd class="number">${value}</dd>
        </div>`,
    )}
  </dl>`;
}

/** @type {import('../app.js').Page} */
export default {
  title: () => 'Cluster',
  calls: () => ({}),
  every: () => 2000,
  view(at) {
    const cluster = at.got.cluster;
    if (!cluster) return head('Cluster');
    const rest = restOfCluster();
    const troubles = [...cluster.troubles, cluster.history_trouble].filter(Boolean);
    return html`${head('Cluster', html`<div class="acts"><button @click=${() => at.act(cluster.paused ? rest.resume : rest.pause)}>${cluster.paused ? 'Resume' : 'Pause everything…'}</button>${cluster.paused ? html`<button @click=${() => at.act(rest.skip)}>Resume without what was missed…</button>` : nothing}${leave(cluster)}</div>`)}
      ${cluster.paused ? html`<p class="notice">${shape('paused', false)} Paused since ${when(cluster.paused.since, at)}. <bdi>${line(cluster.paused.note)}</bdi></p>` : nothing}
      ${cluster.leader ? nothing : html`<p class="notice">${shape('failed', false)} Nobody leads: nothing is accepted or started until most nodes are there.</p>`}
      ${troubles.map((text) => html`<p class="notice">${shape('trouble', false)} ${plain(text)}</p>`)}
      <table class="list">
        <caption class="unseen">
          Nodes
        </caption>
        <thead>
          <tr>
            <th scope="col"><span class="unseen">Status</span></th>
            <th scope="col">Node</th>
            <th scope="col">Role</th>
            <th scope="col">gRPC</th>
            <th scope="col">HTTP</th>
            <th scope="col" class="right">Behind</th>
            <th scope="col" class="right">Clock</th>
            <th scope="col"><span class="unseen">Trouble</span></th>
          </tr>
        </thead>
        <tbody>
          ${cluster.nodes.map((/** @type {any} */ node) => row(node, cluster, at))}
        </tbody>
      </table>
      ${figures(cluster, at)}
      <details>
        <summary>Limits</summary>
        <dl class="facts">
          ${Object.entries(cluster.limits ?? {}).map(
            ([name, value]) =>
              html`<div>
                <dt>${name.replaceAll('_', ' ')}</dt>
                <dd class="number">${typeof value === 'number' ? number(value) : value}</dd>
              </div>`,
          )}
        </dl>
      </details>`;
  },
  command: () => ['cluster', 'status'],
};
