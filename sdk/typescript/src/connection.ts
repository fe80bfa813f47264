// One connection to one node: encrypted and with the token, if there is one.
import http2, { type ClientHttp2Session, type OutgoingHttpHeaders } from 'node:http2';
import net, { type Socket } from 'node:net';
import tls from 'node:tls';
import type { Access } from './access.js';
import { addressesOf, race } from './addresses.js';
import { CODES, Call, CallError, type Listener } from './grpc.js';
import { hostAndPort, outageEnds } from './outage.js';
import { clearTimeout, setImmediate, setInterval, setTimeout } from './timers.js';
import { trustHeader } from './trust.js';
import type { Method } from './wire/message.js';

/** Every node's certificate has this name, whatever its address. */
const NODE = 'node.dtask.internal';
const HEALTH_CHECK = { path: '/grpc.health.v1.Health/Check', answer: { decode: () => true } };
/** Statuses that gRPC produces without a response from the node. */
const UNANSWERED: number[] = [CODES.UNAVAILABLE, CODES.DEADLINE_EXCEEDED, CODES.CANCELLED];
/** Milliseconds between two pings of `keepAlive`. Each must be answered before the next. */
const PING_PERIOD = 5_000;
/** `onSilence` looks for new bytes this often, and sends a ping after this long without any, in milliseconds. */
const SILENCE_TICK = 100;
const PING_AFTER = 500;
/** Milliseconds for which a closed connection may still send what it has buffered. */
const LINGER = 1_000;

/** A node that cannot be connected to. Nothing was said to it. */
export class Unreachable extends Error {}

/** A connection attempt that got neither an answer nor a refusal in time. */
export class ConnectTimeout extends Unreachable {}

/** How long a call may take, and who ends it sooner. */
export interface Limits {
  /** In milliseconds. */
  within?: number | undefined;
  signal?: AbortSignal | undefined;
}

export class Connection {
  /** The IP address and port that the server's name has led to. */
  readonly peer: string;
  /** The server's limit of concurrent calls. Further ones wait. */
  streamsMax = Infinity;
  readonly #address: string;
  readonly #socket: Socket;
  readonly #session: ClientHttp2Session;
  readonly #headers: OutgoingHttpHeaders;
  readonly #calls = new Set<Call>();
  /** The calls that do not keep the process alive. `close` closes their sending side. */
  readonly #background = new Set<Call>();
  /** Why the connection has failed. */
  #failure: CallError | undefined;
  #isClosing = false;

  /** Connects within so many milliseconds, or is `Unreachable`. */
  static async open(
    address: string,
    access: Access | undefined,
    within: number,
    signal?: AbortSignal,
  ): Promise<Connection> {
    const ips = await addressesOf(hostAndPort(address).host, within, signal).catch((cause: Error) => {
      throw cannotConnect(address, cause);
    });
    const open = (ip: string, stop: AbortSignal) => Connection.#open(address, ip, access, within, stop);
    return race(ips, open, signal).catch(({ errors }: AggregateError) => {
      // After a timeout, a worker allows the next attempt more time.
      const isSlow = errors.length === 0 || errors.some((it) => it instanceof ConnectTimeout);
      throw isSlow ? new ConnectTimeout(`${address} is not responding`) : errors[0];
    });
  }

  static async #open(
    address: string,
    ip: string,
    access: Access | undefined,
    within: number,
    signal: AbortSignal,
  ): Promise<Connection> {
    const connection = new Connection(address, ip, access);
    const session = connection.#session;
    const done = new AbortController();
    let timer: NodeJS.Timeout | undefined;
    let abort = (): void => {};
    try {
      const isOpen = await new Promise<boolean>((resolve, reject) => {
        const silent = `${address} is not responding`;
        session.once('remoteSettings', () => resolve(true));
        session.once('error', (cause: Error) => reject(cannotConnect(address, cause)));
        session.once('close', () => reject(cannotConnect(address)));
        timer = setTimeout(() => setImmediate(() => reject(new ConnectTimeout(silent))), within);
        abort = () => reject(new Unreachable(silent));
        signal?.addEventListener('abort', abort);
        // After an outage, a new attempt is faster than one that waits to send its first packet again.
        void outageEnds(connection.peer, done.signal).then((hasEnded) => {
          if (hasEnded && connection.#socket.connecting) resolve(false);
        });
      });
      if (isOpen) return connection.#settle();
    } catch (error) {
      connection.#socket.destroy();
      throw error;
    } finally {
      clearTimeout(timer);
      done.abort();
      signal?.removeEventListener('abort', abort);
    }
    connection.#socket.destroy();
    return Connection.#open(address, ip, access, within, signal);
  }

  private constructor(address: string, ip: string, access: Access | undefined) {
    this.#address = address;
    const { host, port } = hostAndPort(address);
    this.peer = `${ip}:${port}`;
    const servername = access?.authority ? NODE : net.isIP(host) ? undefined : host;
    const secured = { ca: access?.authority || undefined, servername };
    const socket = access
      ? tls.connect({ host: ip, port, ALPNProtocols: ['h2'], ...secured })
      : net.connect({ host: ip, port });
    this.#socket = socket.setNoDelay().on('error', () => {});
    this.#session = http2.connect(`${access ? 'https' : 'http'}://${NODE}`, {
      createConnection: () => socket,
      // With the default of 10 MB, a few large requests make Node refuse further ones.
      maxSessionMemory: 2 ** 31,
      settings: { enablePush: false },
    });
    this.#session.on('error', ({ message }: Error) => (this.#failure ??= unavailable(message)));
    this.#session.on('remoteSettings', (it) => (this.streamsMax = it.maxConcurrentStreams ?? Infinity));
    this.#session.on('goaway', (code: number) => {
      // That is how a secured node refuses a client without TLS.
      if (code !== http2.constants.NGHTTP2_INADEQUATE_SECURITY) return;
      this.#failure = new CallError(CODES.PERMISSION_DENIED, 'the node requires TLS');
    });
    const namespace = process.env['DTASK_NAMESPACE'];
    this.#headers = {
      ':method': 'POST',
      ':authority': access?.authority ? NODE : address,
      'content-type': 'application/grpc',
      te: 'trailers',
      // Without it, a node of 0.4.0 appends each error's class to its text.
      'user-agent': 'dtask-node',
      ...(access && { authorization: `Bearer ${access.token}`, ...trustHeader(access.authority) }),
      ...(namespace && { 'dtask-namespace': namespace }),
    };
  }

  /** False once either side has begun to close the connection. Calls in flight may still continue. */
  get isUsable(): boolean {
    return !(this.#isClosing || this.#session.closed || this.#session.destroyed);
  }

  /** Pings the node while calls are in flight, and fails them if it does not answer. */
  keepAlive(): this {
    let isAnswered = true;
    const check = (): void => {
      if (this.#session.destroyed) return;
      if (!isAnswered) return void this.#socket.destroy(new Error('the node does not answer pings'));
      // Node cancels the pings of a session that has received GOAWAY.
      if (this.#calls.size > 0 && !this.#session.closed) {
        isAnswered = false;
        this.#session.ping(() => (isAnswered = true));
      }
      timer.refresh();
    };
    // After the event loop was blocked, the answer may be waiting to be read.
    const timer = setTimeout(() => setImmediate(check), PING_PERIOD).unref();
    this.#session.once('close', () => clearTimeout(timer));
    return this;
  }

  /**
   * Calls `listener` once the node has sent nothing for `limit()` milliseconds, although it was pinged. Any byte
   * counts, because the answer to a ping waits behind large messages. During an upload, a node sends receipts.
   */
  onSilence(limit: () => number, listener: () => void): void {
    let [bytes, silence] = [this.#socket.bytesRead, 0];
    // It counts ticks instead of reading the clock, so that a blocked event loop is not taken for silence.
    const timer = setInterval(() => {
      if (this.#session.destroyed) return clearTimeout(timer);
      silence = this.#socket.bytesRead === bytes ? silence + SILENCE_TICK : 0;
      bytes = this.#socket.bytesRead;
      if (silence === PING_AFTER) this.#session.ping(() => {});
      if (silence < limit()) return;
      clearTimeout(timer);
      listener();
    }, SILENCE_TICK).unref();
  }

  /** Sends one encoded request and returns the response. */
  ask<Answer>(
    method: Pick<Method<never, never>, 'path'> & { answer: { decode(bytes: Uint8Array): Answer } },
    message: Buffer,
    { signal, within }: Limits = {},
  ): Promise<Answer> {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason);
      let answer: Answer | undefined;
      const listener: Listener = {
        message: (bytes) => (answer = method.answer.decode(bytes)),
        ended(error) {
          clearTimeout(timer);
          signal?.removeEventListener('abort', abort);
          if (!error && answer !== undefined) resolve(answer);
          else if (signal?.aborted) reject(signal.reason);
          else reject(error ?? new CallError(CODES.UNIMPLEMENTED, 'the response is empty'));
        },
      };
      const call = this.start(method.path, listener, { within });
      const timer = within === undefined ? undefined : setTimeout(() => call.cancel(timedOut()), within);
      const abort = () => call.cancel();
      signal?.addEventListener('abort', abort, { once: true });
      call.end(message);
    });
  }

  /** Whether the node responds to a health check. Any response counts, including NOT_SERVING or a refusal. */
  answers(limits: Limits): Promise<boolean> {
    return this.ask(HEALTH_CHECK, Buffer.alloc(0), limits).catch(
      (error: unknown) => error instanceof CallError && !UNANSWERED.includes(error.code),
    );
  }

  /** Sends one request and yields the responses. It reads from the network only while the caller waits. */
  async *read<Answer>(
    method: Method<any, Answer>,
    message: Buffer,
    { signal, opened }: { signal?: AbortSignal | undefined; opened(): void },
  ): AsyncGenerator<Answer, void> {
    signal?.throwIfAborted();
    const unread: Answer[] = [];
    let end: { error: CallError | undefined } | undefined;
    let wake = (): void => {};
    const call = this.start(method.path, {
      opened,
      message(bytes) {
        if (unread.push(method.answer.decode(bytes)) > 1) call.setPaused(true);
        wake();
      },
      ended(error) {
        end = { error };
        wake();
      },
    });
    const abort = () => call.cancel();
    signal?.addEventListener('abort', abort, { once: true });
    try {
      call.end(message);
      while (unread.length > 0 || !end) {
        signal?.throwIfAborted();
        if (unread.length > 0) yield unread.shift()!;
        else await new Promise<void>((resolve) => ((wake = resolve), call.setPaused(false)));
      }
      if (end.error) throw end.error;
    } finally {
      signal?.removeEventListener('abort', abort);
      abort();
    }
  }

  /** Begins a call, or throws `Unreachable`. */
  start(
    path: string,
    listener: Listener,
    { isBackground, within }: Pick<Limits, 'within'> & { isBackground?: boolean } = {},
  ): Call {
    if (!this.isUsable) throw new Unreachable(`the connection to ${this.#address} was closed`);
    const ended = (error: CallError | undefined): void => {
      this.#calls.delete(call);
      this.#background.delete(call);
      this.#settle();
      listener.ended(error);
    };
    // Whole seconds repeat, so header compression applies.
    const timeout = within === undefined ? undefined : `${Math.max(1, Math.ceil(within / 1_000))}S`;
    const stream = this.#session.request({ ':path': path, ...this.#headers, 'grpc-timeout': timeout });
    const lost = () =>
      this.#failure ??
      unavailable(
        this.#session.destroyed || !stream.rstCode
          ? 'the connection was closed'
          : `the stream was reset with HTTP/2 error ${stream.rstCode}`,
      );
    const call = new Call(stream, { ...listener, ended }, lost);
    this.#calls.add(call);
    if (isBackground) this.#background.add(call);
    this.#settle();
    return call;
  }

  /** Fails the calls that are in flight. */
  cancelCalls(): void {
    for (const call of this.#calls) call.cancel();
  }

  /** Closes the connection as soon as its calls have ended. */
  close(): void {
    this.#isClosing = true;
    for (const call of this.#background) call.end();
    this.#settle();
  }

  /** Keeps the process alive exactly while a call needs it, and completes `close`. */
  #settle(): this {
    if (this.#session.destroyed) return this;
    if (this.#calls.size > this.#background.size) this.#session.ref();
    else this.#session.unref();
    if (this.#isClosing && this.#calls.size === 0) {
      setImmediate(() => this.#session.destroy());
      setTimeout(() => this.#socket.destroy(), LINGER).unref();
    }
    return this;
  }
}

export function timedOut(): CallError {
  return new CallError(CODES.DEADLINE_EXCEEDED, 'the node did not respond in time');
}

function cannotConnect(address: string, cause?: NodeJS.ErrnoException): Unreachable {
  const why = cause?.code && cause.code !== 'ECONNREFUSED' ? `: ${cause.code}` : '';
  return new Unreachable(`cannot connect to ${address}${why}`, { cause });
}

function unavailable(details: string): CallError {
  return new CallError(CODES.UNAVAILABLE, details);
}
