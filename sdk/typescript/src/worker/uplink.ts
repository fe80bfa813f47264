// Counts the bytes of a session that the leader has not confirmed. The response to a heartbeat confirms
// everything that was sent before it, and cannot arrive until all of that has crossed the link.

/** Reports are held back while this much is unconfirmed, so that heartbeats never wait behind a backlog. */
const WINDOW_BYTES = 512 << 10;
/** The slowest upload rate that a heartbeat is given time for: 0.8 Mbit/s. */
const BYTES_PER_MS = 100;

/** A heartbeat's place in the stream. */
export interface Mark {
  /** The bytes sent before it. */
  offset: number;
  /** The milliseconds that the unconfirmed bytes before it may take. */
  transfer: number;
}

export class Uplink {
  #sent = 0;
  #marked = 0;
  #confirmed = 0;

  get isFull(): boolean {
    return this.#sent - this.#confirmed >= WINDOW_BYTES;
  }

  /** Whether a whole window has been sent since the last heartbeat. */
  get needsHeartbeat(): boolean {
    return this.#sent - this.#marked >= WINDOW_BYTES;
  }

  /** The milliseconds that the unconfirmed bytes may take. */
  get transfer(): number {
    return (this.#sent - this.#confirmed) / BYTES_PER_MS;
  }

  count(bytes: number): void {
    this.#sent += bytes;
  }

  /** Call this before sending a heartbeat. */
  mark(): Mark {
    this.#marked = this.#sent;
    return { offset: this.#sent, transfer: this.transfer };
  }

  confirm({ offset }: Mark): void {
    this.#confirmed = offset;
  }
}
