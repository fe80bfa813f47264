// One connection to one node: encrypted and with the token, if there is one.
import { Client, Metadata, connectivityState as states, credentials } from '@grpc/grpc-js';
import type { ChannelOptions, ClientDuplexStream, ClientReadableStream } from '@grpc/grpc-js';
import type { Access } from './access.js';
import type { Draft, Method } from './wire/message.js';

/** Every node's certificate has this name, whatever its address. */
const NODE = 'node.dtask.internal';
const MESSAGE_BYTES_MAX = 16 << 20;

/** A node that cannot be connected to. Nothing was said to it. */
export class Unreachable extends Error {}

/** How long a call may take, and who ends it sooner. */
export interface Limits {
  /** In milliseconds. */
  within?: number | undefined;
  signal?: AbortSignal | undefined;
}

export class Connection {
  readonly #client: Client;
  readonly #metadata = new Metadata();

  /** Connects within so many milliseconds, or is `Unreachable`. */
  static async open(
    address: string,
    access: Access | undefined,
    within: number,
    options: ChannelOptions = {},
  ): Promise<Connection> {
    const connection = new Connection(address, access, options);
    try {
      await connection.#stand(address, Date.now() + within);
      return connection;
    } catch (error) {
      connection.close();
      throw error;
    }
  }

  private constructor(address: string, access: Access | undefined, options: ChannelOptions) {
    const named = access?.authority ? { 'grpc.ssl_target_name_override': NODE } : {};
    const authority = access?.authority ? Buffer.from(access.authority) : null;
    this.#client = new Client(
      address,
      access ? credentials.createSsl(authority) : credentials.createInsecure(),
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
    return new Promise((resolve, reject) => {
      const { signal, within } = limits;
      if (signal?.aborted) return reject(signal.reason);
      const options = within === undefined ? {} : { deadline: Date.now() + within };
      const { path } = method;
      const call = this.#client.makeUnaryRequest<Buffer, Answer>(
        path,
        (encoded) => encoded,
        read(method),
        message,
        this.#metadata,
        options,
        (error, answer) => {
          signal?.removeEventListener('abort', abort);
          if (error) reject(signal?.aborted ? signal.reason : error);
          else resolve(answer!);
        },
      );
      const abort = () => call.cancel();
      signal?.addEventListener('abort', abort, { once: true });
    });
  }

  /** Many answers to one question. */
  read<Ask, Answer>(method: Method<Ask, Answer>, ask: Draft<Ask>): ClientReadableStream<Answer> {
    const { path } = method;
    return this.#client.makeServerStreamRequest(path, write(method), read(method), ask, this.#metadata);
  }

  /** A conversation. */
  converse<Ask, Answer>(method: Method<Ask, Answer>): ClientDuplexStream<Draft<Ask>, Answer> {
    return this.#client.makeBidiStreamRequest(method.path, write(method), read(method), this.#metadata);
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
      await new Promise<void>((resolve, reject) => {
        channel.watchConnectivityState(state, until, (late) => {
          if (late) reject(new Unreachable(`${address} is not responding`));
          else resolve();
        });
      });
    }
  }
}

function write<Ask>(method: Method<Ask, unknown>): (message: Draft<Ask>) => Buffer {
  return (message) => method.ask.encode(message);
}

function read<Answer>(method: Method<never, Answer> | Method<any, Answer>): (bytes: Buffer) => Answer {
  return (bytes) => method.answer.decode(bytes);
}
