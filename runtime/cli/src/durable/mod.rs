//! The commands for durable functions (docs/guides/durable.md). The cluster stores the journal of a
//! run, and the worker decides whether a call runs or is replayed. This module keeps no state.
//!
//! - `flow` is `dtask flow`, which a durable script calls. It talks to the worker through a Unix
//!   socket, and never to the cluster. `main` runs [`FlowCommand`], and passes every failure of the
//!   command, including a usage error, to [`halt_attempt`].
//! - `send` is `dtask task send`. `task` runs [`SendArgs`].
//! - `journal` prints a run's journal. `dtask task steps` calls [`has_journal`] and
//!   [`show_journal`], and `dtask task retry` calls [`note_reused`].
//!
//! # Example
//!
//! The task `release-7` runs this script:
//!
//! ```sh
//! image=$(dtask flow step build -- ./build.sh)
//! dtask flow event approval
//! ```
//!
//! The worker finds no entry for `build`, so `flow` runs `./build.sh` and reports its output. The
//! wait for `approval` ends the attempt, and `dtask task steps release-7` now shows both entries.
//! After `dtask task send release-7 approval`, the script starts again. This time the worker
//! replies with the recorded output, which `flow` prints without running `./build.sh`.

mod flow;
mod journal;
mod send;

pub(crate) use flow::{FlowCommand, halt_attempt};
pub(crate) use journal::{has_journal, note_reused, show_journal};
pub(crate) use send::SendArgs;
