// Submits the rows of one claim, so that the cluster accepts each task once.
//
// The first claim of a row sends it as an ordinary submit. After a later claim, the task may exist already. The
// cluster remembers an id for only an hour, so the relay looks in history first, and then sends the row marked as
// a resend. That mark also covers a first try that a frozen relay sends after it.
import { isDeepStrictEqual } from 'node:util';
import type { Calls } from '../calls.js';
import { DTaskError, errorOf, type Reason } from '../errors.js';
import { ignore } from '../schedules.js';
import { wallClock } from '../timers.js';
import { SubmitEncoded, TaskService as service, TaskSpec } from '../wire/schema.js';
import type { Row, Table } from './table.js';

/** Why a row was not accepted. A row whose problem is not permanent is claimed again. */
export interface Problem {
  text: string;
  isPermanent: boolean;
}

/** The refusals of one task that may pass. */
const TEMPORARY: Reason[] = [
  'QUEUE_FULL',
  'NO_LEADER',
  'UNAVAILABLE',
  'HISTORY_UNAVAILABLE',
  'FEATURE_LEVEL_TOO_LOW',
  'INTERNAL',
];
/** The errors of a request for one row that are due to that row. Others, as for an expired token, may pass. */
const OF_CONTENT: Reason[] = ['PAYLOAD_TOO_LARGE', 'BATCH_TOO_LARGE', 'FIELD_INVALID', 'HISTORY_GAP'];
const GENERATED_ID = /(^|\/)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;
/** The cluster's deduplication window in milliseconds, less 10 minutes for a difference between the clocks. */
const RESERVED = 50 * 60_000;
const AMBIGUOUS =
  'OUTCOME_UNKNOWN: a task with this id finished too long ago to tell whether it came from this row; ' +
  'delete the row if it did, and otherwise requeue it with tries = 0';

interface Parsed extends Row {
  task: TaskSpec;
  /** Whether one of its `afterTask` was still in the table before it was sent. */
  hasPendingUpstream: boolean;
}

export class Delivery {
  /** The outcome of each row. An accepted row has no problem. */
  readonly outcomes = new Map<bigint, Problem | undefined>();

  constructor(
    readonly calls: Calls,
    readonly table: Table,
    /** Aborted well before the claim expires. */
    readonly signal: AbortSignal,
    /** Throws if the claim may have expired. After a freeze, it does so before any timer has fired. */
    readonly checkLease: () => void,
  ) {}

  async run(rows: Row[]): Promise<void> {
    const firsts: Parsed[] = [];
    // Each resend has requests of its own, so that a row which fails a whole request holds up no other.
    const resends: Promise<void>[] = [];
    const byId = new Map<string, Promise<void>>();
    for (const claimed of rows) {
      const row = await this.#parse(claimed);
      if (row?.tries === 1) firsts.push(row);
      if (!row || row.tries === 1) continue;
      const earlier = Promise.all([row.taskId, ...upstreamIds(row.task)].map((id) => byId.get(id)));
      resends.push(earlier.then(() => this.#send([row])));
      byId.set(row.taskId, resends.at(-1)!);
    }
    await Promise.all([...resends, firsts.length > 0 && this.#send(firsts)]);
  }

  async #parse(row: Row): Promise<Parsed | undefined> {
    let task: TaskSpec;
    try {
      task = TaskSpec.decode(row.spec);
      if (!task.id) throw new Error('it has no id');
    } catch (error) {
      const text = `FIELD_INVALID: the column spec does not hold a valid TaskSpec: ${(error as Error).message}`;
      return void this.outcomes.set(row.seq, { text, isPermanent: true });
    }
    // A check after the refusal would miss an upstream that another relay has delivered in between.
    const ids = upstreamIds(task);
    const hasPendingUpstream = ids.length > 0 && (await this.table.hasEarlier(row.seq, ids, this.signal));
    return { ...row, task, hasPendingUpstream };
  }

  /** Sends one resend, or any number of first tries. */
  async #send(rows: Parsed[]): Promise<void> {
    const { calls, signal, outcomes } = this;
    const retry = rows[0]!.tries > 1;
    try {
      const found = retry && (await this.#lookUp(rows[0]!.task));
      if (found === 'accepted') return void outcomes.set(rows[0]!.seq, undefined);
      if (found === 'ambiguous')
        return void outcomes.set(rows[0]!.seq, { text: AMBIGUOUS, isPermanent: true });
      this.checkLease();
      const { results } = await calls.ask(
        SubmitEncoded,
        { tasks: rows.map((it) => it.spec), retry },
        { signal },
      );
      for (const [at, row] of rows.entries()) {
        const { error } = results[at]!;
        outcomes.set(row.seq, error ? problemOf(errorOf(error), row) : undefined);
      }
    } catch (error) {
      const isPermanent = retry && error instanceof DTaskError && OF_CONTENT.includes(error.reason);
      for (const { seq } of rows) outcomes.set(seq, { text: describe(error), isPermanent });
    }
  }

  /** Looks for a row's task. If it is `undecided`, the cluster can decide a resend. Rejects if history cannot tell. */
  async #lookUp(spec: TaskSpec): Promise<'accepted' | 'ambiguous' | 'undecided'> {
    // If the id is invalid or forbidden, the resend is refused too.
    const get = (method: typeof service.getTask) =>
      this.calls
        .ask(method, { id: spec.id }, { signal: this.signal })
        .catch(ignore('NOT_FOUND', 'FIELD_INVALID', 'FORBIDDEN'));
    const live = await get(service.getTask);
    const task =
      live ??
      (await get(service.getDeletedTask).catch((error: DTaskError) =>
        // Without a delay, this error means that the cluster has no history database.
        error.reason === 'HISTORY_UNAVAILABLE' && !error.retryAfter ? undefined : Promise.reject(error),
      ));
    if (!task) return 'undecided';
    if (GENERATED_ID.test(spec.id) && (task.revision > 1 || isDeepStrictEqual(workOf(task), workOf(spec))))
      return 'accepted';
    // The application may have reused an id of its own that is free by now. Either guess could be wrong.
    const endedAt = task.finishedAt ?? (live ? Infinity : task.updatedAt);
    return wallClock() - endedAt / 1_000 > RESERVED ? 'ambiguous' : 'undecided';
  }
}

function workOf({ type, payload, steps }: Pick<TaskSpec, 'type' | 'payload' | 'steps'>): unknown {
  return (steps.length > 0 ? steps : [{ type, payload }]).map((it) => [it.type, Buffer.from(it.payload)]);
}

function problemOf(error: DTaskError, { hasPendingUpstream }: Parsed): Problem | undefined {
  const { reason, retryAfter } = error;
  if (reason === 'DELETED') return undefined;
  // An unknown outcome without a delay needs a person: an hour later, the cluster would accept the task again.
  const mayPass =
    TEMPORARY.includes(reason) ||
    (reason === 'OUTCOME_UNKNOWN' && retryAfter !== undefined) ||
    (reason === 'UPSTREAM_UNKNOWN' && hasPendingUpstream);
  return { text: describe(error), isPermanent: !mayPass };
}

/** The ids that the rows of a task's upstreams may have: with and without the task's namespace. */
function upstreamIds({ id, afterTask }: TaskSpec): string[] {
  const namespace = id.slice(0, id.indexOf('/') + 1);
  // The cluster refuses a longer list or a NUL, and so would the database.
  const valid = afterTask.slice(0, 100).filter((it) => !it.includes('\0'));
  return valid.flatMap((it) => [it, namespace + it]);
}

export function describe(error: unknown): string {
  return error instanceof DTaskError ? `${error.reason}: ${error.message}` : String(error);
}
