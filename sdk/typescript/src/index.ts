// Tasks as plain functions, run by DTask.
export type { Access, Connect } from './access.js';
export { Client, Submitted } from './client.js';
export type {
  BatchOptions,
  ClientOptions,
  Filter,
  ResultOptions,
  ScheduleOptions,
  SubmitOptions,
} from './client.js';
export { Again, DTaskError, Fail, TaskFailed, WaitTimeout } from './errors.js';
export type { FieldError, Reason } from './errors.js';
export type { Json } from './json.js';
export type { LogOptions } from './logs.js';
export { use } from './middleware.js';
export type { Middleware, Submission, SubmitResult } from './middleware.js';
export type { When } from './spec.js';
export type { Policies, StepPolicies, TraceContext } from './task-fields.js';
export { steps } from './steps.js';
export type { StepOptions, Steps } from './steps.js';
export { Stopped, Task, task } from './task.js';
export type { Context, Run, Runnable, TaskOptions, Upstream } from './task.js';
export type { Duration, Moment } from './times.js';
export { ValueRefused, configure } from './values.js';
export type { Configuration } from './values.js';
export type { Execution, ExecutionStatus, RunInfo, StepInfo, TaskInfo, TaskStatus } from './views.js';
export { Worker } from './worker/worker.js';
export type { WorkerOptions } from './worker/options.js';
