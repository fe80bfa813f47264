// The scheduler nodes, what holds them up, and the switch for everything.
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { restOfCluster } from '../acts.js';
import { home, leave } from '../login.js';
import { head, when } from '../parts.js';
import { shape } from '../shape.js';
import { count, line, number, plain } from '../text.js';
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
      >${node.id === cluster.node_id ? html` <span class="muted">(this node)</span>` : nothing}
    </td>
    <td>${node.role}</td>
    <td class="number">${plain(node.version ?? '')}</td>
    <td class="number">${plain(node.grpc)}</td>
    <td class="number">${plain(node.http)}</td>
    <td class="number right" data-name="log lag">${lag === null ? '' : number(lag)}</td>
    <td class="number right ${Math.abs(off) > CLOCK_OFF_MS ? 'bad' : ''}" data-name="clock offset">
      ${off > 0 ? '+' : off < 0 ? '−' : ''}${number(Math.abs(off))} ms
    </td>
    <td class="grow">
      ${
        node.diverged
          ? 'This node’s state has diverged from the majority, so it does not serve requests. Copy its data directory and restart it. If it diverges again, replace it with a node that has a new ID.'
          : node.alive === false
            ? 'This node is unreachable.'
            : Math.abs(off) > CLOCK_OFF_MS
              ? 'This node’s clock is off by more than 1 second. Check its time synchronization (NTP).'
              : nothing
      }
    </td>
  </tr>`;
}

/** @param {any} cluster @param {At} at */
function figures(cluster, at) {
  const rows = [
    ['Tasks in memory', number(cluster.live_tasks)],
    ['Running executions', number(cluster.executions_running)],
    ['Total executions', number(cluster.executions_opened)],
    [
      'History backlog',
      `${count(cluster.history_lag, 'change')}${cluster.history_lag ? `, oldest ${span(duration(cluster.history_age))}` : ''}`,
    ],
    ['Raft term', number(cluster.term)],
    ['Commit index', number(cluster.commit_index)],
    ['Cluster time', when(cluster.at, at, { whole: true })],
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
    return html`${head('Cluster', html`<div class="acts"><button @click=${() => at.act(cluster.paused ? rest.resume : rest.pause)}>${cluster.paused ? 'Resume' : 'Pause cluster…'}</button>${cluster.paused ? html`<button @click=${() => at.act(rest.skip)}>Resume and skip missed runs…</button>` : nothing}${leave(cluster)}</div>`)}
      ${cluster.paused ? html`<p class="notice">${shape('paused', false)} Paused since ${when(cluster.paused.since, at)}. <bdi>${line(cluster.paused.note)}</bdi></p>` : nothing}
      ${cluster.leader ? nothing : html`<p class="notice">${shape('failed', false)} No leader. Tasks cannot be submitted or started until a majority of voting nodes is reachable.</p>`}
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
            <th scope="col">Version</th>
            <th scope="col">gRPC</th>
            <th scope="col">HTTP</th>
            <th scope="col" class="right">Log lag</th>
            <th scope="col" class="right">Clock offset</th>
            <th scope="col"><span class="unseen">Problem</span></th>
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
