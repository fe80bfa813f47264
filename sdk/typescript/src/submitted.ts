// The handle that a submit returns.
import type { CallOptions } from './calls.js';
import type { Client, ResultOptions } from './client.js';
import type { SendOptions, SendOutcome } from './durable/journal.js';
import type { Progress } from './views.js';

/** An accepted task. */
export class Submitted<Output = unknown> {
  /** The id of the task. If another task holds the `unique` key, it is the id of that task. */
  readonly id: string;
  /** False if the same task had been accepted before, or if another task holds the `unique` key. */
  readonly created: boolean;
  readonly #client: Client;
  readonly #read: (options?: ResultOptions) => Promise<Output>;

  constructor(
    client: Client,
    { id, created }: { id: string; created: boolean },
    read = (options?: ResultOptions): Promise<Output> => client.result<Output>(id, options),
  ) {
    this.#client = client;
    this.#read = read;
    this.id = id;
    this.created = created;
  }

  /**
   * Waits for the task to finish, and returns its result or throws `TaskFailed`. If the run that the submit
   * created has succeeded, the first call may return its result although another process has since run the task
   * again or deleted it. `Client.result` always reads the latest run.
   */
  result(options?: ResultOptions): Promise<Output> {
    return this.#read(options);
  }

  /** Waits for a workflow's end and returns the result of its final step. See `Client.lastResult`. */
  lastResult<Last = unknown>(options?: ResultOptions): Promise<Last> {
    return this.#client.lastResult<Last>(this.id, options);
  }

  /** Sends an event to the run of a durable task. See `Client.send`. */
  send(name: string, value?: unknown, options?: SendOptions): Promise<SendOutcome> {
    return this.#client.send(this.id, name, value, options);
  }

  /** The progress of the task's latest attempt, or `undefined` if that has reported none. */
  progress<Data = unknown>(options?: CallOptions): Promise<Progress<Data> | undefined> {
    return this.#client.progress<Data>(this.id, options);
  }
}
