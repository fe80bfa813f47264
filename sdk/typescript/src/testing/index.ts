// For tests of tasks: without a scheduler, or with a real one that is thrown away.
export { attempt, run, type Attempted, type AttemptOptions, type RunOptions } from './attempt.js';
export { check, type CheckOptions, type Checked } from './durable/check.js';
export { explore, type Exploration, type ExploreOptions, type Scenario } from './durable/explore.js';
export { capture, inline, type InlineOptions, type Recorded, type Recording } from './inline.js';
export { startScheduler, type Scheduler, type SchedulerOptions } from './scheduler.js';
