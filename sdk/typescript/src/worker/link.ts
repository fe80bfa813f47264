// The way to the leader: which node is asked, when again, and which heartbeats are answered.
//
// Knows nothing of attempts.
import type { Cluster } from '../access.js';
import { ConnectTimeout, Connection } from '../connection.js';
import { refusalOf } from '../errors.js';
import type { Call } from '../grpc.js';
import { clearTimeout, setImmediate, setInterval, setTimeout, sleep } from '../timers.js';
import type { Draft } from '../wire/message.js';
import { WorkerService, type LeaderToWorker, type WorkerHello, type WorkerToLeader } from '../wire/schema.js';
import { now } from './clock.js';
import * as timings from './timings.js';
import { Uplink, type Mark } from './uplink.js';

/** Hints followed without a wait: the second one may be right when the first was stale. */
const HOPS_MAX = 2;

/** Who speaks over the link. */
export interface Speaker {
  hello(): Draft<WorkerHello>;
  /** Accepted: the Hello was sent at `sent`. */
  welcomed(welcome: NonNullable<LeaderToWorker['welcome']>, sent: number): void;
  /** Any other frame, but for a heartbeat's answer without a match. `sent` is that heartbeat's sending. */
  hear(frame: LeaderToWorker, sent: number | undefined): void;
  /** Time to send a heartbeat. */
  beat(): void;
  parted(): void;
}

/** How a conversation ended. */
interface Parting {
  why: string;
  /** The node does not lead, and perhaps knows who does. */
  isFollower?: boolean;
  /** The node did not answer pings or heartbeats. */
  isSilent?: boolean;
  leader?: string;
  /** The worker is refused for good. */
  refused?: string;
}

export class Link {
  /** The sending of the newest answered Hello or heartbeat of this session. */
  answered = 0;
  /** Why no leader is found, for people. */
  trouble = '';
  #session = 0;
  #stream: Call | undefined;
  #unanswered: { seq: number; sent: number; mark: Mark }[] = [];
  #uplink = new Uplink();
  #connectWait = timings.CONNECT_WAIT;
  /** How long a heartbeat of this session may stay unanswered, apart from the time for uploads. */
  #silence = timings.SILENCE_MAX;
  /** The node whose silence ended the last session. */
  #wentSilent: string | undefined;
  #part: ((parting: Parting) => void) | undefined;
  #next = 0;
  /** The operator knows that it is connected. */
  #isTold = false;
  #isClosed = false;
  readonly #closing = new AbortController();

  constructor(
    readonly cluster: Cluster,
    readonly speaker: Speaker,
    /** Is told what an operator may want to know. */
    readonly notify: (line: string) => void = () => {},
  ) {}

  get isJoined(): boolean {
    return this.#session !== 0;
  }

  /** The unconfirmed bytes of the current session. */
  get uplink(): Uplink {
    return this.#uplink;
  }

  send(frame: Draft<WorkerToLeader>): void {
    if (!this.#stream) return;
    const encoded = WorkerService.session.ask.encode({ session: this.#session, ...frame });
    this.#uplink.count(encoded.length);
    this.#stream.write(encoded);
  }

  sendHeartbeat(seq: number, tokens: number[]): void {
    this.#unanswered.push({ seq, sent: now(), mark: this.#uplink.mark() });
    this.send({ heartbeat: { seq, tokens } });
  }

  close(): void {
    this.#isClosed = true;
    this.#part?.({ why: 'closed' });
    this.#closing.abort();
  }

  /** Talks to one leader after another. Ends when it is closed, or with the reason why the worker is refused. */
  async run(): Promise<string | undefined> {
    let server = this.#turn();
    let [failures, hops] = [0, 0];
    while (!this.#isClosed) {
      const begun = now();
      const parting = await this.#converse(server);
      if (parting.refused !== undefined) return parting.refused;
      if (parting.isSilent) this.#wentSilent = server;
      if (this.answered >= begun) [failures, hops] = [0, 0];
      this.trouble = `${server}: ${parting.why}`;
      const silent = parting.isFollower ? undefined : server;
      // A follower that has not noticed yet names the leader that has gone silent.
      server = parting.leader || this.#turn(silent);
      if (parting.leader && ++hops <= HOPS_MAX) continue;
      hops = 0;
      if (failures === timings.QUICK_TRIES) {
        this.notify(`cannot reach the leader (${this.trouble}); retrying`);
        this.#isTold = false;
      }
      await sleep(pause(failures++), undefined, { signal: this.#closing.signal }).catch(() => {});
    }
    return undefined;
  }

  async #converse(server: string): Promise<Parting> {
    let connection: Connection;
    const begun = now();
    try {
      connection = await Connection.open(server, this.cluster.access, this.#connectWait);
      this.#connectWait = connectWait(now() - begun);
    } catch (error) {
      if (error instanceof ConnectTimeout) this.#connectWait = connectWait(this.#connectWait);
      return { why: (error as Error).message };
    }
    let stream: Call | undefined;
    let timer: NodeJS.Timeout | undefined;
    try {
      return await new Promise<Parting>((resolve) => {
        this.#part = resolve;
        if (this.#isClosed) resolve({ why: 'closed' });
        if (!connection.isUsable) return resolve({ why: 'the connection was closed' });
        // A node that went silent and is tried again may be behind a proxy, which sends no receipts for an upload.
        const mayBeSlow = this.#wentSilent === server;
        connection.onSilence(
          () => timings.CONNECTION_SILENCE_MAX + (mayBeSlow ? this.#uplink.transfer : 0),
          () => resolve({ why: 'the node stopped responding', isSilent: true }),
        );
        const sent = now();
        timer = setTimeout(() => resolve({ why: 'the node did not respond in time' }), timings.WELCOME_WAIT);
        const hear = (frame: LeaderToWorker): void => {
          if (frame.welcome && !this.isJoined) {
            clearTimeout(timer);
            [this.#stream, this.#session, this.answered] = [stream, frame.welcome.session, sent];
            // A node that went silent and still leads was only slow, for example to send a large payload.
            const longer = Math.min(2 * this.#silence, frame.welcome.leaseTtlMs / 3);
            this.#silence = Math.max(timings.SILENCE_MAX, mayBeSlow ? longer : 0);
            this.#wentSilent = undefined;
            // A leader's slip may not silence the worker nor make it flood.
            const every = Math.min(Math.max(frame.welcome.heartbeatMs, 100), 3_000);
            timer = setInterval(() => this.#beat(), every);
            this.speaker.welcomed(frame.welcome, sent);
            if (!this.#isTold) this.notify(`connected to the leader at ${server}`);
            this.#isTold = true;
          } else {
            this.#hear(frame);
          }
        };
        stream = connection.start(WorkerService.session.path, {
          message: (bytes) => hear(WorkerService.session.answer.decode(bytes)),
          ended: (error) =>
            resolve({
              why: error ? (refusalOf(error)?.message ?? error.details) : 'the connection was closed',
            }),
        });
        stream.write(WorkerService.session.ask.encode({ hello: this.speaker.hello() }));
      });
    } finally {
      clearTimeout(timer);
      this.#part = undefined;
      [this.#stream, this.#session, this.#unanswered] = [undefined, 0, []];
      this.#uplink = new Uplink();
      stream?.cancel();
      connection.close();
      this.speaker.parted();
    }
  }

  #hear(frame: LeaderToWorker): void {
    const { notLeader, refused, renewed } = frame;
    if (notLeader) {
      this.#part?.({ why: 'the node is not the leader', isFollower: true, leader: notLeader.leader });
    } else if (refused) {
      this.#part?.({ why: refused.reason, refused: refused.reason });
    } else if (!this.isJoined || frame.welcome || Object.keys(frame).length === 0) {
      this.#part?.({ why: 'the node sent an unknown message type' });
    } else if (renewed && !renewed.dismissed) {
      const place = this.#unanswered.findIndex(({ seq }) => seq === renewed.seq);
      if (place < 0) return;
      const { sent, mark } = this.#unanswered[place]!;
      this.#uplink.confirm(mark);
      this.#unanswered.splice(0, place + 1);
      this.answered = sent;
      this.speaker.hear(frame, sent);
    } else {
      this.speaker.hear(frame, undefined);
    }
  }

  #beat(): void {
    this.speaker.beat();
    const session = this.#session;
    // After a function that blocked the process the answers may have come, and wait to be read.
    setImmediate(() => {
      const [oldest] = this.#unanswered;
      if (session !== this.#session || !oldest) return;
      if (now() - oldest.sent < this.#silence + oldest.mark.transfer) return;
      this.#part?.({ why: 'the node stopped responding to heartbeats', isSilent: true });
    });
  }

  /** The node whose turn it is; not the one that has just been silent, if there is another. */
  #turn(silent?: string): string {
    const { servers } = this.cluster;
    const server = servers[this.#next++ % servers.length]!;
    return server === silent ? servers[this.#next++ % servers.length]! : server;
  }
}

/** The next connect timeout: twice what the last attempt took. A node that connects quickly resets it. */
function connectWait(took: number): number {
  return Math.min(Math.max(2 * took, timings.CONNECT_WAIT), timings.CONNECT_WAIT_MAX);
}

/** At once after a session, then ever later, with jitter, so that many workers do not come back as one. */
function pause(failures: number): number {
  if (failures === 0) return 0;
  const max = failures <= timings.QUICK_TRIES ? timings.PAUSE_QUICK_MAX : timings.PAUSE_MAX;
  return Math.min(timings.PAUSE_MIN * 2 ** (failures - 1), max) * (0.5 + Math.random() / 2);
}
