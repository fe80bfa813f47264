// Streams the status changes of tasks and runs, and resumes after the last one when a connection is lost.
import { CALL, type CallOptions, type Calls } from './calls.js';
import { advised } from './errors.js';
import { checkOptions, type Known } from './options.js';
import { sleep } from './timers.js';
import { date } from './times.js';
import type { TaskStatus } from './views.js';
import { TaskService as service, type Event } from './wire/schema.js';

export interface EventOptions extends CallOptions {
  /** Only the events of tasks in this queue. */
  queue?: string;
  /** Starts after the event with this cursor. By default, the stream has only new events. */
  after?: number;
}

/** A status change of a task, or of one of its runs. Changes in quick succession may be merged into the last. */
export interface StatusEvent {
  missed: false;
  cursor: number;
  taskId: string;
  type: string;
  queue: string;
  /** The run that changed, or `undefined` if the event is about the task itself. */
  run: number | undefined;
  status: TaskStatus;
  deleted: boolean;
  at: Date;
}

/** The cluster no longer has the changes up to `cursor`. List the tasks again to catch up. */
export interface MissedEvents {
  missed: true;
  cursor: number;
}

export interface Events extends AsyncGenerator<StatusEvent | MissedEvents, void> {
  /** Resolves once the start of the stream is fixed. Every later change is delivered. */
  readonly ready: Promise<void>;
}

const EVENTS: Known<EventOptions> = { queue: true, after: true, ...CALL };
/** A node that has no leader does not return its cursor, so it is asked again after this many milliseconds. */
const CURSOR_WAIT = 5_000;
const CURSOR_TRIES = 6;
const REOPEN_PAUSE = 50;
/** Unlike an empty filter, this keeps to the client's namespace. */
const ALL_QUEUES = '*';

export function watchEvents(calls: Calls, options: EventOptions = {}): Events {
  checkOptions('events', options, EVENTS);
  const { queue, after, signal } = options;
  if (queue === '')
    throw new TypeError('events: queue is empty; pass a name, or leave it out for all queues');
  const start = after === undefined ? currentCursor(calls, options) : Promise.resolve(after);
  const ready = start.then(() => {});
  // The iterator throws the same error.
  ready.catch(() => {});
  async function* read(): AsyncGenerator<StatusEvent | MissedEvents, void> {
    let cursor = await start;
    // A node that shuts down may end the stream without an error.
    for (; ; await sleep(REOPEN_PAUSE)) {
      const request = () => ({ queue: queue ?? ALL_QUEUES, after: cursor });
      for await (const { events } of calls.read(service.watchEvents, request, { signal })) {
        for (const event of events) {
          signal?.throwIfAborted();
          cursor = event.cursor;
          yield eventOf(event);
        }
      }
    }
  }
  return Object.assign(read(), { ready });
}

/**
 * The cursor of the latest change. Without it, a stream that breaks before its first event could not resume.
 * A node answers a cursor from the future with a `missed` event that has the current one.
 */
async function currentCursor(calls: Calls, { queue, signal }: EventOptions): Promise<number> {
  // An access token that is limited to some queues must name one.
  const request = () => ({ queue: queue ?? ALL_QUEUES, after: Number.MAX_SAFE_INTEGER });
  for (let tries = 0; tries < CURSOR_TRIES; tries++) {
    const timeout = AbortSignal.timeout(CURSOR_WAIT);
    const either = signal ? AbortSignal.any([signal, timeout]) : timeout;
    try {
      for await (const { events } of calls.read(service.watchEvents, request, { signal: either })) {
        if (events[0]) return events[0].cursor;
      }
    } catch (error) {
      if (error !== timeout.reason) throw error;
    }
  }
  const advice = `check that a cluster with a leader is running at ${calls.cluster.servers.join(', ')}`;
  throw advised('UNREACHABLE', 'no node started the event stream in time', advice);
}

function eventOf(event: Event): StatusEvent | MissedEvents {
  const { missed, cursor, taskId, type, queue, run, status, deleted, at } = event;
  if (missed) return { missed, cursor };
  return {
    missed,
    cursor,
    taskId,
    type,
    queue,
    run,
    status: status as TaskStatus,
    deleted,
    at: date(at ?? 0),
  };
}
