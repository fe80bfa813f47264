// One gRPC call on a stream of `node:http2`: the framing of its messages, and its status.
import { constants, type ClientHttp2Stream, type IncomingHttpHeaders } from 'node:http2';
import { unescape } from 'node:querystring';
import { setImmediate } from './timers.js';

export const MESSAGE_BYTES_MAX = 16 << 20;
/** Each message begins with a flag byte and its length. */
const PREFIX_BYTES = 5;

/** The gRPC status codes that the SDK produces or acts on. */
export const CODES = {
  CANCELLED: 1,
  UNKNOWN: 2,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  OUT_OF_RANGE: 11,
  UNIMPLEMENTED: 12,
  INTERNAL: 13,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
} as const;

/** For a response without a gRPC status, such as a proxy's. */
const CODE_OF_HTTP_STATUS: Record<string, number> = {
  400: CODES.INTERNAL,
  401: CODES.UNAUTHENTICATED,
  403: CODES.PERMISSION_DENIED,
  404: CODES.UNIMPLEMENTED,
  413: CODES.OUT_OF_RANGE,
  429: CODES.UNAVAILABLE,
  502: CODES.UNAVAILABLE,
  503: CODES.UNAVAILABLE,
  504: CODES.UNAVAILABLE,
};
/** The statuses below 500 by which a proxy reports a timeout, overload or a closed connection. */
const PASSING_HTTP_STATUSES = [408, 429, 499];
const GRPC = 'application/grpc';

/** A call that has ended with another status than OK. */
export class CallError extends Error {
  /** Whether the server or a proxy has rejected the request. A proxy may have passed it on first. */
  isRejected = false;

  constructor(
    readonly code: number,
    readonly details: string,
    /** The encoded `google.rpc.Status`, if the server sent one. */
    readonly status?: Uint8Array,
  ) {
    super(`gRPC status ${code}: ${details}`);
  }
}

export interface Listener {
  /** The server has accepted the call. */
  opened?(): void;
  /** If this throws, the call fails. */
  message(bytes: Buffer): void;
  /** Called once, and nothing is called afterward. */
  ended(error: CallError | undefined): void;
}

export class Call {
  readonly #stream: ClientHttp2Stream;
  #listener: Listener | undefined;
  #isCancelled = false;
  /** The bytes that are not a whole message yet, and how many it takes to get further. */
  #chunks: Buffer[] = [];
  #buffered = 0;
  #needed = PREFIX_BYTES;

  /** `lost` gives the error for a stream that ends without a status. */
  constructor(stream: ClientHttp2Stream, listener: Listener, lost: () => CallError) {
    this.#stream = stream;
    this.#listener = listener;
    let trailers: IncomingHttpHeaders | undefined;
    let hasResponse = false;
    const broken = (): CallError => {
      if (hasResponse || stream.rstCode !== constants.NGHTTP2_REFUSED_STREAM) return lost();
      const error = new CallError(CODES.UNAVAILABLE, 'the server refused the stream (REFUSED_STREAM)');
      return Object.assign(error, { isRejected: true });
    };
    const cut = () =>
      this.#buffered > 0
        ? new CallError(CODES.INTERNAL, 'invalid response: a message is cut short')
        : undefined;
    stream.on('response', (headers) => {
      const http = Number(headers[':status']);
      const type = headers['content-type'] ?? GRPC;
      hasResponse = true;
      if (headers['grpc-status'] !== undefined) {
        const error = errorIn(headers);
        if (error)
          error.isRejected = error.code === CODES.RESOURCE_EXHAUSTED || error.code === CODES.OUT_OF_RANGE;
        return this.#finish(error);
      }
      if (http === 200 && type.startsWith(GRPC)) return this.#listener?.opened?.();
      const details = `HTTP status ${http}${http === 200 ? ` with ${type} instead of gRPC` : ''}`;
      const error = new CallError(CODE_OF_HTTP_STATUS[http] ?? CODES.UNKNOWN, details);
      error.isRejected = http < 500 && !PASSING_HTTP_STATUSES.includes(http);
      this.cancel(error);
    });
    stream.on('trailers', (headers: IncomingHttpHeaders) => (trailers = headers));
    stream.on('data', (chunk: Buffer) => this.#receive(chunk));
    stream.on('end', () => this.#finish(trailers ? (errorIn(trailers) ?? cut()) : broken()));
    stream.on('close', () => this.#listener && this.#finish((trailers && errorIn(trailers)) ?? broken()));
    // `close` follows.
    stream.on('error', () => {});
  }

  /** Sends one message, which is the concatenation of `parts`. */
  write(...parts: Uint8Array[]): void {
    if (!this.#isCancelled && this.#stream.writable) this.#stream.write(frame(parts));
  }

  /** Sends a last message, if there is one, and closes this side of the call. */
  end(message?: Uint8Array): void {
    if (!this.#isCancelled && this.#stream.writable) this.#stream.end(message && frame([message]));
  }

  /** Stops or continues reading from the network. */
  setPaused(isPaused: boolean): void {
    if (isPaused) this.#stream.pause();
    else this.#stream.resume();
  }

  cancel(error?: CallError): void {
    if (!this.#listener) return;
    this.#isCancelled = true;
    // Node runs a stream's events, and the promises that they settle, while nghttp2 is reading a frame.
    // A reset at that moment frees the stream, and nghttp2 then writes to the freed memory.
    setImmediate(() => this.#stream.close(constants.NGHTTP2_CANCEL));
    this.#finish(error ?? new CallError(CODES.CANCELLED, 'the call was cancelled'));
  }

  #finish(error: CallError | undefined): void {
    const listener = this.#listener;
    if (!listener) return;
    this.#listener = undefined;
    this.end();
    // A stream with unread data is never released.
    this.#stream.resume();
    listener.ended(error);
  }

  #receive(chunk: Buffer): void {
    if (!this.#listener) return;
    this.#chunks.push(chunk);
    this.#buffered += chunk.length;
    if (this.#buffered < this.#needed) return;
    let rest = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks);
    try {
      for (;;) {
        this.#needed = PREFIX_BYTES + (rest.length < PREFIX_BYTES ? 0 : lengthIn(rest));
        if (rest.length < this.#needed) break;
        this.#listener?.message(rest.subarray(PREFIX_BYTES, this.#needed));
        rest = rest.subarray(this.#needed);
      }
    } catch (error) {
      this.cancel(new CallError(CODES.INTERNAL, `invalid response: ${(error as Error).message}`));
    }
    this.#chunks = rest.length > 0 ? [rest] : [];
    this.#buffered = rest.length;
  }
}

function frame(parts: Uint8Array[]): Buffer {
  const bytes = Buffer.concat([Buffer.alloc(PREFIX_BYTES), ...parts]);
  bytes.writeUInt32BE(bytes.length - PREFIX_BYTES, 1);
  return bytes;
}

function lengthIn(prefix: Buffer): number {
  const length = prefix.readUInt32BE(1);
  if (prefix[0] === 0 && length <= MESSAGE_BYTES_MAX) return length;
  throw new RangeError(`the message is compressed or exceeds ${MESSAGE_BYTES_MAX} bytes`);
}

function errorIn(trailers: IncomingHttpHeaders): CallError | undefined {
  const { 'grpc-status': code, 'grpc-message': text = '', 'grpc-status-details-bin': status } = trailers;
  if (code === '0') return undefined;
  const details = unescape(String(text));
  return new CallError(Number(code) || CODES.UNKNOWN, details, Buffer.from(String(status ?? ''), 'base64'));
}
