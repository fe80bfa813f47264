//! The history outbox on its way to the database (P9.1–P9.3): one batch at a time, offered again
//! after a failure; the database is never needed to decide.
//!
//! ```text
//!            the host tells a cursor              a batch goes out
//! Closed ─┬─ that fits ──────────────► Idle ─────────────────────► Storing ─► Idle, or Behind again
//!         ├─ below what is in memory ► Behind ── tasks, again ───►
//!         ├─ that does not fit ──────► Doubtful ── a round has confirmed this leader ─► Closed
//!         └─ of no database ─────────► Nowhere
//! ```
//!
//! Whatever fails, is refused or gets lost leads back to `Closed`, from where the host is asked again.
//!
//! A phase only says what to try next: one that is mistaken costs time, never a row. What keeps rows
//! safe stands elsewhere, and is compared anew each time:
//! - The database takes a batch only where its own cursor stands at the batch's `after`, so a late
//!   or repeated one changes nothing.
//! - Rows leave memory only by an agreed `HistoryStored`, which `apply` refuses from a database that
//!   the log does not name and beyond the numbers that it has given out (`state/apply/stored.rs`).
//! - [`State::stored`] is the last number that has left memory so, [`State::changes`] the newest one.
//!   A cursor between them lacks nothing and knows nothing foreign.

use alloc::boxed::Box;
use alloc::string::String;
use core::time::Duration;

use super::fit::{self, Fit, HistoryCursor};
use crate::effect::{Effect, Note};
use crate::id::ClusterId;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::state::outbox::{HistoryBatch, HistoryGap};
use crate::time::Instant;

/// Fewer changes than this wait for company, as long as [`COMPANY`].
const BATCH_CHANGES_MIN: u64 = 1_000;
/// How long a change waits for company: the commit's fsync is then a small part.
const COMPANY: Duration = Duration::from_millis(50);
/// Changes that are looked at in one turn when they are only counted: more than a turn brings.
const COUNTED_MAX: usize = 8 * limits::HISTORY_BATCH_CHANGES_MAX;
/// After a failed transaction the database is opened anew, not sooner than this.
const REOPEN_AFTER: Duration = Duration::from_secs(1);
/// Between two looks at a database that is not the log's: an operator may have given another one.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// A host that says nothing for so long is asked again, since orders and answers may be lost. Longer
/// than a database may take for a transaction; only a change of its tables may take longer, and a
/// repeated order does no harm then.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// What a database's word leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing further.
    Nothing,
    /// The log should be told that history has everything up to there, and in which database.
    Stored(HistoryCursor),
    /// A round begun from here on must confirm this leader; then [`Projection::confirmed`] is
    /// called with the same cursor.
    Confirm(HistoryCursor),
}

/// Where the projection of one leadership stands.
#[derive(Debug)]
pub struct Projection {
    cluster: ClusterId,
    phase: Phase,
    /// Why nothing is stored; none once something is.
    trouble: Option<Box<str>>,
    /// A database whose rows are another log's, as a round has shown, and where it stood then.
    alien: Option<HistoryCursor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Nothing can be stored. The host was asked to open the database, or had a reason not to; it is
    /// asked at this moment.
    Closed { ask: Instant },
    /// The next batch begins behind the cursor, once the log names this database.
    Idle { cursor: HistoryCursor, lonely_since: Option<Instant> },
    /// The database lacks what has left memory: current tasks are written again.
    Behind { epoch: u64, again: Rewrite },
    /// A batch is out that ends at `through`; behind it, tasks may have to be written again.
    Storing { through: u64, then: Option<Rewrite>, ask: Instant },
    /// The cursor does not fit what this node has applied: a newer leader's word, or not this log's.
    /// Nothing is stored until a ReadIndex round or the end of this leadership tells which.
    Doubtful(HistoryCursor),
    /// `--history none`: the leader lets ended tasks go by itself. What has ended is handed out all the
    /// same, up to `counted` so far and from `look` on again: the host counts it.
    Nowhere { counted: u64, look: Instant },
}

/// A walk over all current tasks, for a database that lacks changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rewrite {
    gap: HistoryGap,
    /// Where it goes on.
    slot: u64,
}

impl Projection {
    /// Asks for the database.
    pub fn open(cluster: ClusterId, now: Instant, out: &mut Outbox<Effect>) -> Self {
        let phase = Phase::Closed { ask: now };
        let mut projection = Self { cluster, phase, trouble: None, alien: None };
        projection.ask(now, out);
        projection
    }

    fn ask(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        out.push(Effect::OpenHistory { cluster: self.cluster });
        self.phase = Phase::Closed { ask: now + SILENCE_MAX };
    }

    /// The database is ready and stands at `cursor`.
    pub fn ready(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Heard {
        if matches!(self.phase, Phase::Storing { .. }) {
            return Heard::Nothing;
        }
        if cursor.epoch == 0 {
            if !self.is_nowhere() {
                // An earlier leader has counted the rest.
                self.phase = Phase::Nowhere { counted: state.changes(), look: now };
            }
            return Heard::Nothing;
        }
        if let Some(alien) = self.alien
            && alien.epoch == cursor.epoch
        {
            self.refused(now, fit::another_log(alien.through), out);
            return Heard::Nothing;
        }
        let fit = Fit::of(cursor, state);
        if let Some(text) = fit.warning(cursor, state) {
            out.push(Effect::Note(Note::Warning { text }));
        }
        if fit.is_doubtful() {
            self.phase = Phase::Doubtful(cursor);
            return Heard::Confirm(cursor);
        }
        self.phase = Phase::Idle { cursor, lonely_since: None };
        let news = state.history_epoch() != cursor.epoch || cursor.through > state.stored();
        if news { Heard::Stored(cursor) } else { Heard::Nothing }
    }

    /// A round has confirmed that this node led after it had heard of a cursor that does not fit the
    /// log. A leader has applied all that was ever committed when it was elected, so no newer leader
    /// wrote there. That our own changes have those numbers by now would prove nothing: they are
    /// others than the rows' (decision 6).
    pub fn confirmed(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if self.phase != Phase::Doubtful(cursor) {
            return;
        }
        let known = state.history_epoch();
        if known == 0 || known == cursor.epoch {
            self.alien = Some(cursor);
            self.refused(now, fit::another_log(cursor.through), out);
        } else {
            self.refused(now, fit::an_earlier_one(cursor, known), out);
        }
    }

    /// A transaction committed, or an earlier one had.
    pub fn stored(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Heard {
        let Phase::Storing { through: expected, then, .. } = self.phase else {
            return Heard::Nothing;
        };
        if cursor.through < expected {
            return Heard::Nothing;
        }
        self.trouble = None;
        if cursor.through > expected {
            // The cursor stands where another leader left it: as after an open.
            self.phase = Phase::Closed { ask: now };
            return self.ready(now, cursor, state, out);
        }
        match then {
            Some(again) => {
                self.phase = Phase::Behind { epoch: cursor.epoch, again };
                Heard::Nothing
            }
            None => {
                self.phase = Phase::Idle { cursor, lonely_since: None };
                Heard::Stored(cursor)
            }
        }
    }

    /// Whether there is no database and never will be (P9.5).
    pub fn is_nowhere(&self) -> bool {
        matches!(self.phase, Phase::Nowhere { .. })
    }

    /// Why nothing is stored, and what to do, as far as the database or this node said so.
    pub fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    /// The database is not this log's. An operator hears of it once, and it is looked at again.
    pub fn refused(&mut self, now: Instant, text: String, out: &mut Outbox<Effect>) {
        self.phase = Phase::Closed { ask: now + LOOK_AGAIN_AFTER };
        if self.trouble.as_deref() != Some(&*text) {
            self.trouble = Some(text.as_str().into());
            out.push(Effect::Note(Note::HistoryRefused { text }));
        }
    }

    /// The database cannot be reached, or refused. The host tries again by itself.
    pub fn failed(&mut self, now: Instant, why: Box<str>) {
        if self.is_nowhere() {
            return;
        }
        self.trouble = Some(why);
        if !matches!(self.phase, Phase::Closed { .. }) {
            self.phase = Phase::Closed { ask: now + REOPEN_AFTER };
        }
    }

    /// Offers the next batch when it is time.
    pub fn offer(&mut self, now: Instant, state: &State, out: &mut Outbox<Effect>) {
        match self.phase {
            Phase::Closed { ask } | Phase::Storing { ask, .. } => {
                if ask <= now {
                    self.ask(now, out);
                }
            }
            Phase::Doubtful(_) => {}
            Phase::Nowhere { counted, look } => self.count(now, (counted, look), state, out),
            Phase::Behind { epoch, again } => self.store_again(now, epoch, again, state, out),
            // Upholds S18: no row before the log names the database (P9.2).
            Phase::Idle { cursor, .. } if cursor.epoch != state.history_epoch() => {}
            // P9.5: changes have left memory that this database was to get.
            Phase::Idle { cursor, .. } if cursor.through < state.stored() => {
                let again = Rewrite { gap: state.gap_after(cursor.through), slot: 0 };
                self.store_again(now, cursor.epoch, again, state, out);
            }
            Phase::Idle { cursor, lonely_since } => {
                self.store_next(now, cursor, lonely_since, state, out);
            }
        }
    }

    /// Hands out what has ended since, where nothing stores it.
    fn count(
        &mut self,
        now: Instant,
        (counted, look): (u64, Instant),
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let waiting = state.changes().saturating_sub(counted);
        if waiting == 0 || waiting < BATCH_CHANGES_MIN && now < look {
            return;
        }
        let batch = state.history_counts(counted, COUNTED_MAX);
        self.phase = Phase::Nowhere { counted: batch.through, look: now + COMPANY };
        if !(batch.runs.is_empty() && batch.attempts.is_empty()) {
            out.push(Effect::StoreHistory(Box::new(batch)));
        }
    }

    /// The next changes, once there are many or the first has waited.
    fn store_next(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        lonely_since: Option<Instant>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let waiting = state.changes().saturating_sub(cursor.through);
        if waiting == 0 {
            return;
        }
        let since = lonely_since.unwrap_or(now);
        if waiting < BATCH_CHANGES_MIN && now < since + COMPANY {
            self.phase = Phase::Idle { cursor, lonely_since: Some(since) };
            return;
        }
        match state.history_batch(cursor.through, limits::HISTORY_BATCH_CHANGES_MAX) {
            Some(batch) => self.store(now, cursor.epoch, batch, None, out),
            None => self.phase = Phase::Idle { cursor, lonely_since: None },
        }
    }

    /// The next current tasks that the database lacks; the last of them with the gap.
    fn store_again(
        &mut self,
        now: Instant,
        epoch: u64,
        Rewrite { gap, slot }: Rewrite,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let (mut batch, next) = state.history_again(gap, slot, limits::HISTORY_BATCH_CHANGES_MAX);
        if Bug::GapSkipsTaskRewrite.is_on() {
            batch.tasks.clear();
        }
        let then = next.map(|slot| Rewrite { gap, slot });
        match then {
            // Nothing here is newer than the database: the next turn goes on from there.
            Some(again) if batch.tasks.is_empty() => self.phase = Phase::Behind { epoch, again },
            Some(_) | None => self.store(now, epoch, batch, then, out),
        }
    }

    fn store(
        &mut self,
        now: Instant,
        epoch: u64,
        mut batch: HistoryBatch,
        then: Option<Rewrite>,
        out: &mut Outbox<Effect>,
    ) {
        (batch.cluster, batch.epoch) = (self.cluster, epoch);
        self.phase = Phase::Storing { through: batch.through, then, ask: now + SILENCE_MAX };
        out.push(Effect::StoreHistory(Box::new(batch)));
    }

    /// When to call [`Projection::offer`] although nothing happened.
    pub fn next(&self) -> Option<Instant> {
        match self.phase {
            Phase::Idle { lonely_since: Some(since), .. } => Some(since + COMPANY),
            Phase::Closed { ask } | Phase::Storing { ask, .. } => Some(ask),
            // At once.
            Phase::Behind { .. } => Some(Instant::from_micros(0)),
            // Raft's ticks are turns enough to count in.
            Phase::Idle { lonely_since: None, .. } | Phase::Doubtful(_) | Phase::Nowhere { .. } => {
                None
            }
        }
    }
}
