//! Workflows and dependencies between tasks (P18).
//!
//! A run can wait for two kinds of *dependency*. Its *upstream tasks* must finish before it starts
//! (`upstreams.rs`). The *steps* of a workflow or a broadcast are tasks that its own attempt
//! creates (`steps.rs`). No worker executes that attempt.
//!
//! **Storage.** A run's `RunConditions` (`state/rows/run_conditions.rs`) has a `Dependency` for
//! each upstream task, and then one for each step. A workflow's payload is its table of steps.
//!
//! **Calls from the kernel and other features.**
//!
//! | When | Function |
//! |---|---|
//! | A task is submitted | `resolve_upstreams`, `hold_for_upstreams` |
//! | A task is run again | `check_upstreams_exist`, `resolve_upstreams_for_rerun`, `hold_for_upstreams` |
//! | The command `Begin` | `begin` |
//! | A run's alarm is set | `has_started_step` |
//! | A run's alarm is due | `advance` if it has an open attempt, or else `check_upstreams` |
//! | A run finishes | `run_finished`, which also drops the conditions of every finished run |
//! | An edit or an access token is checked | `upstream_ids` |
//! | A restore links dependencies | `resolve_upstream` |
//! | An assignment or a view is built | `upstreams_of`, `graph`, `wait_for_upstream` |
//!
//! **Queries on `State`.** `dependents_len` and `steps_len`.
//!
//! **Invariants.**
//!
//! - A step becomes at most one task, after all its predecessors have finished. A workflow's run
//!   finishes after all its steps, and succeeds if each one succeeded or was not needed (S36).
//! - A dependent has its own copy of each outcome, so the upstream task may leave memory (S38).
//! - After a workflow is stopped, no further step starts (S17).
//! - `run_finished` only records an outcome and sets the dependent's alarm. A long chain of tasks
//!   therefore needs no recursion, and stays within the limit on work for each log entry.
//!
//! **Other layers.** `spec/workflows` has the table of steps, the outcomes and the failure
//! policies. `leader/dispatch/begin.rs` proposes `Begin`.
//!
//! **Example.** The workflow `etl` has the step `extract`, and after it the step `load`.
//!
//! ```text
//! Begin                    attempt 17 opens, and its alarm creates the task etl~17~extract
//! etl~17~extract succeeds  its result is copied to the run, whose alarm creates etl~17~load
//! etl~17~load succeeds     the alarm closes attempt 17, and the run succeeds
//! ```
//!
//! The tests are in `state/tests/steps.rs`. The simulator's model is in `sim/src/check/ledger`:
//! `steps.rs`.

mod read;
mod steps;
mod upstreams;

pub(super) use self::read::{graph, upstreams_of, wait_for_upstream};
pub(super) use self::steps::{advance, begin, has_started_step};
pub(super) use self::upstreams::{
    check_upstreams, check_upstreams_exist, hold_for_upstreams, resolve_upstream,
    resolve_upstreams, resolve_upstreams_for_rerun, run_finished, upstream_ids,
};
