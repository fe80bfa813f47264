// Filters that select tasks, and the actions that change all selected tasks.
import { randomUUID } from 'node:crypto';
import { CALL, type CallOptions, type Calls } from './calls.js';
import { advised, errorOf, type DTaskError } from './errors.js';
import { checkOptions, defined, type Known } from './options.js';
import { incomplete } from './pages.js';
import { POLICIES } from './task-fields.js';
import { micros, optional, type Moment } from './times.js';
import type { TaskStatus } from './views.js';
import type { Draft } from './wire/message.js';
import { TaskService as service, type ListTasksRequest } from './wire/schema.js';

/** Selects the tasks that match every property. */
export interface Selection {
  status?: TaskStatus | TaskStatus[];
  type?: string;
  queue?: string;
  name?: string;
  owner?: string;
  tags?: Record<string, string>;
  /** The start of a task's id or name. */
  prefix?: string;
  createdAfter?: Moment;
  createdBefore?: Moment;
  /** `true` selects schedules that have not ended, and `false` selects one-off tasks. */
  recurring?: boolean;
  /** Only schedules that failed since they last succeeded. */
  failing?: boolean;
  /** Text in the latest error, in any case. */
  error?: string;
  /** The id that `dtask errors` shows for the error of the latest attempt. */
  errorGroup?: string;
  exitCode?: number;
  /** The worker of the latest attempt. */
  worker?: string;
  finishedAfter?: Moment;
  finishedBefore?: Moment;
  /** Values in the input by their paths, such as `{ 'order.id': 7 }`. */
  payloadFields?: Record<string, string | number | bigint | boolean | null>;
}

export type BulkAction = 'cancel' | 'retry' | 'delete' | 'erase' | 'pause' | 'resume';

export interface BulkOptions extends CallOptions {
  /** Only counts the tasks, for up to 20 seconds. */
  dryRun?: boolean;
  /** Changes at most this many tasks per second. */
  rate?: number;
  /**
   * Called and awaited before the first change and after each request, except in a dry run. An exception from
   * it stops the action.
   */
  onProgress?: (processed: number, total: number) => unknown;
  /** For `delete`: also stops and deletes running tasks. */
  cancel?: boolean;
  /** For `pause`: explains the pause. */
  note?: string;
  /** For `resume`: whether the fire times that passed during the pause run. Default: `skip`. */
  missed?: 'skip' | 'run';
}

export interface BulkResult {
  /** The number of selected tasks. */
  matched: number;
  /** The numbers of tasks for which the action succeeded and failed. */
  done: number;
  refused: number;
  /** The first 20 failures. */
  errors: { id: string; error: DTaskError }[];
  /** More tasks may match, because a dry run stopped counting. */
  partial: boolean;
  /** After tasks were erased, the number of tasks in the whole cluster whose data is still to be removed. */
  erasing: number;
}

export const SELECTION: Known<Selection> = {
  status: true,
  type: true,
  queue: true,
  name: true,
  owner: true,
  tags: POLICIES.tags,
  prefix: true,
  createdAfter: true,
  createdBefore: true,
  recurring: true,
  failing: true,
  error: true,
  errorGroup: true,
  exitCode: true,
  worker: true,
  finishedAfter: true,
  finishedBefore: true,
  payloadFields: "{ 'order.id': 7 }",
};
const OWN_OPTIONS: Record<BulkAction, Partial<Known<BulkOptions>>> = {
  cancel: {},
  retry: {},
  delete: { cancel: true },
  erase: {},
  pause: { note: true },
  resume: { missed: true },
};
/** A node works on one request for this many milliseconds, and then finishes its current page. */
const PAGE_TIME = 20_000;
const ERRORS_MAX = 20;
/** With `onProgress`, a request has at most this many tasks, or those of this many seconds at its rate. */
const PROGRESS_TASKS = 2_000;
const PROGRESS_SECONDS = 2;
/** A node counts for 4 seconds, and then finishes its current page. */
const COUNT_TIME = 8_000;

/** Whether a filter has a part that a bulk action sends in `search`. */
function isSearch(filter: Draft<ListTasksRequest>): boolean {
  const { error, errorGroup, worker, payloadField, exitCode, finishedAfter, finishedBefore } = filter;
  const hasNumber = (exitCode ?? finishedAfter ?? finishedBefore) !== undefined;
  return hasNumber || Boolean(error || errorGroup || worker || payloadField?.length);
}

function payloadField(call: string, [path, value]: [string, unknown]): string {
  const isScalar = value === null || ['string', 'number', 'bigint', 'boolean'].includes(typeof value);
  if (path.includes('=') || !isScalar)
    throw new TypeError(
      `${call}: payloadFields.${path} needs a path without "=", and a value that is not an object`,
    );
  return `${path}=${String(value)}`;
}

export function filterOf(call: string, selection: Selection): Draft<ListTasksRequest> {
  if (selection.recurring === false && selection.failing)
    throw new TypeError(`${call}: failing selects only schedules, but recurring is false; pass only one`);
  const { status = [], tags = {}, payloadFields = {}, createdAfter, createdBefore, ...others } = selection;
  const { exitCode, finishedAfter, finishedBefore } = selection;
  if (exitCode !== undefined && !(Number.isInteger(exitCode) && exitCode >= 0 && exitCode < 2 ** 31))
    throw new TypeError(`${call}: exitCode must be an integer of at least 0, got ${exitCode}`);
  return {
    ...others,
    payloadField: Object.entries(defined(payloadFields)).map((field) => payloadField(call, field)),
    finishedAfter: optional(micros, finishedAfter),
    finishedBefore: optional(micros, finishedBefore),
    status: [status].flat(),
    tag: Object.entries(defined(tags)).map(([name, value]) => `${name}=${value}`),
    createdAfter: optional(micros, createdAfter),
    createdBefore: optional(micros, createdBefore),
    oneOff: selection.recurring === false,
  };
}

export async function count(calls: Calls, selection: Selection, options: CallOptions): Promise<number> {
  checkOptions('count', selection, SELECTION);
  checkOptions('count', options, CALL);
  const request = { ...filterOf('count', selection), count: true };
  const page = await calls.ask(service.listTasks, request, { signal: options.signal, wait: COUNT_TIME });
  if (page.partial || page.stopped) {
    const detail = 'cannot count all tasks, because the history database is unavailable, behind or too slow';
    throw advised('HISTORY_UNAVAILABLE', detail, 'try again, or add a status to the filter');
  }
  return page.counts.reduce((sum, it) => sum + it.count, 0);
}

export async function act(
  calls: Calls,
  action: BulkAction,
  selection: Selection,
  options: BulkOptions,
): Promise<BulkResult> {
  if (!Object.hasOwn(OWN_OPTIONS, action)) {
    throw new TypeError(
      `bulk: unknown action ${action}; expected one of ${Object.keys(OWN_OPTIONS).join(', ')}`,
    );
  }
  checkSelection(selection);
  const known = { dryRun: true, rate: true, onProgress: true, ...OWN_OPTIONS[action], ...CALL } as const;
  checkOptions(`bulk ${action}`, options, known);
  const { dryRun, rate, onProgress, cancel, note, missed, signal } = options;
  if (rate !== undefined && !(Number.isInteger(rate) && rate > 0 && rate < 2 ** 32))
    throw new TypeError(`bulk: rate must be a whole number of tasks per second, at least 1, got ${rate}`);
  const filter = filterOf('bulk', selection);
  // A node refuses a filter that has only `oneOff`, unless `all` is set.
  const all = filter.oneOff && Object.keys(selection).length === 1;
  // A node of 0.4.0 takes search filters and a rate only with `search`.
  const search =
    rate !== undefined || isSearch(filter) ? { ...filter, ...(all && { createdAfter: 0 }) } : undefined;
  const request = {
    act: action,
    ...(search ? { search, rate } : { filter, all }),
    cancel,
    note,
    missed,
    ...(onProgress && { pageSize: Math.min((rate ?? Infinity) * PROGRESS_SECONDS, PROGRESS_TASKS) }),
    requestId: randomUUID(),
  };
  const send = (more: { dryRun?: boolean; seen?: string; asOf?: number; pageToken?: string }) =>
    calls.ask(service.actOnTasks, { ...request, ...more }, { signal, wait: PAGE_TIME });
  const result: BulkResult = { matched: 0, done: 0, refused: 0, errors: [], partial: false, erasing: 0 };
  const preview = await send({ dryRun: true });
  if (preview.partial) throw incomplete('the selected tasks', 'nothing was changed; try again later');
  const add = (page: typeof preview): BulkResult => {
    result.matched += page.count;
    result.done += page.done;
    result.refused += page.refused;
    result.partial ||= page.capped;
    // A node sets `erasing` only if the request has erased a task.
    if (page.done > 0) result.erasing = page.erasing;
    const faults = page.faults.slice(0, ERRORS_MAX - result.errors.length);
    result.errors.push(...faults.map(({ id, error }) => ({ id, error: errorOf(error!) })));
    return result;
  };
  if (dryRun) return add(preview);
  const report = (): unknown => onProgress?.(result.done + result.refused, preview.count + preview.refused);
  await report();
  // `asOf` keeps a long action from including tasks that are submitted while it runs.
  const { seen, asOf } = preview;
  let pageToken = '';
  let hasMissed = false;
  do {
    const page = await send({ seen, asOf, pageToken });
    add(page);
    hasMissed ||= page.partial;
    await report();
    pageToken = page.nextPageToken;
  } while (pageToken);
  if (hasMissed)
    throw incomplete('the selected tasks', `${result.done} were changed; repeat the action later`);
  return result;
}

/** A missing value would widen the selection, so it is an error here, unlike in a list. */
function checkSelection(selection: Selection): void {
  checkOptions('bulk', selection, SELECTION);
  if (process.env['DTASK_NAMESPACE'] === '')
    throw new TypeError(
      'bulk: DTASK_NAMESPACE is empty; name a namespace, or unset it to act on all of them',
    );
  const isEmpty = (value: unknown): boolean =>
    typeof value === 'object' && value !== null && !(value instanceof Date)
      ? Object.keys(value).length === 0 || Object.values(value).includes(undefined)
      : (value ?? '') === '';
  const entries = Object.entries(selection ?? {});
  if (entries.length === 0)
    throw new TypeError('bulk: the filter is empty; pass one such as { queue: "mail" }');
  const empty = entries.find(([, value]) => isEmpty(value));
  if (empty) throw new TypeError(`bulk: the filter ${empty[0]} has no value; pass one, or leave it out`);
  // The protocol cannot tell a false value from an absent one. Only these are exceptions.
  const isSent = ([name, value]: [string, unknown]) =>
    name === 'exitCode' || (name === 'recurring' && value === false);
  const ignored = entries.find((entry) => !entry[1] && !isSent(entry));
  if (ignored) {
    const [name, value] = ignored;
    throw new TypeError(`bulk: the filter ${name} cannot be ${value}; pass another value, or leave it out`);
  }
}
