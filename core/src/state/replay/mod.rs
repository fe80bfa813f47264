//! The rules that differ between feature levels. Those below [`LEVEL_FLOOR`] are kept only to replay
//! old logs (P15.4).
//!
//! A cluster serves no request below the floor, so no other code needs to know these levels. But the
//! nodes of a stopped cluster have snapshots at different indexes, and they stay identical only if
//! each applies the entries after its snapshot exactly as the old release did.
//!
//! - [`Rules`] names each difference between the levels. `apply` and its features ask it.
//! - `command_level` has the level that each command needs. Below it, the command is refused.
//! - `legacy` replays the entries of log format 1.
//!
//! The recorded runs in `sim` compare every digest of old logs with that of the old release.

mod command_level;
pub(super) mod legacy;

use super::State;
use crate::member::{LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_FLOOR};

/// The behavior of `apply` at one feature level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    level: u32,
}

/// Defines one predicate for each rule, which is true from the level that introduced it.
macro_rules! rules {
    ($($level:ident { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        impl Rules {
            $($($(#[$doc])+
            pub(in crate::state) const fn $name(self) -> bool {
                self.level >= $level
            })+)+
        }
    };
}

rules! {
    LEVEL_2 {
        /// An attempt that starts late records when its run was queued.
        records_ready_time,
        /// A task records the time of its last edit.
        records_edit_time,
        /// A schedule records when its current series of failures began.
        records_streak_start,
        /// A manual run records whether it has a payload of its own.
        records_manual_payload,
        /// The state tracks the age of the changes that history has not stored.
        tracks_change_ages,
        /// A command without a caller is audited, as in an unauthenticated cluster.
        audits_without_caller,
        /// An action that `apply` takes itself, such as an automatic pause, is audited.
        audits_automatic_actions,
        /// The audit entry of an update or a deletion keeps the schedule's earlier rule.
        audits_earlier_schedule,
        /// The audit entry of an edit lists the fields that changed.
        audits_changed_fields,
        /// A failed attempt can ask for a longer backoff.
        honors_requested_wait,
        /// Each namespace has its own partitions of the dedup table.
        partitions_ids,
        /// Each partition of the dedup table records its own evictions.
        marks_evictions_by_partition,
        /// A retry is refused unless its command describes the current version of the run.
        checks_retried_run,
        /// A type's further queues count less toward a quota than its first.
        discounts_further_queues,
        /// A notification has a link and the end of the run's log.
        adds_notice_context,
        /// Missed and overlapping fire times send notifications.
        notifies_of_skips,
        /// A `Reschedule` command moves a fire time.
        reschedules,
    }
    LEVEL_3 {
        /// The dedup table records a resend that overtook its first try.
        remembers_resends,
        /// A schedule that returns from history takes over its run count and phase.
        loads_schedule_progress,
        /// An interval that stops firing keeps its phase.
        keeps_phase,
        /// A retry of a first run is refused after an edit, which can have moved the run.
        checks_revision_of_first_run,
        /// A debounced task runs alone in its concurrency key.
        runs_debounced_alone,
        /// A debounced task that starts replaces the older ones of its key.
        replaces_older_debounced,
        /// A notification has its task's name, type and queue.
        labels_notices,
        /// A dependent task receives the error of a failed upstream task.
        passes_upstream_error,
    }
    LEVEL_4 {
        /// A failed attempt records the times of its backoff.
        records_backoff,
        /// Every retry is refused after an edit of its task.
        checks_revision_of_every_retry,
        /// A retry that reuses a journal keeps its payload when the task is edited.
        retains_payload_of_reused_journal,
        /// A closed fire time does not end the trouble of a missed one.
        keeps_missed_across_closure,
        /// A durable run that begins to end can let the task's next run start.
        admits_next_run_while_ending,
        /// A run's reason escapes `;` in the name of a failed compensation.
        escapes_compensation_names,
        /// Failed compensations are listed for `dtask troubles`.
        lists_failed_compensations,
        /// A journal entry can release a compensation.
        releases_compensations,
        /// A journal records the step that has started.
        records_started_step,
        /// A journal's first row in history has the hash of the run's payload.
        hashes_journal_payload,
        /// A journal entry keeps its error class and the identity of its input.
        keeps_entry_details,
        /// A hook or a compensation inherits the notification receivers of its root.
        notifies_for_root,
    }
    LEVEL_5 {
        /// A run records that one of its attempts has an unknown outcome.
        records_unknown_outcome,
        /// A write that adds entries can end with the start of a step.
        starts_step_after_entries,
        /// An at-most-once run is not retried after a timeout or a signal.
        ends_at_most_once_when_killed,
        /// A manual retry obeys its task's `on_upstream_failure`.
        applies_upstream_policy_to_retries,
        /// A debounce or a unique key merges only tasks that do the same work.
        merges_only_same_work,
        /// Generated ids are evicted first, and a chosen id that may have been evicted is checked.
        protects_chosen_ids,
        /// An edit of a schedule's fire times is refused while it has a backfill.
        refuses_edit_during_backfill,
    }
}

impl State {
    pub(in crate::state) const fn rules(&self) -> Rules {
        Rules { level: self.meta.level }
    }

    /// Whether the level must rise before the cluster serves requests (P15.4).
    pub const fn is_below_floor(&self) -> bool {
        self.meta.level < LEVEL_FLOOR
    }

    /// Raises a state that no node runs, such as a backup's. A node's state must rise through the
    /// log instead, at the same index as every other replica.
    pub fn raise_to_floor(&mut self) {
        self.meta.level = self.meta.level.max(LEVEL_FLOOR);
    }
}
