//! Reads the history that workflows and dependencies between tasks need.
//!
//! `dtask_core` starts a workflow's steps and resolves dependencies, but it has only the tasks in
//! memory. This module reads what has finished, so that its caller can put that into a mutation.
//!
//! | Entry point | Caller | Module |
//! |---|---|---|
//! | `Api::graph` | The operation table, for `GetGraph` | `graph` |
//! | `Api::started_graph` | The explanation of a run | `graph` |
//! | `Api::rerun_inputs` | The trigger or retry of a task | `steps` |
//! | `Api::load_upstreams` | A submit, after `UpstreamUnknown` | `upstreams` |
//!
//! The order in which a bulk action cancels dependent tasks is in `bulk`.
//!
//! # Invariants
//!
//! - This module only reads. It proposes no mutation.
//! - A workflow run is stored as one execution without a worker, whose output is the graph. If a
//!   partial list may lack that execution, the read fails instead of returning an older graph.
//! - A retry does not guess which steps have succeeded (P18.5). If history does not record that,
//!   the retry is refused, and the caller can set `all_steps`.
//! - The results that are copied into a mutation share a budget of bytes, so that it stays within
//!   the limits of a log entry.
//! - A step's result is copied only if the caller's scope includes that step.
//!
//! # Example
//!
//! A workflow has the steps `extract`, `transform` and `load`, each after the previous one. In run
//! 1, `load` fails, and a client retries the task.
//!
//! 1. `last_attempted_graph` reads the graph of run 1, in which two steps have succeeded.
//! 2. `retry_table` marks both as reused in the step table, and removes their payloads.
//! 3. It copies the result of `transform`, because `load` waits for that step. No step that runs
//!    again waits for `extract`, so its result is not read.
//! 4. The retry sends the table as the payload of run 2, in which only `load` runs.

mod graph;
mod steps;
mod upstreams;
