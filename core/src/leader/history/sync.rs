//! Turns the history database's progress into log commands that free memory (P9.2, P9.5), and
//! pauses a cluster whose database a restored cluster has taken over (P14.7).

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::fit::HistoryCursor;
use super::projection::{CursorAction, Projection, RECHECK_AFTER};
use crate::effect::{Effect, HistoryMisfit, LogEvent, Topic};
use crate::id::ClusterId;
use crate::leader::LeaderConfig;
use crate::leader::confirm::Unconfirmed;
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::{Command, State};
use crate::time::{Instant, Timestamp};
use crate::{limits, stored_text};

/// The most changes that one `HistoryStored` command covers (P1.5).
const STORED_STEP: u64 = limits::ROWS_PER_COMMAND_MAX as u64;

/// The leader's writer of history, and how much of its progress is proposed to the log.
#[derive(Debug, Default)]
pub(crate) struct HistorySync {
    /// `None` until the leader is awake.
    projection: Option<Projection>,
    /// An open database that the log does not name, or none at all. It waits for a majority.
    candidate: Option<HistoryCursor>,
    /// When the candidate is opened again, because an operator may have restored its contents.
    recheck_at: Option<Instant>,
    /// Why the candidate is not used yet.
    objection: &'static str,
    /// Database positions, as epoch and change number, that the next plan proposes.
    stored: Vec<(u64, u64)>,
    /// The last change that was proposed as stored or dropped.
    pub(super) stored_through: u64,
    /// The backlog is so large that changes are being dropped unstored (P9.5).
    dropping: bool,
    /// The restored cluster that owns the database. The next plan takes it.
    successor: Option<ClusterId>,
}

impl HistorySync {
    pub(in crate::leader) fn open(
        &mut self,
        config: &LeaderConfig,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        self.projection = Some(Projection::open(config, now, out));
    }

    /// Handles an opened database. Returns a cursor that needs a ReadIndex round before it is used.
    pub(crate) fn on_ready(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Unconfirmed> {
        let action = self.projection.as_mut()?.on_ready(now, cursor, state, out);
        let is_new =
            action == CursorAction::Propose(cursor) && cursor.epoch != state.history_epoch();
        self.candidate = (is_new || cursor.epoch == 0).then_some(cursor);
        self.recheck_at = is_new.then(|| now + RECHECK_AFTER);
        if is_new { None } else { self.follow_up(action) }
    }

    /// The epoch of the database that waits for [`Self::decide`].
    pub(crate) fn candidate_epoch(&self) -> Option<u64> {
        self.candidate.map(|cursor| cursor.epoch)
    }

    /// Starts to use the candidate, or records why it still waits (P9.2).
    pub(crate) fn decide(&mut self, verdict: Result<(), &'static str>) {
        self.objection = verdict.err().unwrap_or_default();
        let accepted = self.candidate.take_if(|_| verdict.is_ok()).filter(|it| it.epoch != 0);
        self.stored.extend(accepted.map(|cursor| (cursor.epoch, cursor.through)));
    }

    pub(crate) fn on_stored(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Unconfirmed> {
        let action = self.projection.as_mut()?.on_stored(now, cursor, state, out);
        self.follow_up(action)
    }

    fn follow_up(&mut self, action: CursorAction) -> Option<Unconfirmed> {
        match action {
            CursorAction::Nothing => None,
            CursorAction::Propose(cursor) => {
                self.stored.push((cursor.epoch, cursor.through));
                None
            }
            CursorAction::Confirm(cursor) => Some(Unconfirmed::Cursor(cursor)),
        }
    }

    pub(in crate::leader) fn on_confirmed(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if let Some(projection) = &mut self.projection {
            projection.on_confirmed(now, cursor, state, out);
        }
    }

    /// Handles a reader that waits for the database to have `change` (P9.6).
    pub(crate) fn on_wanted(&mut self, change: u64) {
        if let Some(projection) = &mut self.projection {
            projection.on_wanted(change);
        }
    }

    pub(crate) fn on_failed(&mut self, now: Instant, why: Box<str>) {
        self.candidate.take_if(|cursor| cursor.epoch != 0);
        if let Some(projection) = &mut self.projection {
            projection.on_failed(now, why);
        }
    }

    pub(in crate::leader) fn on_refused(
        &mut self,
        now: Instant,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let Some(projection) = &mut self.projection else { return };
        self.stored_through = state.stored();
        let text =
            "the position of the history database does not match the Raft log; checking it again";
        projection.refuse(now, HistoryMisfit::Position, text.into(), out);
    }

    /// Why history is not being written, if a reason is known.
    pub(crate) fn trouble(&self) -> Option<&str> {
        self.candidate.map(|_| self.objection).or_else(|| self.error())
    }

    /// Why the database has failed or was refused. Waiting briefly for a majority is normal.
    pub(in crate::leader) fn error(&self) -> Option<&str> {
        self.projection.as_ref()?.trouble()
    }

    /// Whether the backlog is so large that changes are being dropped (P9.5).
    pub(crate) const fn is_dropping(&self) -> bool {
        self.dropping
    }

    /// Whether the cluster runs with `--history none`.
    pub(in crate::leader) fn is_disabled(&self) -> bool {
        self.candidate.is_none() && self.projection.as_ref().is_some_and(Projection::is_disabled)
    }

    pub(in crate::leader) fn next_deadline(&self) -> Option<Instant> {
        self.projection.as_ref()?.next_deadline()
    }

    pub(in crate::leader) fn end_turn(
        &mut self,
        now: Instant,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if let Some(projection) = &mut self.projection {
            if self.recheck_at.take_if(|at| *at <= now).is_some() && self.candidate.is_some() {
                projection.request_open(now, out);
            }
            projection.poll(now, state, out);
        }
    }

    pub(in crate::leader) fn plan(
        &mut self,
        at: Timestamp,
        state: &State,
        terms: &LeaderConfig,
        drafts: &mut Drafts,
        out: &mut Outbox<Effect>,
    ) {
        self.evict_without_database(state, terms);
        self.plan_dropped(at, state, terms, drafts);
        self.plan_stored(at, state, drafts);
        self.plan_superseded(at, state, drafts, out);
    }

    fn plan_stored(&mut self, at: Timestamp, state: &State, drafts: &mut Drafts) {
        for (epoch, through) in core::mem::take(&mut self.stored) {
            let mut from = self.stored_through.max(state.stored());
            // P9.2: names the new database in the log, even without progress.
            if through <= from && epoch != state.history_epoch() {
                drafts.push(at, &Command::HistoryStored { epoch, through }, Origin::HistoryStored);
            }
            // P1.5: one command touches a limited number of rows.
            while from < through {
                from = through.min(from + STORED_STEP);
                let command = Command::HistoryStored { epoch, through: from };
                drafts.reserve_records(limits::ROWS_PER_COMMAND_MAX);
                drafts.push(at, &command, Origin::HistoryStored);
            }
            self.stored_through = from;
        }
    }

    /// P9.5: history never blocks an accepted run. When the backlog nears its limit, the oldest
    /// changes are dropped unstored and counted. Each gap makes the database rewrite all tasks, so
    /// dropping starts at 95% and continues down to 90%, which gives the database time to catch up.
    fn plan_dropped(
        &mut self,
        at: Timestamp,
        state: &State,
        terms: &LeaderConfig,
        drafts: &mut Drafts,
    ) {
        let percent = if self.dropping { 90 } else { 95 };
        self.dropping = state.outbox_bytes() > terms.outbox_bytes_max / 100 * percent;
        if !self.dropping
            || self.stored_through > state.stored()
            || state.changes() == state.stored()
            || Bug::HistoryBacklogUnbounded.is_on()
        {
            return;
        }
        let through = state.changes().min(state.stored() + STORED_STEP);
        drafts.push(at, &Command::HistoryDropped { through }, Origin::HistoryDropped);
        self.stored_through = through;
    }

    /// P9.5: without a database, the oldest finished tasks leave memory when there are more than
    /// `finished_kept`, or before their size would cause new work to be refused.
    fn evict_without_database(&mut self, state: &State, terms: &LeaderConfig) {
        // The metrics count a change from its record, so the record must stay until then.
        let Some(counted) = self.projection.as_ref().and_then(Projection::counted) else { return };
        // One step at a time, because its effect is known only after it is applied.
        if !self.is_disabled() || self.stored_through > state.stored() || counted <= state.stored()
        {
            return;
        }
        let (kept, finished) = (terms.finished_kept, state.finished_in_memory());
        // A change frees at most one run and its task, so a step leaves at least `kept`. The 10%
        // slack batches the steps.
        let many = finished > kept + kept / 10;
        let heavy = state.outbox_bytes() > terms.outbox_bytes_max / 2;
        if many || heavy {
            let step = if many { (finished - kept).clamp(1, STORED_STEP) } else { STORED_STEP };
            self.stored.push((0, counted.min(state.stored() + step)));
        }
    }

    /// Handles a database that belongs to the cluster `owner`, as the host reports on every try. If
    /// the log names this database, a restore has taken it over. Any other is a wrong address.
    pub(crate) fn on_foreign(&mut self, owner: ClusterId, epoch: u64, state: &State) {
        self.successor = (epoch == state.history_epoch()).then_some(owner);
    }

    /// Pauses this cluster if a restored one has replaced it. Upholds S30.
    fn plan_superseded(
        &mut self,
        at: Timestamp,
        state: &State,
        drafts: &mut Drafts,
        out: &mut Outbox<Effect>,
    ) {
        let Some(successor) = self.successor.take().filter(|_| !Bug::SupersededClusterRuns.is_on())
        else {
            return;
        };
        let note = stored_text::superseded_note(successor);
        if state.pause_of("").is_none_or(|pause| *pause.note != note) {
            let text = format!(
                "pausing the cluster: its history database now belongs to cluster {:016x}, which \
                 was restored from a backup of this one. Stop this cluster. If this is the restored \
                 cluster, the database was rolled back; see docs/operations/backup-restore.md",
                successor.0
            );
            out.push(Effect::Note(LogEvent::Warning { topic: Topic::Superseded, text }));
            drafts.push(
                at,
                &Command::SetQueuePause { queue: "", pause: Some(&note) },
                Origin::Superseded,
            );
        }
    }
}
