// Filters that select tasks, and the actions that change all selected tasks.
import { randomUUID } from 'node:crypto';
import { CALL, type CallOptions, type Calls } from './calls.js';
import { errorOf, needsUpgrade, type DTaskError } from './errors.js';
import { checkOptions, defined, type Known } from './options.js';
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
}

export type BulkAction = 'cancel' | 'retry' | 'delete' | 'pause' | 'resume';

export interface BulkOptions extends CallOptions {
  /** Only counts the tasks, up to 10,000. */
  dryRun?: boolean;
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
  /** More tasks may match, because the history database is unavailable or a dry run stopped counting. */
  partial: boolean;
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
};
const OWN_OPTIONS: Record<BulkAction, Partial<Known<BulkOptions>>> = {
  cancel: {},
  retry: {},
  delete: { cancel: true },
  pause: { note: true },
  resume: { missed: true },
};
/** A node works on one request for this many milliseconds, and then finishes its current page. */
const PAGE_TIME = 20_000;
const ERRORS_MAX = 20;

export function filterOf(call: string, selection: Selection): Draft<ListTasksRequest> {
  if (selection.recurring === false && selection.failing)
    throw new TypeError(`${call}: failing selects only schedules, but recurring is false; pass only one`);
  const { status = [], tags = {}, createdAfter, createdBefore, ...others } = selection;
  return {
    ...others,
    status: [status].flat(),
    tag: Object.entries(defined(tags)).map(([name, value]) => `${name}=${value}`),
    createdAfter: optional(micros, createdAfter),
    createdBefore: optional(micros, createdBefore),
    oneOff: selection.recurring === false,
  };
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
  checkOptions(`bulk ${action}`, options, { dryRun: true, ...OWN_OPTIONS[action], ...CALL });
  const { dryRun, cancel, note, missed, signal } = options;
  const filter = filterOf('bulk', selection);
  // A node refuses a filter that has only `oneOff`, unless `all` is set.
  const all = filter.oneOff && Object.keys(selection).length === 1;
  const request = { act: action, filter, all, cancel, note, missed, requestId: randomUUID() };
  const send = (more: { dryRun?: boolean; seen?: string; asOf?: number; pageToken?: string }) =>
    calls.ask(service.actOnTasks, { ...request, ...more }, { signal, wait: PAGE_TIME });
  const result: BulkResult = { matched: 0, done: 0, refused: 0, errors: [], partial: false };
  const preview = await send({ dryRun: true });
  // An older node would include schedules. It refuses the `seen` value, which covers a failover too.
  if (filter.oneOff && preview.scheduleCount === undefined) throw needsUpgrade('select only one-off tasks');
  if (dryRun) return { ...result, matched: preview.count, partial: preview.partial || preview.capped };
  // `asOf` keeps a long action from including tasks that are submitted while it runs.
  const { seen, asOf } = preview;
  let pageToken = '';
  do {
    const page = await send({ seen, asOf, pageToken });
    result.matched += page.count;
    result.done += page.done;
    result.refused += page.refused;
    result.partial ||= page.partial;
    const faults = page.faults.slice(0, ERRORS_MAX - result.errors.length);
    result.errors.push(...faults.map(({ id, error }) => ({ id, error: errorOf(error!) })));
    pageToken = page.nextPageToken;
  } while (pageToken);
  return result;
}

/** A missing value would widen the selection, so it is an error here, unlike in a list. */
function checkSelection(selection: Selection): void {
  checkOptions('bulk', selection, SELECTION);
  const isEmpty = (value: unknown): boolean =>
    typeof value === 'object' && value !== null && !(value instanceof Date)
      ? Object.keys(value).length === 0 || Object.values(value).includes(undefined)
      : (value ?? '') === '';
  const entries = Object.entries(selection ?? {});
  if (entries.length === 0)
    throw new TypeError('bulk: the filter is empty; pass one such as { queue: "mail" }');
  const empty = entries.find(([, value]) => isEmpty(value));
  if (empty) throw new TypeError(`bulk: the filter ${empty[0]} has no value; pass one, or leave it out`);
  // The protocol cannot tell a false value from an absent one. Only `recurring: false` has its own field.
  const ignored = entries.find(([name, value]) => !value && !(name === 'recurring' && value === false));
  if (ignored) {
    const [name, value] = ignored;
    throw new TypeError(`bulk: the filter ${name} cannot be ${value}; pass another value, or leave it out`);
  }
}
