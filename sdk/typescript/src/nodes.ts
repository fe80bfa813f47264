// The client's connections, the order in which nodes are asked, and failover from a frozen node.
//
// Silence alone does not show that a node is frozen: it may be far away, and a health check waits
// behind the data on its connection. A node is therefore given up only when another node answers a
// health check and it still does not.
import type { Cluster } from './access.js';
import { Connection } from './connection.js';
import { outageEnds } from './outage.js';
import { any, clearTimeout, nextTurn, performance, race, setTimeout, sleep } from './timers.js';

/** Milliseconds of silence before a node gets a health check, and the least time that it has to answer. */
const QUIET = 200;
/** The other nodes get their health check this much later, so that connecting to them overlaps the wait. */
const HEAD_START = 100;
/** Milliseconds of silence before the network is suspected. */
const OUTAGE_QUIET = 1_000;
/** The timeouts for connecting and for a health check. */
const CONNECT_WAIT = 3_000;
const CHECK_WAIT = 10_000;
/** The upload rate that a node is given time for: 4 Mbit/s. */
export const BYTES_PER_MS = 500;
/** After each failover a node gets 4 times as long, because the link may be slower than assumed. */
const SCALE_STEP = 4;
const SCALE_MAX = 64;
/** The longer time applies until there has been no failover for this long. */
const SCALE_LIFETIME = 30_000;
/** A connection is closed once it has been unused for one whole period of this many milliseconds. */
const IDLE = 15_000;
/** The fraction of a connection's streams that waits may take, so that other calls do not queue behind them. */
const WAITS_FRACTION = 0.75;
/** The most connections to one server: about 6,000 waits behind nginx. Further waits queue on the last one. */
const CONNECTIONS_MAX = 64;

/** One connection to a node. */
interface Node {
  /** The server and the number of this connection to it. */
  readonly key: string;
  readonly idleTimer: NodeJS.Timeout;
  /** Whether it was used in the current period of that timer. */
  wasUsed: boolean;
  readonly server: string;
  readonly connection: Promise<Connection>;
  /** Cancels the connection attempt and health checks. */
  readonly closing: AbortController;
  /** The calls in flight, and the size of their requests. */
  calls: number;
  bytes: number;
  /** When the node last answered, or got a call while it was idle. */
  quietSince: number;
  /** How many calls it has answered. */
  answers: number;
  /** Set once the connection is established. */
  opened?: Connection;
  isWatched: boolean;
  isNetworkWatched: boolean;
  /** Ends the check of the network, which would keep the process alive after the last call. */
  networkCheck?: AbortController;
}

/** One call's use of a node. */
export interface Use {
  /** Rejects with `Unreachable`. */
  connection: Promise<Connection>;
  /** Must be called once, when the call has ended. */
  end(isAnswered: boolean): void;
  /** Another node is asked next, and this one over a new connection. */
  avoid(): void;
}

export class Nodes {
  /** The node that is asked first comes first. */
  readonly #servers: string[];
  readonly #nodes = new Map<string, Node>();
  #scale = 1;
  #scaleUntil = 0;

  constructor(readonly cluster: Cluster) {
    this.#servers = [...cluster.servers];
  }

  /** The node to ask now. */
  get current(): string {
    return this.#servers[0]!;
  }

  /** Registers a call with a request of `bytes`. The call is cancelled if the node turns out to be frozen. */
  use(server: string, bytes: number, index = 0): Use {
    const node = this.#node(server, index);
    if (node.calls++ === 0) node.quietSince = performance.now();
    node.bytes += bytes;
    if (!node.isWatched && this.#servers.length > 1) void this.#watch(node);
    if (!node.isNetworkWatched) void this.#watchNetwork(node);
    const end = (isAnswered: boolean): void => {
      node.calls -= 1;
      node.bytes -= bytes;
      if (node.calls === 0) node.networkCheck?.abort();
      if (!isAnswered) return;
      node.quietSince = performance.now();
      node.answers += 1;
    };
    const avoid = (): void => {
      this.#close(node);
      if (this.#servers[0] === server) this.#servers.push(this.#servers.shift()!);
    };
    return { connection: node.connection, end, avoid };
  }

  /** Like `use`, for a call that stays open. It takes the first connection that has streams to spare. */
  useToWait(server: string, bytes: number): Use {
    let use: Use;
    const connect = async (): Promise<Connection> => {
      for (let index = 0; ; index++) {
        const { calls } = this.#node(server, index);
        use = this.use(server, bytes, index);
        const connection = await use.connection;
        // The first connection also carries the submit stream.
        const spare = connection.streamsMax * WAITS_FRACTION - (index === 0 ? 2 : 0);
        if (calls < spare || index === CONNECTIONS_MAX - 1) return connection;
        use.end(false);
      }
    };
    return { connection: connect(), end: (isAnswered) => use.end(isAnswered), avoid: () => use.avoid() };
  }

  close(): void {
    for (const node of this.#nodes.values()) this.#close(node);
  }

  #node(server: string, index = 0): Node {
    const key = index === 0 ? server : `${server} ${index}`;
    const known = this.#nodes.get(key);
    if (known) known.wasUsed = true;
    if (known && known.opened?.isUsable !== false) return known;
    if (known) this.#close(known);
    const closing = new AbortController();
    const connection = Connection.open(server, this.cluster.access, CONNECT_WAIT, closing.signal);
    const closeIfIdle = (): void => {
      if (!node.wasUsed && node.calls === 0) return this.#close(node);
      node.wasUsed = false;
      node.idleTimer.refresh();
    };
    const node: Node = {
      key,
      idleTimer: setTimeout(closeIfIdle, IDLE).unref(),
      wasUsed: false,
      server,
      connection,
      closing,
      calls: 0,
      bytes: 0,
      quietSince: 0,
      answers: 0,
      isWatched: false,
      isNetworkWatched: false,
    };
    // The pings end a dead connection when no other node answers.
    connection.then((it) => (node.opened = it.keepAlive())).catch(() => {});
    this.#nodes.set(key, node);
    return node;
  }

  /** Calls that are in flight continue. */
  #close(node: Node): void {
    if (this.#nodes.get(node.key) === node) this.#nodes.delete(node.key);
    clearTimeout(node.idleTimer);
    node.closing.abort();
    node.connection.then((it) => it.close()).catch(() => {});
  }

  async #watch(node: Node): Promise<void> {
    node.isWatched = true;
    while (node.calls > 0 && !node.closing.signal.aborted) {
      const left = node.quietSince + QUIET - performance.now();
      if (left > 0) {
        await pause(left);
        continue;
      }
      const done = new AbortController();
      const successor = await this.#successor(node, done.signal);
      done.abort();
      if (successor !== undefined && node.calls > 0) this.#failOver(node, successor);
      node.quietSince = performance.now();
    }
    node.isWatched = false;
  }

  /** Replaces a connection that stays silent after a network outage, because it waits to resend its packets. */
  async #watchNetwork(node: Node): Promise<void> {
    node.isNetworkWatched = true;
    while (node.calls > 0 && !node.closing.signal.aborted) {
      const { answers } = node;
      await pause(OUTAGE_QUIET);
      if (node.calls === 0 || !node.opened || node.answers !== answers) continue;
      const done = (node.networkCheck = new AbortController());
      const { signal } = done;
      const checked = node.connection
        .then((it) => it.answers({ signal }))
        .then(
          () => false,
          () => false,
        );
      const isStale = await race([checked, outageEnds(node.opened.peer, signal)]);
      done.abort();
      if (isStale) this.#failOver(node, this.current);
    }
    node.isNetworkWatched = false;
  }

  /** Returns a node that answers, if this one stays silent. `signal` cancels the remaining health checks. */
  async #successor(node: Node, signal: AbortSignal): Promise<string | undefined> {
    const { quietSince } = node;
    // Becomes true when the node answers, and never settles otherwise.
    const alive = new Promise<boolean>((resolve) => {
      void this.#answers(node, signal).then((isAnswered) => isAnswered && resolve(true));
    });
    const survives = async (milliseconds: number): Promise<boolean> =>
      (await race([alive, pause(milliseconds)])) ||
      node.quietSince !== quietSince ||
      node.closing.signal.aborted;

    const asked = performance.now();
    if (node.opened && (await survives(HEAD_START))) return undefined;
    const others = this.#servers
      .filter((server) => server !== node.server)
      .map(async (server) => ((await this.#answers(this.#node(server), signal)) ? server : Promise.reject()));
    const successor = await race([alive, any(others).catch(() => undefined)]);
    if (typeof successor !== 'string') return undefined;
    if (!node.opened) return successor;
    if (performance.now() > this.#scaleUntil) this.#scale = 1;
    const deadline =
      Math.max(asked + this.#scale * QUIET, performance.now()) + (this.#scale * node.bytes) / BYTES_PER_MS;
    if (await survives(Math.max(deadline - performance.now(), 0))) return undefined;
    this.#scale = Math.min(this.#scale * SCALE_STEP, SCALE_MAX);
    this.#scaleUntil = performance.now() + SCALE_LIFETIME;
    return successor;
  }

  async #answers(node: Node, signal: AbortSignal): Promise<boolean> {
    try {
      return await (await node.connection).answers({ within: CHECK_WAIT, signal });
    } catch {
      this.#close(node);
      return false;
    }
  }

  #failOver(node: Node, successor: string): void {
    this.#servers.unshift(...this.#servers.splice(this.#servers.indexOf(successor), 1));
    node.connection.then((it) => it.cancelCalls()).catch(() => {});
    this.#close(node);
  }
}

/** Waits, and then reads any responses that arrived while the event loop was blocked. */
async function pause(milliseconds: number): Promise<void> {
  await sleep(milliseconds, undefined, { ref: false });
  await nextTurn();
}
