//! S27: checks the wait reason of a task against the ledger, with the names, numbers and times in
//! it.

use std::fmt::Display;

use dtask_core::spec::Profile;
use dtask_core::state::view::{PauseView, TaskStatus, TaskView, WaitCode, WaitView};
use dtask_core::stored_text;

use super::{Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::leader::mentions;
use crate::check::{Violation, hold};

impl Ledger {
    /// S27: the reason is true of the task or of one of its unfinished runs. A ready task without a
    /// reason has a run that needs only a worker.
    pub fn s27_wait_reason_is_true(&self, view: &TaskView) -> Result<LedgerEvent, Violation> {
        let Some(task) = self.record(view.serial) else { return Ok(LedgerEvent::Nothing) };
        let runs = self.unfinished_runs(view.serial);
        let waiting = runs.iter().filter_map(|run| self.record(*run));
        let mut waiting = waiting.filter(|run| run.open.is_none());
        let Some(wait) = &view.wait else {
            let mut free = waiting.filter(|run| !self.is_paused(&run.profile.queue));
            let free = free.any(|run| !self.is_queue_full(run) && !self.is_key_full(run));
            let id = &task.id;
            hold!(
                "S27",
                view.status != TaskStatus::Ready || free,
                "{id} is held, and does not say so"
            );
            return Ok(LedgerEvent::Nothing);
        };
        let is_true = self.is_true_of_task(wait, task, runs.is_empty())
            || waiting.any(|run| self.is_true_of_run(wait, run, &runs));
        hold!(
            "S27",
            is_true && wait.since <= self.at,
            "{} is said to wait at {}: {wait:?}; its runs are {:?}",
            task.id,
            self.at(),
            runs.iter().map(|run| self.record(*run)).collect::<Vec<_>>()
        );
        Ok(LedgerEvent::Waits(wait.code))
    }

    fn is_true_of_task(&self, wait: &WaitView, task: &LedgerRecord, is_idle: bool) -> bool {
        match (wait.code, &task.kind) {
            (WaitCode::NotDue, RecordKind::Recurring { next: Some(next), .. }) => {
                wait.until == Some(*next) && task.hold().is_none()
            }
            (WaitCode::UnknownCalendar, _) => task.hold() == Some(&*wait.message),
            (WaitCode::NotDue, RecordKind::Recurring { backfill: Some(cursor), .. }) => {
                is_idle && wait.message.contains(&cursor.next.to_string())
            }
            (WaitCode::PausedTask, _) => shows_pause(wait, task.pause()),
            (WaitCode::PausedCluster, _) => shows_pause(wait, self.pause_of("")),
            _ => false,
        }
    }

    /// `runs` has the unfinished runs of its task.
    fn is_true_of_run(&self, wait: &WaitView, run: &LedgerRecord, runs: &[u64]) -> bool {
        let says = |value: &dyn Display| mentions(&wait.message, &value.to_string());
        let is_due_then = wait.until.is_some_and(|it| (run.not_before..=run.due_by).contains(&it));
        let queue = &run.profile.queue;
        let (names_queue, limits) = (|| says(queue), self.limits.get(queue));
        match wait.code {
            WaitCode::NotDue => run.began.is_none() && is_due_then,
            WaitCode::Sleep | WaitCode::Event | WaitCode::Children | WaitCode::Compensating => {
                self.is_suspended_as(run, wait)
            }
            WaitCode::Diverged => {
                is_due_then && run.divergence().is_some_and(|how| wait.message.starts_with(how))
            }
            WaitCode::Backoff => {
                run.began.is_some()
                    && run.divergence().is_none()
                    && is_due_then
                    && says(&run.visible.attempts)
            }
            WaitCode::Dependency => {
                let open = run.flow.upstreams.iter().filter(|(_, end)| end.is_none());
                let more = open.clone().count().saturating_sub(1);
                open.into_iter().any(|(task, _)| says(&self.id_of(*task)))
                    && (more == 0 || says(&more))
            }
            WaitCode::PreviousRun => {
                let is_ahead = |other: &LedgerRecord| {
                    let (own, ahead) = (run.run_number(), other.run_number());
                    own != ahead
                        && !other.beside
                        && (other.open.is_some() || !self.is_set_aside(other))
                        && says(&own)
                        && says(&ahead)
                };
                self.has_rival(run)
                    && runs.iter().filter_map(|other| self.record(*other)).any(is_ahead)
            }
            WaitCode::KeyLimit => {
                self.is_behind_key(&wait.message, run) || self.shows_key_rate_or_order(wait, run)
            }
            WaitCode::PausedQueue => names_queue() && shows_pause(wait, self.pause_of(queue)),
            WaitCode::QueueLimit => {
                let most = limits.and_then(|it| it.concurrency).filter(|_| self.is_queue_full(run));
                names_queue() && most.is_some_and(|most| says(&most))
            }
            WaitCode::RateLimit => {
                let rate = limits.and_then(|it| it.rate.filter(|_| !it.rate_allows(self.at)));
                names_queue()
                    && self.is_rate_limited(run, wait.until)
                    && rate.is_some_and(|rate| says(&rate))
            }
            WaitCode::PausedTask
            | WaitCode::PausedCluster
            | WaitCode::NoWorkerForType
            | WaitCode::NoWorkerForLabels
            | WaitCode::NoFreeSlot
            | WaitCode::NoLeader
            | WaitCode::UnknownCalendar => false,
        }
    }

    /// Whether the run waits for its concurrency key, and `message` has that key, its limit and a
    /// task that is ahead.
    fn is_behind_key(&self, message: &str, run: &LedgerRecord) -> bool {
        let Profile { queue, key, .. } = &run.profile;
        let has_limit = match self.limits.get(queue).map_or(1, |it| it.per_key) {
            u32::MAX => true,
            most => {
                most > 1 && self.is_key_taken_by_debounce(run)
                    || mentions(message, &most.to_string())
            }
        };
        let holds = |other: &LedgerRecord| {
            other.open.is_some() && other.profile.queue == *queue && other.profile.key == *key
        };
        let is_named = |other: &LedgerRecord| mentions(message, &other.id);
        let is_ahead_named = match self.open_with_key(run) {
            0 => self.key_peers(run).any(|(_, other)| is_named(other)),
            _ => self.unfinished().any(|(_, other)| holds(other) && is_named(other)),
        };
        let is_behind = match self.is_key_full(run) {
            true => is_ahead_named,
            false => self.key_peers(run).next().is_some(),
        };
        is_behind && has_limit && mentions(message, key)
    }

    fn pause_of(&self, queue: &str) -> Option<&PauseView> {
        self.queue_pauses.get(queue).map(|(_, pause)| pause)
    }
}

fn shows_pause(wait: &WaitView, pause: Option<&PauseView>) -> bool {
    pause.is_some_and(|pause| {
        wait.since == pause.since && wait.message.ends_with(&*stored_text::display(&pause.note))
    })
}
