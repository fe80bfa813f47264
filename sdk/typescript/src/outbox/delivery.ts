// Submits one batch of rows, so that the cluster accepts each task once.
//
// A row that was claimed before may have been accepted by a relay that then died. The cluster recognizes such a
// repeat if it is marked as a resend, but for only an hour, so `review` asks history first. The mark also covers a
// first try that a frozen relay sends after it.
import type { Calls } from '../calls.js';
import { DTaskError, errorOf, type Reason } from '../errors.js';
import { STEP_KEY } from '../submit-checks.js';
import { SubmitEncoded, TaskSpec } from '../wire/schema.js';
import { needsReview, review } from './review.js';
import type { Row, Table } from './table.js';

/** Why a row was not accepted. A row whose problem is not permanent is tried again. */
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
const OF_CONTENT: Reason[] = ['PAYLOAD_TOO_LARGE', 'BATCH_TOO_LARGE', 'FIELD_INVALID'];
/** The errors of a review that would also fail any submit. */
const OUTAGES: Reason[] = [
  'UNREACHABLE',
  'UNAVAILABLE',
  'NO_LEADER',
  'OUTCOME_UNKNOWN',
  'UNAUTHENTICATED',
  'WRONG_PORT',
];
const UNKNOWN =
  'OUTCOME_UNKNOWN: this row may have been submitted too long ago for the cluster to tell; ' +
  'delete the row if its task ran, and otherwise requeue it with tries = 0 and due_ms = 0';

interface Parsed extends Row {
  task: TaskSpec;
  /** Whether one of its `afterTask` was still in the table before it was sent. */
  hasPendingUpstream: boolean;
}

export class Delivery {
  readonly outcomes = new Map<bigint, Problem | 'accepted'>();
  readonly claimed = new Set<bigint>();
  /** Whether a request has failed as a whole, and not because of its row. */
  hasFailed = false;
  /** If false, the rows that need a review are skipped. */
  hasHistory = true;

  constructor(
    readonly calls: Calls,
    readonly table: Table,
    readonly lease: number,
    /** Aborted well before the claim expires. */
    readonly signal: AbortSignal,
    /** Throws if the claim may have expired. After a freeze, it does so before any timer has fired. */
    readonly checkLease: () => void,
  ) {}

  async run(rows: Row[]): Promise<void> {
    const reviewed = await Promise.all(rows.map((row) => this.#review(row)));
    // While the cluster is unavailable, a claim would only make the outcome of more rows unknown.
    if (this.hasFailed) return;
    // A claim renews a row's age, so it must closely follow the review.
    this.checkLease();
    const claimed = await this.table.claim(
      reviewed.filter((it) => it !== undefined),
      this.lease,
      this.signal,
    );
    // Each resend has a request of its own, so that a row which fails a whole request holds up no other.
    const resends: Promise<void>[] = [];
    const byId = new Map<string, Promise<void>>();
    for (const row of claimed) {
      this.claimed.add(row.seq);
      if (row.tries === 0) continue;
      const earlier = Promise.all([row.taskId, ...upstreamIds(row.task)].map((id) => byId.get(id)));
      resends.push(earlier.then(() => this.#send([row])));
      byId.set(row.taskId, resends.at(-1)!);
    }
    const firsts = claimed.filter(({ tries }) => tries === 0);
    await Promise.all([...resends, firsts.length > 0 && this.#send(firsts)]);
  }

  /** Returns the row if it is to be sent, and otherwise records its outcome. */
  async #review(row: Row): Promise<Parsed | undefined> {
    const { calls, signal, outcomes } = this;
    let task: TaskSpec;
    try {
      task = TaskSpec.decodeStrictly(row.spec);
      if (!task.id) throw new Error('it has no id');
    } catch (error) {
      const text = `FIELD_INVALID: the column spec does not hold a valid TaskSpec: ${(error as Error).message}`;
      return void outcomes.set(row.seq, { text, isPermanent: true });
    }
    if (needsReview(row) && !this.hasHistory) return undefined;
    try {
      const verdict = needsReview(row) ? await review(calls, row, task, signal) : 'send';
      if (verdict !== 'send')
        return void outcomes.set(
          row.seq,
          verdict === 'accepted' ? verdict : { text: UNKNOWN, isPermanent: true },
        );
      // A check after the refusal would miss an upstream that another relay has delivered in between.
      const ids = upstreamIds(task);
      const hasPendingUpstream = ids.length > 0 && (await this.table.hasEarlier(row.seq, ids, signal));
      return { ...row, task, hasPendingUpstream };
    } catch (error) {
      const { reason } = error as DTaskError;
      this.hasFailed ||= !reason || OUTAGES.includes(reason);
      this.hasHistory &&= reason !== 'HISTORY_UNAVAILABLE';
      return void outcomes.set(row.seq, { text: describe(error), isPermanent: reason === 'HISTORY_GAP' });
    }
  }

  /** Sends one resend, or any number of first tries. */
  async #send(rows: Parsed[]): Promise<void> {
    const { calls, signal, outcomes } = this;
    const retry = rows[0]!.tries !== 0;
    try {
      this.checkLease();
      const { results } = await calls.ask(SubmitEncoded, { tasks: rows.map(specOf), retry }, { signal });
      for (const [at, row] of rows.entries()) {
        const { error } = results[at]!;
        outcomes.set(row.seq, error ? outcomeOf(errorOf(error), row) : 'accepted');
      }
    } catch (error) {
      const isOfContent = error instanceof DTaskError && OF_CONTENT.includes(error.reason);
      this.hasFailed ||= !isOfContent;
      for (const { seq } of rows)
        outcomes.set(seq, { text: describe(error), isPermanent: retry && isOfContent });
    }
  }
}

/** A row counts as accepted, but the cluster refuses an id whose namespace the queue does not name. */
function specOf({ spec, task: { id, queue } }: Parsed): Uint8Array {
  if (!id.includes('/') || queue.includes('/') || STEP_KEY.test(id)) return spec;
  const qualified = `${id.slice(0, id.indexOf('/'))}/${queue || 'default'}`;
  // A later field replaces an earlier one, and the fields that this release does not know stay.
  return Buffer.concat([spec, TaskSpec.encode({ queue: qualified })]);
}

function outcomeOf(error: DTaskError, { hasPendingUpstream }: Parsed): Problem | 'accepted' {
  const { reason, retryAfter } = error;
  if (reason === 'DELETED') return 'accepted';
  // An unknown outcome without a delay needs a person: an hour later, the cluster would accept the task again.
  const mayPass =
    TEMPORARY.includes(reason) ||
    retryAfter !== undefined ||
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
