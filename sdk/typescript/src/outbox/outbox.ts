// Submits a task inside the application's database transaction, by inserting its spec into the outbox table.
import { BROADCAST_MAX } from '../blobs/blobs.js';
import { callsOf, sharedClient, submissionOf, type Client, type SubmitOptions } from '../client.js';
import { hasSchema, nameOf, oneOff, refusal, type AnyType, type TypeOf } from '../drafts.js';
import { DTaskError, advised } from '../errors.js';
import type { Json } from '../json.js';
import { checkOptions, type Known } from '../options.js';
import { STEP_KEY, callerId, namespaceError, successorError, unnamedNamespace } from '../submit-checks.js';
import type { Submitted } from '../submitted.js';
import { millis, type Duration } from '../times.js';
import { drive, isThenable, settled, type Steps } from '../waiting.js';
import type { Draft } from '../wire/message.js';
import { TaskSpec } from '../wire/schema.js';
import { OutboxJob, type Locate } from './job.js';
import type { RelaySettings } from './relay.js';
import { INSERT, Table, isInTransaction, isSqlite } from './table.js';
import type { PostgresClient, PostgresPool, SqliteDatabase } from './table.js';

/** The cluster's limit for a payload, or for the payloads of a workflow. */
const PAYLOAD_MAX = 1 << 20;
/** A row must fit in one batch with the rest of its claim. */
const SPEC_MAX = 3 << 19;
/** The cluster's rule for an id that is not the idempotency key of a durable step. */
const ID = /^(?=.{1,128}$)([a-z0-9][a-z0-9-]{0,31}\/)?[A-Za-z0-9][\w.:-]*$/;
/** The cluster's rule for a type, queue, name or owner. */
const NAME = /^(?!\s)[^\p{Cc}\uFEFF]{0,128}(?<!\s)$/u;

export interface OutboxOptions {
  /** The database with the table `dtask_outbox`. The relay and `result` use it outside any transaction. */
  database: PostgresPool | SqliteDatabase;
  /** Its middleware, hooks and store apply, and the relay submits with it. Default: the environment's client. */
  client?: Client;
  /** How long a relay that has died keeps its rows from other relays, 1 s to 5 min. Default: 30 s. */
  lease?: Duration;
  /** How often an idle relay looks for rows, 10 ms to 5 min. Default: 250 ms. */
  poll?: Duration;
}

const OUTBOX: Known<OutboxOptions> = { database: true, client: true, lease: true, poll: true };

/** A task that is ready to be inserted into SQLite. */
export interface Prepared<Output = unknown> {
  /** Inserts the row in the open transaction of this connection. */
  insert(connection: SqliteDatabase): Submitted<Output>;
}

/** A row to insert. `taskId` is `id` with the process's namespace. */
type NewRow = { id: string; taskId: string; spec: Buffer; isIdChosen: boolean };

/** The parts of an outbox that a worker needs for its relay. */
export let relaySettingsOf: (outbox: Outbox) => RelaySettings;

/** Tasks that exist exactly if a database transaction commits. A worker with the option `outbox` relays them. */
export class Outbox {
  readonly #settings: RelaySettings;
  readonly #client: () => Client;

  static {
    relaySettingsOf = (outbox) => outbox.#settings;
  }

  constructor(options: OutboxOptions) {
    checkOptions('Outbox', options, OUTBOX);
    const table = new Table(options?.database);
    const [lease, poll] = [millis(options.lease ?? '30s'), millis(options.poll ?? '250ms')];
    if (!(lease >= 1_000 && poll >= 10 && Math.max(lease, poll) <= 300_000))
      throw new RangeError(
        `Outbox: lease must be 1s to 5m and poll 10ms to 5m, got ${lease}ms and ${poll}ms`,
      );
    this.#client = () => options.client ?? sharedClient();
    this.#settings = { table, calls: () => callsOf(this.#client()), lease, poll };
  }

  /** Creates the table and its index unless they exist. */
  createTable(): Promise<void> {
    return this.#settings.table.create();
  }

  /**
   * Inserts a task in the open transaction of a SQLite connection, and never commits. It returns or throws
   * synchronously, so it works inside `db.transaction(fn)`. For a task that has to wait first, use `prepare`.
   */
  submit<Input, Output>(
    connection: SqliteDatabase,
    type: TypeOf<Input, Output>,
    input: Input,
    options?: SubmitOptions,
  ): Submitted<Json<Output>>;
  /** Inserts a task in the open transaction of a `pg` client, and never commits. Await it before you commit. */
  submit<Input, Output>(
    connection: PostgresClient & { totalCount?: never },
    type: TypeOf<Input, Output>,
    input: Input,
    options?: SubmitOptions,
  ): Promise<Submitted<Json<Output>>>;
  submit(
    connection: SqliteDatabase | PostgresClient,
    type: AnyType,
    input: unknown,
    options: SubmitOptions = {},
  ) {
    if (isSqlite(connection)) return this.#submitNow(connection, type, input, options);
    if (typeof connection?.query === 'function' && !('totalCount' in connection))
      return this.#submitToPostgres(connection, type, input, options);
    throw new TypeError(
      'outbox.submit: pass the pg client or the SQLite connection that holds your transaction; ' +
        'a Pool would write outside it, so use the result of pool.connect()',
    );
  }

  /** Does the parts of a submit to SQLite that may wait: middleware, schemas, and storing a large input. */
  async prepare<Input, Output>(
    type: TypeOf<Input, Output>,
    input: Input,
    given: SubmitOptions = {},
  ): Promise<Prepared<Json<Output>>> {
    let row: NewRow | undefined;
    const job = await submissionOf(this.#client(), type, input, given, async (type, options, id) => {
      row = await drive(this.#rowOf(type, input, options, id));
      return this.#job(row, async () => undefined);
    });
    // Middleware may have answered without calling `next`.
    return { insert: (connection) => (row ? this.#insert(connection, row) : job) as never };
  }

  async #submitToPostgres(connection: PostgresClient, type: AnyType, input: unknown, given: SubmitOptions) {
    // The insert must run in the transaction that is open at this call. Comparing the two ids detects autocommit
    // mode, a wrapped pool, and a COMMIT or ROLLBACK that did not wait for this call.
    const [{ id: transaction }] = (await connection.query('SELECT txid_current()::text AS id')).rows;
    return submissionOf(this.#client(), type, input, given, async (type, options, id) => {
      const row = await drive(this.#rowOf(type, input, options, id));
      const [inserted] = (await connection.query(INSERT.postgres, [row.taskId, row.spec, transaction])).rows;
      if (!inserted) throw noTransaction();
      const { table } = this.#settings;
      return this.#job(row, async (signal) => {
        const status = await table.statusOf(transaction, signal);
        if (status === 'aborted') return 'rolled back';
        return status === 'in progress'
          ? { error: null }
          : table.find(BigInt(inserted.seq), row.taskId, signal);
      });
    });
  }

  /** Inserts before it returns or never, because the transaction may end as soon as it has returned. */
  #submitNow(connection: SqliteDatabase, type: AnyType, input: unknown, given: SubmitOptions): Submitted {
    const mustWait = () =>
      new TypeError(
        `outbox.submit: task ${nameOf(type)} cannot be inserted into SQLite at once, because it is a workflow, has a ` +
          'large input or an async schema, or middleware did not call next() at once; await outbox.prepare() ' +
          'before the transaction, and call insert() of its result inside',
      );
    let job: Submitted | undefined;
    let failure: unknown;
    let hasReturned = false;
    const chain = submissionOf(this.#client(), type, input, given, async (type, options, id) => {
      try {
        if (hasReturned) throw mustWait();
        const row = drive(this.#rowOf(type, input, options, id));
        if (!isThenable(row)) return (job = this.#insert(connection, row));
        row.catch(() => {});
        throw mustWait();
      } catch (error) {
        throw (failure = error);
      }
    });
    hasReturned = true;
    // The caller never sees this promise, so it learns only here about an error of the middleware itself.
    chain.catch((error: unknown) => {
      if (error !== failure)
        process.emitWarning(`submit middleware of task ${nameOf(type)} failed: ${String(error)}`);
    });
    if (job) return job;
    throw failure ?? mustWait();
  }

  #insert(connection: SqliteDatabase, row: NewRow): Submitted {
    if (!isSqlite(connection))
      throw new TypeError('insert: pass a SQLite connection; with pg, use outbox.submit');
    if (!isInTransaction(connection)) throw noTransaction();
    const [{ seq }] = connection.prepare(INSERT.sqlite).all(row.taskId, row.spec);
    return this.#job(row, async (signal) =>
      isInTransaction(connection)
        ? { error: null }
        : this.#settings.table.find(BigInt(seq), row.taskId, signal),
    );
  }

  #job({ id, spec, isIdChosen }: NewRow, locate: Locate): Submitted {
    return new OutboxJob(this.#client(), id, locate, isIdChosen ? spec : undefined);
  }

  *#rowOf(type: AnyType, input: unknown, options: SubmitOptions, generatedId: string): Steps<NewRow> {
    options.signal?.throwIfAborted();
    const id = options.id || generatedId;
    // The relay may run in no namespace, so the row must name its own.
    const namespace = process.env['DTASK_NAMESPACE'];
    const isStepKey = STEP_KEY.test(id);
    const taskId = namespace && !id.includes('/') && !isStepKey ? `${namespace}/${id}` : id;
    if (!isStepKey && !ID.test(taskId)) {
      const advice = 'use up to 128 letters, digits and . _ : -, starting with a letter or digit';
      throw advised('FIELD_INVALID', `the id ${JSON.stringify(id)} is invalid`, advice);
    }
    const place = { type: nameOf(type), name: 'input' };
    const draft = Object.assign(oneOff('submit', type, input, place, options), { id: taskId });
    checkFields(draft);
    const selected = unnamedNamespace(draft);
    if (selected) throw namespaceError(draft, selected);
    if (taskId === callerId()) throw successorError({ type: place.type });
    const error = hasSchema(type) && (yield* settled(refusal(type, input, place, draft)));
    if (error) throw error;
    const task = yield* settled(callsOf(this.#client()).blobs.offload(draft, options.signal));
    const spec = TaskSpec.encode(task);
    const check = (what: string, size: number, limit: number) => {
      if (size <= limit) return;
      const detail = `the ${what} of task ${place.type} has ${size} bytes, but the limit is ${limit}`;
      throw new DTaskError('PAYLOAD_TOO_LARGE', detail);
    };
    const payloads = [task, ...(task.steps ?? [])].reduce((sum, it) => sum + (it.payload?.length ?? 0), 0);
    check('input', payloads, task.broadcast ? BROADCAST_MAX : PAYLOAD_MAX);
    check('definition', spec.length, SPEC_MAX);
    return { id, taskId, spec, isIdChosen: id !== generatedId };
  }
}

/** Repeats the cluster's most common refusals, while the caller can still roll back. */
function checkFields(task: Draft<TaskSpec>): void {
  for (const field of ['type', 'queue', 'name', 'owner'] as const) {
    if (NAME.test(task[field] ?? '')) continue;
    const rule = 'use up to 128 characters, without control characters or surrounding spaces';
    throw new DTaskError('FIELD_INVALID', `the ${field} ${JSON.stringify(task[field])} is invalid; ${rule}`);
  }
  for (const [what, value, limit] of [
    ['the priority', task.priority ?? 0, 9],
    ['the number of tags', Object.keys(task.tags ?? {}).length, 32],
    ['the size of the unique key', Buffer.byteLength(task.unique ?? ''), 1 << 10],
  ] as const) {
    if (value > limit)
      throw new DTaskError('FIELD_INVALID', `${what} is ${value}, but the limit is ${limit}`);
  }
}

function noTransaction(): TypeError {
  const advice = 'call it after BEGIN and let it finish before COMMIT, or use client.submit';
  return new TypeError(
    `outbox.submit: the connection is not in a transaction, so nothing was inserted; ${advice}`,
  );
}
