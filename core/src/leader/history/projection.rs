//! Sends the history backlog to the database in batches (P9.1–P9.3), and again after a failure.
//! A second batch is queued behind the first, so that a writer that is behind does not wait for the
//! event loop. No scheduling decision depends on the database.
//!
//! ```text
//!            the database's cursor                a batch is sent
//! Closed ─┬─ matches the log ─────► Idle ─────────────────────► Storing ─► Idle or Behind
//!         ├─ is behind memory ────► Behind ── rewrite tasks ──►
//!         ├─ does not match ──────► Doubtful ── leadership confirmed ─► Closed
//!         └─ has epoch zero ──────► Disabled
//! ```
//!
//! Any failure, refusal or lost message leads back to `Closed`, which reopens the database.
//!
//! The phase only decides what to try next, so a wrong one costs time but never a row. These checks
//! keep the rows safe:
//!
//! - The database accepts a batch only if its cursor equals the batch's `after`, so a late or
//!   repeated batch changes nothing.
//! - Stored rows leave memory only through a committed `HistoryStored`. `apply` refuses one from a
//!   database that the log does not name, or beyond the newest change.
//! - [`State::stored`] is the last change that has left memory, and [`State::changes`] the newest.
//!   A database between the two can continue without a gap.

use alloc::boxed::Box;
use alloc::string::String;
use core::time::Duration;

use super::delay::{DueChanges, HistoryPacing, WriteDelay};
use super::fit::{self, CursorFit, HistoryCursor};
use crate::effect::{Effect, HistoryMisfit, LogEvent, Topic};
use crate::id::ClusterId;
use crate::leader::LeaderConfig;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::outbox::{HistoryBatch, HistoryGap};
use crate::state::{ClusterFault, FaultKind, State};
use crate::time::Instant;

/// A smaller batch waits up to [`LINGER`] for more changes.
const BATCH_CHANGES_MIN: u64 = 1_000;
/// How long a small batch waits, so that more changes share the cost of the commit's fsync.
const LINGER: Duration = Duration::from_millis(50);
/// The most changes that one turn counts without a database. A turn produces fewer.
const COUNTED_MAX: usize = 8 * limits::HISTORY_BATCH_CHANGES_MAX;
/// The delay before reopening the database after a failed transaction.
const REOPEN_AFTER: Duration = Duration::from_secs(1);
/// The interval for rechecking a refused database, which an operator may have replaced.
pub(super) const RECHECK_AFTER: Duration = Duration::from_secs(5);
/// The database is opened again if the host is silent for this long, because effects and inputs can
/// be lost. Only a migration can take longer, and a repeated open is harmless then.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// What the leader must do about a cursor that the database has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CursorAction {
    Nothing,
    Propose(HistoryCursor),
    /// Run a new ReadIndex round, then call [`Projection::on_confirmed`] with this cursor.
    Confirm(HistoryCursor),
}

/// The state machine that sends history batches to the host during one term.
#[derive(Debug)]
pub struct Projection {
    cluster: ClusterId,
    phase: ProjectionPhase,
    pacing: HistoryPacing,
    delay: WriteDelay,
    /// The size of the history backlog from which no change is held back.
    held_bytes_max: u64,
    /// Checked only a few times per second, because the check visits every namespace.
    has_half_full_namespace: bool,
    /// Why nothing is being stored. The next stored batch clears it.
    trouble: Option<Box<str>>,
    /// The cursor of a database that a ReadIndex round has proven to belong to another log.
    foreign: Option<HistoryCursor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProjectionPhase {
    /// The database is not open. The host is asked to open it at `reopen_at`.
    Closed { reopen_at: Instant },
    /// The next batch starts after the cursor, once the log names this database.
    Idle { cursor: HistoryCursor, wait: IdleWait },
    /// The database lacks changes that have left memory, so current tasks are being rewritten.
    Behind { epoch: u64, rewrite: Rewrite },
    /// A batch that moves the cursor to `target` is in flight.
    Storing { target: HistoryCursor, then: AfterBatch, reopen_at: Instant },
    /// The cursor does not match this node's state: a newer leader or another log wrote it. Nothing
    /// is stored until a ReadIndex round or a step-down shows which.
    Doubtful(HistoryCursor),
    /// `--history none`: the leader evicts finished tasks itself, and sends batches only for
    /// metrics. Changes up to `counted` are sent, and the next small batch is due at `next_at`.
    Disabled { counted: u64, next_at: Instant },
}

/// Why an idle projection has not sent a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdleWait {
    NoChanges,
    /// All unsent changes are held back (P9.6).
    Held {
        check_at: Instant,
    },
    /// A few changes are due, and wait for more.
    Lingering {
        since: Instant,
    },
}

/// What follows the batch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterBatch {
    Nothing,
    /// The host already has the next batch. If the first one fails, the database refuses it.
    Queued {
        through: u64,
    },
    Rewrite(Rewrite),
}

/// The progress of a pass that rewrites all current tasks after a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rewrite {
    gap: HistoryGap,
    slot: u64,
}

impl Projection {
    pub fn open(config: &LeaderConfig, now: Instant, out: &mut Outbox<Effect>) -> Self {
        let mut projection = Self {
            cluster: config.cluster,
            phase: ProjectionPhase::Closed { reopen_at: now },
            pacing: config.history_pacing,
            delay: WriteDelay::new(config.history_pacing),
            held_bytes_max: (config.outbox_bytes_max / 8)
                .min(limits::HISTORY_BATCH_BYTES_MAX as u64),
            has_half_full_namespace: false,
            trouble: None,
            foreign: None,
        };
        projection.request_open(now, out);
        projection
    }

    pub(super) fn request_open(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        out.push(Effect::OpenHistory { cluster: self.cluster });
        self.phase = ProjectionPhase::Closed { reopen_at: now + SILENCE_MAX };
    }

    pub fn on_ready(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> CursorAction {
        if matches!(self.phase, ProjectionPhase::Storing { .. }) {
            return CursorAction::Nothing;
        }
        if cursor.epoch == 0 {
            if !self.is_disabled() {
                // An earlier leader has counted the older changes.
                self.phase = ProjectionPhase::Disabled { counted: state.changes(), next_at: now };
            }
            return CursorAction::Nothing;
        }
        if let Some(foreign) = self.foreign
            && foreign.epoch == cursor.epoch
        {
            self.refuse(
                now,
                HistoryMisfit::NewerThanLog,
                fit::foreign_log_error(foreign.through),
                out,
            );
            return CursorAction::Nothing;
        }
        let fit = CursorFit::of(cursor, state);
        if let Some(text) = fit.warning(cursor, state) {
            out.push(Effect::Note(LogEvent::Warning { topic: Topic::HistoryCursor, text }));
        }
        if fit.is_doubtful() {
            self.phase = ProjectionPhase::Doubtful(cursor);
            return CursorAction::Confirm(cursor);
        }
        self.phase = ProjectionPhase::Idle { cursor, wait: IdleWait::NoChanges };
        let advanced = state.history_epoch() != cursor.epoch || cursor.through > state.stored();
        if advanced { CursorAction::Propose(cursor) } else { CursorAction::Nothing }
    }

    /// Refuses a mismatched database once a ReadIndex round has confirmed this leader. A leader has
    /// applied every committed entry, so no newer leader wrote the cursor. This log may have
    /// reached the same change numbers by now, but with different changes (decision 6).
    pub fn on_confirmed(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if self.phase != ProjectionPhase::Doubtful(cursor) {
            return;
        }
        let known = state.history_epoch();
        if known == 0 || known == cursor.epoch {
            self.foreign = Some(cursor);
            self.refuse(
                now,
                HistoryMisfit::NewerThanLog,
                fit::foreign_log_error(cursor.through),
                out,
            );
        } else {
            self.refuse(
                now,
                HistoryMisfit::Replaced,
                fit::previous_database_error(cursor, known),
                out,
            );
        }
    }

    /// Handles a committed transaction, which may be an earlier one.
    pub fn on_stored(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> CursorAction {
        let ProjectionPhase::Storing { target, then, .. } = self.phase else {
            return CursorAction::Nothing;
        };
        if cursor.through < target.through {
            return CursorAction::Nothing;
        }
        self.trouble = None;
        if cursor.through > target.through {
            // Another leader has moved the cursor, so treat the database as newly opened.
            self.phase = ProjectionPhase::Closed { reopen_at: now };
            return self.on_ready(now, cursor, state, out);
        }
        match then {
            AfterBatch::Rewrite(rewrite) => {
                self.phase = ProjectionPhase::Behind { epoch: cursor.epoch, rewrite };
                return CursorAction::Nothing;
            }
            AfterBatch::Queued { through } => {
                self.await_batch(now, HistoryCursor { through, ..target }, AfterBatch::Nothing);
            }
            AfterBatch::Nothing => {
                self.phase = ProjectionPhase::Idle { cursor, wait: IdleWait::NoChanges };
            }
        }
        CursorAction::Propose(cursor)
    }

    /// Handles a reader that waits for the database to have `change`.
    pub fn on_wanted(&mut self, change: u64) {
        self.delay.on_wanted(change);
    }

    /// Whether the node runs without a history database (P9.5).
    pub fn is_disabled(&self) -> bool {
        matches!(self.phase, ProjectionPhase::Disabled { .. })
    }

    /// Without a database, the last change that the metrics have counted.
    pub const fn counted(&self) -> Option<u64> {
        if let ProjectionPhase::Disabled { counted, .. } = self.phase {
            Some(counted)
        } else {
            None
        }
    }

    pub fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    /// Refuses a database that does not match the log. Logs `text` once and checks again later.
    pub fn refuse(
        &mut self,
        now: Instant,
        misfit: HistoryMisfit,
        text: String,
        out: &mut Outbox<Effect>,
    ) {
        self.phase = ProjectionPhase::Closed { reopen_at: now + RECHECK_AFTER };
        if self.trouble.as_deref() != Some(&*text) {
            self.trouble = Some(text.as_str().into());
            out.push(Effect::Note(LogEvent::HistoryRefused { misfit, text }));
        }
    }

    /// Handles a database error. The host retries a failed open by itself.
    pub fn on_failed(&mut self, now: Instant, why: Box<str>) {
        if self.is_disabled() {
            return;
        }
        self.trouble = Some(why);
        if !matches!(self.phase, ProjectionPhase::Closed { .. }) {
            self.phase = ProjectionPhase::Closed { reopen_at: now + REOPEN_AFTER };
        }
    }

    /// Emits the next batch or open request if one is due.
    pub fn poll(&mut self, now: Instant, state: &State, out: &mut Outbox<Effect>) {
        if self.delay.observe(now, state.changes()) {
            self.has_half_full_namespace = state.has_half_full_namespace();
        }
        match self.phase {
            ProjectionPhase::Closed { reopen_at } | ProjectionPhase::Storing { reopen_at, .. }
                if reopen_at <= now =>
            {
                self.request_open(now, out);
            }
            ProjectionPhase::Storing { target, then: AfterBatch::Nothing, reopen_at } => {
                if let Some(through) = self.queue_next(now, target, state, out) {
                    let then = AfterBatch::Queued { through };
                    self.phase = ProjectionPhase::Storing { target, then, reopen_at };
                }
            }
            ProjectionPhase::Closed { .. }
            | ProjectionPhase::Storing { .. }
            | ProjectionPhase::Doubtful(_) => {}
            ProjectionPhase::Disabled { counted, next_at } => {
                self.count(now, counted, next_at, state, out)
            }
            ProjectionPhase::Behind { epoch, rewrite } => {
                self.store_rewrite(now, epoch, rewrite, state, out)
            }
            // Upholds S18: no row is written before the log names the database (P9.2).
            ProjectionPhase::Idle { cursor, .. } if cursor.epoch != state.history_epoch() => {}
            // P9.5: changes were dropped before this database stored them.
            ProjectionPhase::Idle { cursor, .. } if cursor.through < state.stored() => {
                let rewrite = Rewrite { gap: state.gap_after(cursor.through), slot: 0 };
                self.store_rewrite(now, cursor.epoch, rewrite, state, out);
            }
            ProjectionPhase::Idle { cursor, wait } => {
                self.store_next(now, cursor, wait, state, out)
            }
        }
    }

    /// Sends newly finished runs and attempts for the metrics, when there is no database.
    fn count(
        &mut self,
        now: Instant,
        counted: u64,
        next_at: Instant,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let waiting = state.changes().saturating_sub(counted);
        if waiting == 0 || waiting < BATCH_CHANGES_MIN && now < next_at {
            return;
        }
        let batch = state.history_counts(counted, COUNTED_MAX);
        self.phase = ProjectionPhase::Disabled { counted: batch.through, next_at: now + LINGER };
        if !(batch.runs.is_empty() && batch.attempts.is_empty()) {
            out.push(Effect::StoreHistory(Box::new(batch)));
        }
    }

    /// The changes after `sent` that are due. Upholds L20.
    fn due(&mut self, now: Instant, sent: u64, state: &State) -> DueChanges {
        self.delay.set_sent(sent);
        self.delay.due(now, || {
            // Without a running attempt, no change is about to be superseded. Finished tasks count
            // against quotas until stored. A reported fault ends only once the backlog is young,
            // which a delay could prevent.
            let is_history = |fault: &ClusterFault| fault.kind == FaultKind::History;
            !state.settings().is_some_and(|row| row.faults.iter().any(is_history))
                && state.attempts_running() > 0
                && state.outbox_bytes() < self.held_bytes_max
                && !self.has_half_full_namespace
        })
    }

    /// Stores the due changes once there are enough, or the first has waited for [`LINGER`].
    fn store_next(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        wait: IdleWait,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let due = self.due(now, cursor.through, state);
        let waiting = due.through.saturating_sub(cursor.through);
        let since = match wait {
            IdleWait::Lingering { since } => since,
            IdleWait::NoChanges | IdleWait::Held { .. } => now,
        };
        let wait = if waiting == 0 && state.changes() > cursor.through {
            IdleWait::Held { check_at: now + LINGER }
        } else if (1..BATCH_CHANGES_MIN).contains(&waiting) && now < since + LINGER {
            IdleWait::Lingering { since }
        } else if let Some(batch) =
            state.history_batch_until(cursor.through, due.through, due.rows_max)
        {
            let target = self.send(cursor.epoch, batch, out);
            return self.await_batch(now, target, AfterBatch::Nothing);
        } else {
            IdleWait::NoChanges
        };
        self.phase = ProjectionPhase::Idle { cursor, wait };
    }

    /// Sends the batch that follows the one in flight, if it is large, and returns its last change.
    /// A small batch waits, because it can still grow and its changes can be superseded.
    fn queue_next(
        &mut self,
        now: Instant,
        after: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<u64> {
        let due = self.due(now, after.through, state);
        if due.through.saturating_sub(after.through) < self.pacing.queued_changes {
            return None;
        }
        let batch = state.history_batch_until(after.through, due.through, due.rows_max)?;
        Some(self.send(after.epoch, batch, out).through)
    }

    /// Rewrites the next current tasks that the database lacks. The last batch records the gap.
    fn store_rewrite(
        &mut self,
        now: Instant,
        epoch: u64,
        Rewrite { gap, slot }: Rewrite,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let (mut batch, next) = state.history_resync(gap, slot, limits::HISTORY_BATCH_CHANGES_MAX);
        if Bug::GapSkipsTaskRewrite.is_on() {
            batch.tasks.clear();
        }
        match next.map(|slot| Rewrite { gap, slot }) {
            // No task in this range is newer than the database. The next turn continues the pass.
            Some(rewrite) if batch.tasks.is_empty() => {
                self.phase = ProjectionPhase::Behind { epoch, rewrite }
            }
            rest => {
                let target = self.send(epoch, batch, out);
                let then = rest.map_or(AfterBatch::Nothing, AfterBatch::Rewrite);
                self.await_batch(now, target, then);
            }
        }
    }

    /// Emits a batch, and returns the cursor that the database has after storing it.
    fn send(
        &mut self,
        epoch: u64,
        mut batch: HistoryBatch,
        out: &mut Outbox<Effect>,
    ) -> HistoryCursor {
        (batch.cluster, batch.epoch) = (self.cluster, epoch);
        let through = batch.through;
        self.delay.set_sent(through);
        out.push(Effect::StoreHistory(Box::new(batch)));
        HistoryCursor { epoch, through }
    }

    fn await_batch(&mut self, now: Instant, target: HistoryCursor, then: AfterBatch) {
        self.phase = ProjectionPhase::Storing { target, then, reopen_at: now + SILENCE_MAX };
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            ProjectionPhase::Idle { wait: IdleWait::Lingering { since }, .. } => {
                Some(since + LINGER)
            }
            ProjectionPhase::Idle { wait: IdleWait::Held { check_at }, .. } => Some(check_at),
            ProjectionPhase::Closed { reopen_at } | ProjectionPhase::Storing { reopen_at, .. } => {
                Some(reopen_at)
            }
            ProjectionPhase::Behind { .. } => Some(Instant::from_micros(0)),
            // Without a database, Raft's ticks provide enough turns for counting.
            ProjectionPhase::Idle { wait: IdleWait::NoChanges, .. }
            | ProjectionPhase::Doubtful(_)
            | ProjectionPhase::Disabled { .. } => None,
        }
    }
}
