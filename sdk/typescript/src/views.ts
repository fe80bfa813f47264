// Tasks, runs and executions as the cluster tells them, in JavaScript's types.
import { withValue } from './blobs/references.js';
import type { Calls } from './calls.js';
import { splitError } from './error-class.js';
import { resultOf, valueOf } from './results.js';
import { date } from './times.js';
import type * as wire from './wire/schema.js';

type Word<Enum> = Exclude<Enum, 'unspecified'>;
export type TaskStatus = Word<wire.TaskStatus>;
export type ExecutionStatus = Word<wire.Execution['status']>;

/** A task, and how it stands. */
export interface TaskInfo {
  id: string;
  name: string;
  type: string;
  status: TaskStatus;
  queue: string;
  key: string;
  owner: string;
  tags: Record<string, string>;
  priority: number;
  retries: number;
  /** In milliseconds. */
  timeout: number;
  /** What the function gets. Lists leave it out unless asked. */
  input: unknown;
  cron?: string;
  timezone: string;
  /** The business calendars of a cron schedule. */
  calendars?: string[];
  onClosed?: Word<wire.Task['onClosed']>;
  businessDay?: number;
  /** In milliseconds. */
  every?: number;
  at?: Date;
  /** While it is paused: since when, and why. */
  paused?: { since: Date; note: string };
  /** Why it is not running. */
  wait?: { code: Word<wire.Wait['code']>; message: string; until?: Date };
  lastRun?: RunInfo;
  /** How many runs it has had. */
  runs: number;
  /** Failed runs since the latest success. */
  consecutiveFailures: number;
  /** Rises with each edit. */
  revision: number;
  createdAt: Date;
  nextRunAt?: Date;
  /** If calendars close `nextRunAt`, the first later fire time that is open. Only `get` reports it. */
  nextOpenAt?: Date;
  finishedAt?: Date;
}

/** One occasion on which a task must reach an outcome. */
export interface RunInfo {
  run: number;
  cause: Word<wire.Run['cause']>;
  status: TaskStatus;
  /** Why it was skipped, or why it failed. */
  reason: string;
  attempts: number;
  scheduledFor: Date;
  startedAt?: Date;
  finishedAt?: Date;
}

/** How one step of a run stands. */
export interface StepInfo {
  status: TaskStatus;
  reason: string;
  after: string[];
  /** Once it has begun it is a task of its own, with attempts and logs. */
  taskId: string;
  /** Its latest attempt, for `client.output`. */
  execution: number | undefined;
}

/** One try of a run by one worker. */
export interface Execution {
  /** The fencing token, too. */
  id: number;
  taskId: string;
  run: number;
  attempt: number;
  worker: string;
  status: ExecutionStatus;
  output: unknown;
  error: string;
  /** See `TaskFailed.errorClass`. */
  errorClass?: string;
  /** The last progress that its handler reported. */
  progress?: Progress;
  startedAt?: Date;
  finishedAt?: Date;
}

/** The arguments of `context.progress`. */
export interface Progress<Data = unknown> {
  percent: number;
  note: string;
  data?: Data;
}

export async function taskInfo(calls: Calls, task: wire.Task, signal?: AbortSignal): Promise<TaskInfo> {
  const payload = await calls.blobs.load(task.payload, signal);
  const info = {
    id: task.id,
    name: task.name,
    type: task.type,
    status: task.status as TaskStatus,
    queue: task.queue,
    key: task.key,
    owner: task.owner,
    tags: task.tags,
    priority: task.priority,
    retries: task.maxRetries,
    timeout: task.timeout,
    ...(task.cronExpr && { cron: task.cronExpr }),
    timezone: task.timezone,
    ...(task.onClosed !== 'unspecified' && { calendars: task.calendars, onClosed: task.onClosed }),
    ...(task.businessDay && { businessDay: task.businessDay }),
    ...dates({ nextOpenAt: task.nextOpenAt }),
    ...(task.every && { every: task.every }),
    ...dates({ at: task.at, nextRunAt: task.nextRunAt, finishedAt: task.finishedAt }),
    ...(task.paused && { paused: { since: date(task.paused.since), note: task.paused.note } }),
    ...(task.wait && { wait: waitInfo(task.wait) }),
    ...(task.lastRun && { lastRun: runInfo(task.lastRun) }),
    runs: task.runsCount,
    consecutiveFailures: task.consecutiveFailures,
    revision: task.revision,
    createdAt: date(task.createdAt),
  };
  return withValue(info, 'input', () => valueOf(payload));
}

export function runInfo(run: wire.Run): RunInfo {
  return {
    run: run.run,
    cause: run.cause as RunInfo['cause'],
    status: run.status as TaskStatus,
    reason: run.reason,
    attempts: run.attempts,
    scheduledFor: date(run.scheduledFor),
    ...dates({ startedAt: run.startedAt, finishedAt: run.finishedAt }),
  };
}

export async function executionInfo(
  calls: Calls,
  execution: wire.Execution,
  signal?: AbortSignal,
): Promise<Execution> {
  const output = await calls.blobs.load(execution.output, signal);
  const info = {
    id: execution.id,
    taskId: execution.taskId,
    run: execution.run,
    attempt: execution.attempt,
    worker: execution.workerId,
    status: execution.status as ExecutionStatus,
    ...splitError(execution.error, execution.errorClass),
    ...(execution.progress && { progress: progressInfo(execution.progress) }),
    ...dates({ startedAt: execution.startedAt, finishedAt: execution.finishedAt }),
  };
  return withValue(info, 'output', () => resultOf(output, { id: execution.taskId }));
}

export function progressInfo({ percent, note, data }: Progress<Uint8Array>): Progress {
  return { percent, note, ...(data?.length && { data: valueOf(data) }) };
}

export function stepInfo({ status, reason, after, taskId, executionId }: wire.StepState): StepInfo {
  return { status: status as TaskStatus, reason, after, taskId, execution: executionId };
}

function waitInfo({ code, message, until }: wire.Wait): NonNullable<TaskInfo['wait']> {
  return { code: code as Word<typeof code>, message, ...dates({ until }) };
}

/** Those that are known, as Dates. */
function dates<Name extends string>(moments: Record<Name, number | undefined>): { [Key in Name]?: Date } {
  const known = Object.entries<number | undefined>(moments).filter(([, at]) => at !== undefined);
  return Object.fromEntries(known.map(([name, at]) => [name, date(at!)])) as { [Key in Name]?: Date };
}
