// Tasks as plain functions, run by DTask.
export type { Access, Connect } from './access.js';
export { FolderStore, StoreError } from './blobs/store.js';
export type { Store } from './blobs/store.js';
export type { BulkAction, BulkOptions, BulkResult, Selection } from './bulk.js';
export type {
  Candidate,
  ChildHandle,
  ChildOptions,
  ChildType,
  InputOptions,
  Race,
  StartedChild,
  Winner,
} from './durable/child.js';
export { Client } from './client.js';
export type {
  BatchOptions,
  ClientOptions,
  Filter,
  ResultOptions,
  ScheduleOptions,
  SubmitOptions,
} from './client.js';
export type { BatchItem } from './drafts.js';
export { loop, step } from './durable/declared.js';
export type { DeclaredLoop, DeclaredStep } from './durable/declared.js';
export { durable } from './durable/index.js';
export type {
  Done,
  DurableFlow,
  DurableRun,
  DurableStepOptions,
  Flow,
  StepContext,
} from './durable/index.js';
export { Again, BatchRefused, DTaskError, Fail, Retry, TaskFailed, TimedOut, WaitTimeout } from './errors.js';
export type { FieldError, Reason } from './errors.js';
export type { EventOptions, Events, MissedEvents, StatusEvent } from './events.js';
export type { Hook } from './hooks.js';
export type { JournalChange, SendOptions, SendOutcome } from './durable/journal.js';
export type { Json } from './json.js';
export type { LogOptions } from './logs.js';
export { use } from './middleware.js';
export type { Middleware, Submission, SubmitResult } from './middleware.js';
export { Outbox } from './outbox/outbox.js';
export type { OutboxOptions, Prepared } from './outbox/outbox.js';
export type { PostgresClient, PostgresPool, SqliteDatabase } from './outbox/table.js';
export type { Outcome } from './outcome.js';
export type {
  LimitChanges,
  LiveCounts,
  Queue,
  QueueCounts,
  QueueInfo,
  QueueLimits,
  WorkerInfo,
} from './queues.js';
export type { When } from './spec.js';
export type { Policies, StepPolicies, TraceContext } from './task-fields.js';
export { steps } from './steps.js';
export type { StepOptions, Steps } from './steps.js';
export { Submitted } from './submitted.js';
export { Stopped, Task, task } from './task.js';
export type { Context, RetryRules, Run, Runnable, TaskOptions, Upstream } from './task.js';
export type { Duration, Moment } from './times.js';
export type { UpdateOptions } from './update.js';
export { ValueRefused, configure } from './values.js';
export type { Configuration } from './values.js';
export type {
  Execution,
  ExecutionStatus,
  Progress,
  RunInfo,
  StepInfo,
  TaskInfo,
  TaskStatus,
} from './views.js';
export { shared } from './worker/capture.js';
export { Worker } from './worker/worker.js';
export type { WorkerOptions } from './worker/options.js';
