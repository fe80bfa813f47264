// One connection to one node: encrypted and with the token, if there is one.
import type { Socket } from 'node:net';
import { Client, Metadata, connectivityState as states, credentials, status as codes } from '@grpc/grpc-js';
import type {
  ChannelCredentials,
  ChannelOptions,
  ClientDuplexStream,
  ClientReadableStream,
  ServiceError,
} from '@grpc/grpc-js';
import type { Access } from './access.js';
import { outageEnds } from './outage.js';
import type { Draft, Method } from './wire/message.js';

/** Every node's certificate has this name, whatever its address. */
const NODE = 'node.dtask.internal';
const MESSAGE_BYTES_MAX = 16 << 20;
const HEALTH_CHECK = '/grpc.health.v1.Health/Check';
/** Statuses that gRPC produces without a response from the node. */
const UNANSWERED = [codes.UNAVAILABLE, codes.DEADLINE_EXCEEDED, codes.CANCELLED];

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
  readonly #client: Client;
  readonly #metadata = new Metadata();
  readonly #handshakes = new Handshakes();
  readonly #calls = new Set<{ cancel(): void }>();

  /** Connects within so many milliseconds, or is `Unreachable`. */
  static async open(
    address: string,
    access: Access | undefined,
    within: number,
    options: ChannelOptions = {},
    signal?: AbortSignal,
  ): Promise<Connection> {
    const connection = new Connection(address, access, options);
    const close = () => connection.close();
    signal?.addEventListener('abort', close);
    const done = new AbortController();
    // After an outage, a new attempt is faster than one that waits to send its first packet again.
    let isOvertaken = false;
    void outageEnds(address, done.signal).then((hasEnded) => {
      isOvertaken = hasEnded && !connection.#handshakes.hasBegun;
      if (isOvertaken) close();
    });
    try {
      await connection.#stand(address, Date.now() + within);
      return connection;
    } catch (error) {
      connection.close();
      connection.#handshakes.abandon();
      if (!isOvertaken || signal?.aborted) throw error;
    } finally {
      done.abort();
      signal?.removeEventListener('abort', close);
    }
    return Connection.open(address, access, within, options, signal);
  }

  private constructor(address: string, access: Access | undefined, options: ChannelOptions) {
    const named = access?.authority ? { 'grpc.ssl_target_name_override': NODE } : {};
    const authority = access?.authority ? Buffer.from(access.authority) : null;
    this.#client = new Client(
      address,
      this.#handshakes.observe(access ? credentials.createSsl(authority) : credentials.createInsecure()),
      {
        'grpc.max_receive_message_length': MESSAGE_BYTES_MAX,
        'grpc.max_send_message_length': MESSAGE_BYTES_MAX,
        // Whether a call may be sent again is decided where its meaning is known.
        'grpc.enable_retries': 0,
        'grpc.enable_http_proxy': 0,
        // Another connection's failure says nothing about this one.
        'grpc.use_local_subchannel_pool': 1,
        ...named,
        ...options,
      },
    );
    if (access) this.#metadata.set('authorization', `Bearer ${access.token}`);
    const namespace = process.env['DTASK_NAMESPACE'];
    if (namespace) this.#metadata.set('dtask-namespace', namespace);
  }

  /** One answer to one question, which is encoded already: what is wrong with it is not the connection's. */
  ask<Answer>(method: Method<any, Answer>, message: Buffer, limits: Limits = {}): Promise<Answer> {
    return this.#unary(method.path, message, read(method), limits);
  }

  /** Whether the node responds to a health check. Any response counts, including NOT_SERVING or a refusal. */
  answers(limits: Limits): Promise<boolean> {
    return this.#unary(HEALTH_CHECK, Buffer.alloc(0), () => true, limits).catch(
      (error: ServiceError) => !limits.signal?.aborted && !UNANSWERED.includes(error.code),
    );
  }

  /** Fails the unary calls and server streams that are in flight. */
  cancelCalls(): void {
    for (const call of this.#calls) call.cancel();
  }

  #unary<Answer>(
    path: string,
    message: Buffer,
    decode: (bytes: Buffer) => Answer,
    limits: Limits,
  ): Promise<Answer> {
    return new Promise((resolve, reject) => {
      const { signal, within } = limits;
      if (signal?.aborted) return reject(signal.reason);
      const options = within === undefined ? {} : { deadline: Date.now() + within };
      const call = this.#client.makeUnaryRequest<Buffer, Answer>(
        path,
        (encoded) => encoded,
        decode,
        message,
        this.#metadata,
        options,
        (error, answer) => {
          this.#calls.delete(call);
          signal?.removeEventListener('abort', abort);
          if (error) reject(signal?.aborted ? signal.reason : error);
          else resolve(answer!);
        },
      );
      this.#calls.add(call);
      const abort = () => call.cancel();
      signal?.addEventListener('abort', abort, { once: true });
    });
  }

  /** Many answers to one question. */
  read<Ask, Answer>(method: Method<Ask, Answer>, ask: Draft<Ask>): ClientReadableStream<Answer> {
    const { path } = method;
    const stream = this.#client.makeServerStreamRequest(
      path,
      write(method),
      read(method),
      ask,
      this.#metadata,
    );
    this.#calls.add(stream);
    return stream.once('status', () => this.#calls.delete(stream));
  }

  /** A conversation. The caller encodes the messages that it writes. */
  converse<Ask, Answer>(method: Method<Ask, Answer>): ClientDuplexStream<Buffer, Answer> {
    return this.#client.makeBidiStreamRequest(
      method.path,
      (encoded: Buffer) => encoded,
      read(method),
      this.#metadata,
    );
  }

  close(): void {
    this.#client.close();
  }

  async #stand(address: string, until: number): Promise<void> {
    const channel = this.#client.getChannel();
    for (;;) {
      const state = channel.getConnectivityState(true);
      if (state === states.READY) return;
      if (state === states.TRANSIENT_FAILURE) throw new Unreachable(`cannot connect to ${address}`);
      if (state === states.SHUTDOWN) throw new Unreachable(`${address} is not responding`);
      await new Promise<void>((resolve, reject) => {
        channel.watchConnectivityState(state, until, (late) => {
          if (late) reject(new ConnectTimeout(`${address} is not responding`));
          else resolve();
        });
      });
    }
  }
}

/**
 * The socket of one connection attempt. grpc-js does not close a socket that is still in its handshake, so
 * a frozen node would keep the process from exiting. Only its experimental connector interface exposes it.
 */
class Handshakes {
  #socket: Socket | undefined;
  #isAbandoned = false;

  /** Whether the TCP connection is established. */
  get hasBegun(): boolean {
    return this.#socket !== undefined;
  }

  observe(secured: ChannelCredentials): ChannelCredentials {
    const create = secured._createSecureConnector?.bind(secured);
    if (!create) return secured;
    secured._createSecureConnector = (...parameters) => {
      const connector = create(...parameters);
      const connect = connector.connect.bind(connector);
      connector.connect = (socket) => {
        this.#socket = socket;
        // After a rejection, grpc-js destroys the socket.
        return this.#isAbandoned ? Promise.reject(new Error('abandoned')) : connect(socket);
      };
      return connector;
    };
    return secured;
  }

  abandon(): void {
    this.#isAbandoned = true;
    this.#socket?.destroy();
  }
}

function write<Ask>(method: Method<Ask, unknown>): (message: Draft<Ask>) => Buffer {
  return (message) => method.ask.encode(message);
}

function read<Answer>(method: Method<never, Answer> | Method<any, Answer>): (bytes: Buffer) => Answer {
  return (bytes) => method.answer.decode(bytes);
}
