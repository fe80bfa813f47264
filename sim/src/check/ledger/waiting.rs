//! The reasons for which a run waits according to the log, as the reference for S82.

use std::ops::{BitOr, BitOrAssign};

use dtask_core::id::Token;
use dtask_core::spec::{Profile, Rate};
use dtask_core::state::LineReason;
use dtask_core::state::view::{PauseView, RunView, WaitCode};
use dtask_core::time::Timestamp;
use dtask_explain::why::Code;

use super::{Ledger, LedgerRecord, RecordKind};

/// A set of span codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Causes(u32);

impl Causes {
    /// The set that has `code` if the condition holds.
    pub const fn when(condition: bool, code: Code) -> Self {
        let bit = match code {
            Code::Wait(code) => code as u32,
            Code::Running => 30,
            Code::Unknown => 31,
        };
        Self((condition as u32) << bit)
    }

    /// The set of the wait codes whose condition holds.
    pub fn of<const N: usize>(codes: [(WaitCode, bool); N]) -> Self {
        let sets = codes.into_iter().map(|(code, holds)| Self::when(holds, Code::Wait(code)));
        sets.fold(Self::default(), BitOr::bitor)
    }

    pub const fn contains(self, code: Code) -> bool {
        self.0 & Self::when(true, code).0 != 0
    }
}

impl BitOr for Causes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Causes {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl Ledger {
    /// What keeps an unfinished run out of its line now, or would if its attempt had ended.
    pub fn run_causes(&self, run: &LedgerRecord) -> Causes {
        let task = match run.kind {
            RecordKind::Run { parent } => self.record(parent).unwrap_or(run),
            RecordKind::OneOff | RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => run,
        };
        let has_timer = run.due_by > self.at;
        let suspension = run.suspension();
        let shares_key = self.is_key_full(run) || self.key_peers(run).next().is_some();
        Causes::of([
            (WaitCode::NotDue, has_timer && run.began.is_none()),
            (WaitCode::Backoff, has_timer && run.began.is_some()),
            (WaitCode::Diverged, has_timer && run.divergence().is_some()),
            (WaitCode::Sleep, suspension == Some(WaitCode::Sleep)),
            (WaitCode::Event, suspension == Some(WaitCode::Event)),
            (WaitCode::Children, suspension == Some(WaitCode::Children)),
            (WaitCode::Compensating, suspension == Some(WaitCode::Compensating)),
            (WaitCode::PausedTask, task.paused.is_some() && !run.is_manual),
            (WaitCode::Dependency, run.awaits_upstream()),
            (WaitCode::PreviousRun, self.has_rival(run)),
            (WaitCode::KeyLimit, shares_key || self.waits_for_key_rate_or_order(run)),
        ])
    }

    /// The pauses and limits that keep runs with this profile from starting now. `starting`
    /// attempts count toward the limits because their start was being committed.
    pub fn queue_causes(&self, profile: &Profile, starting: u32) -> Causes {
        let queue = &profile.queue;
        let (limits, open) = (self.limits.get(queue), self.open_in.get(queue).unwrap_or(&0));
        let is_full =
            limits.and_then(|it| it.concurrency).is_some_and(|most| open + starting >= most);
        // Every start reaches the rate, even if only for less than the time between two samples.
        let is_paced = limits
            .is_some_and(|it| it.is_rate_reached(self.at) || it.rate.is_some() && starting > 0);
        Causes::of([
            (WaitCode::PausedCluster, self.queue_pauses.contains_key("")),
            (WaitCode::PausedQueue, self.queue_pauses.contains_key(queue)),
            (WaitCode::QueueLimit, is_full),
            (WaitCode::RateLimit, is_paced),
        ])
    }

    /// The pause or limit that keeps a queue from starting any run at `at`.
    pub fn restriction(&self, queue: &str, at: Timestamp) -> Option<LineReason> {
        if self.queue_pauses.contains_key("") {
            return Some(LineReason::new(WaitCode::PausedCluster));
        } else if self.queue_pauses.contains_key(queue) {
            return Some(LineReason::new(WaitCode::PausedQueue));
        }
        let limits = self.limits.get(queue)?;
        if !limits.rate_allows(at) {
            return Some(LineReason { rate: limits.rate, ..LineReason::new(WaitCode::RateLimit) });
        }
        let (used, limit) = (self.open_in.get(queue).copied().unwrap_or(0), limits.concurrency?);
        (used >= limit).then(|| LineReason { used, limit, ..LineReason::new(WaitCode::QueueLimit) })
    }

    /// The concurrency limit and the rate limit of each queue that has limits.
    pub fn queue_limits(&self) -> impl Iterator<Item = (&str, Option<u32>, Option<Rate>)> {
        self.limits.iter().map(|(queue, it)| (&**queue, it.concurrency, it.rate))
    }

    /// An attempt's number, and the name of its worker unless the scheduler runs it.
    pub fn number_and_worker(&self, token: Token) -> Option<(u16, Option<&str>)> {
        let attempt = self.attempt(token)?;
        Some((attempt.number, self.instances.get(&attempt.instance).map(|it| &*it.name)))
    }

    /// The unfinished schedules, with their serials.
    pub fn live_schedules(&self) -> impl Iterator<Item = (u64, &LedgerRecord)> {
        let all = self.schedules.iter().filter_map(|serial| Some((*serial, self.record(*serial)?)));
        all.filter(|(_, task)| task.done.is_none())
    }

    /// The view of a task's run, and the serial under which the run was tracked while it was
    /// unfinished. A fire time that was skipped at once has only its task's serial.
    pub fn run_and_serial(&self, task: u64, number: u32) -> Option<(RunView, u64)> {
        let record = self.record(task)?;
        let own = record.runs.get((number as usize).checked_sub(1)?).copied().flatten();
        Some((self.numbered_run(record, number)?, own.unwrap_or(task)))
    }

    /// The serial of a run's task, and the run's number.
    pub fn task_and_number(&self, run: u64) -> (u64, u32) {
        let task = self.task_of(run);
        (task, self.record(run).filter(|_| task != run).map_or(1, LedgerRecord::run_number))
    }
}

impl LedgerRecord {
    /// The task's pause, while it is in effect.
    pub fn pause(&self) -> Option<&PauseView> {
        self.paused.and(self.visible.pause.as_ref())
    }

    pub const fn created_at(&self) -> Timestamp {
        self.visible.created_at
    }
}
