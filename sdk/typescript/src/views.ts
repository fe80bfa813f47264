// Tasks, runs and executions as the cluster tells them, in JavaScript's types.
import { isUtf8 } from 'node:buffer';
import { checkLoaded, withValue } from './blobs/references.js';
import type { Calls } from './calls.js';
import { splitError } from './error-class.js';
import { reasonOf } from './reasons.js';
import { date } from './times.js';
import { decode, type Place } from './values.js';
import { warnOnce } from './warn.js';
import type * as wire from './wire/schema.js';

type Word<Enum> = Exclude<Enum, 'unspecified'>;
export type TaskStatus = Word<wire.TaskStatus>;
export type ExecutionStatus = Word<wire.ExecutionStatus>;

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
  wait?: { code: Word<wire.WaitCode>; message: string; until?: Date };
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
  cause: Word<wire.RunCause>;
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
    ...(task.lastRun && { lastRun: await runInfo(calls, task.lastRun) }),
    runs: task.runsCount,
    consecutiveFailures: task.consecutiveFailures,
    revision: task.revision,
    createdAt: date(task.createdAt),
  };
  return withValue(info, 'input', () => valueOf(payload, { type: task.type, name: 'input' }));
}

export async function runInfo(calls: Calls, run: wire.Run): Promise<RunInfo> {
  return {
    run: run.run,
    cause: run.cause as RunInfo['cause'],
    status: run.status as TaskStatus,
    reason: await reasonOf(calls, run),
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
  return withValue(info, 'output', () => resultOf(output));
}

export function progressInfo({ percent, note, data }: Progress<Uint8Array>): Progress {
  return { percent, note, ...(data?.length && { data: valueOf(data, { type: '', name: 'progress' }) }) };
}

export async function stepInfo(calls: Calls, step: wire.StepState): Promise<StepInfo> {
  const { status, after, taskId, executionId } = step;
  return {
    status: status as TaskStatus,
    reason: await reasonOf(calls, step),
    after,
    taskId,
    execution: executionId,
  };
}

function waitInfo({ code, message, until }: wire.Wait): NonNullable<TaskInfo['wait']> {
  return { code: code as Word<wire.WaitCode>, message, ...dates({ until }) };
}

/** JSON as its value, anything else as its text: other programs' results need not be JSON. */
export function valueOf(bytes: Uint8Array, place: Place): unknown {
  try {
    return decode(bytes, place);
  } catch {
    checkLoaded(bytes);
    return Buffer.from(bytes).toString();
  }
}

/** The content of a JSON string, which is how a worker stores output that is not JSON; anything else as it is. */
export function textOf(bytes: Uint8Array): string {
  checkLoaded(bytes);
  const text = Buffer.from(bytes).toString();
  try {
    return text.trimStart().startsWith('"') ? (JSON.parse(text) as string) : text;
  } catch {
    return text;
  }
}

/** A worker keeps 64 KiB of a command's output. Text has also lost its final newline. */
const CUT_SIZES = [65_535, 65_536];

/** Warns if a result is not text, or if it can be a command's and has the size to which a worker cuts that. */
export function warnIfAltered(bytes: Uint8Array, type: string): void {
  if (!isUtf8(bytes))
    warnOnce(
      'DTASK_NOT_UTF8',
      type,
      'a result is not UTF-8, so some bytes are replaced; encode it, as with base64',
    );
  if (bytes.length < CUT_SIZES[0]! || (type && type !== 'exec')) return;
  if (![bytes.length, Buffer.byteLength(textOf(bytes))].some((size) => CUT_SIZES.includes(size))) return;
  const advice = 'write large output to a file, or use `dtask work --handler`';
  warnOnce(
    'DTASK_OUTPUT_CUT',
    type,
    `the result is probably only the last 64 KiB of a command's output; ${advice}`,
  );
}

/** How Python and Rust write a float that JavaScript prints differently, such as `1.0` or `1e-07`. */
const FLOAT = /^-?(\d+\.0|[1-9](\.\d*[1-9])?e[+-]?\d+)$/;

/** The result of a task of this type. An execution does not name its type. */
export function resultOf(bytes: Uint8Array, type = '', name = 'result'): unknown {
  warnIfAltered(bytes, type);
  const value = valueOf(bytes, { type, name });
  if (typeof value !== 'number') return value;
  const text = Buffer.from(bytes).toString();
  const isFloat = type !== 'exec' && FLOAT.test(text) && Number.isFinite(value);
  // A rounded integer has a warning of its own.
  if (text.trim() === String(value) || isFloat || /^-?\d{16,}$/.test(text.trim())) return value;
  const problem = `${name} is ${text.trim().slice(0, 100)}, but is read as the number ${value}`;
  warnOnce(
    'DTASK_NUMBER_CHANGED',
    type,
    `${type && `task ${type}: `}${problem}; for the text, call client.resultText(id)`,
  );
  return value;
}

/** Those that are known, as Dates. */
function dates<Name extends string>(moments: Record<Name, number | undefined>): { [Key in Name]?: Date } {
  const known = Object.entries<number | undefined>(moments).filter(([, at]) => at !== undefined);
  return Object.fromEntries(known.map(([name, at]) => [name, date(at!)])) as { [Key in Name]?: Date };
}
