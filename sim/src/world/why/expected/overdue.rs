//! What the rows show about a leader that can have been absent, or late with a run's due time.

use std::ops::Range;

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::{AttemptView, WaitCode};
use dtask_core::state::{AuditAction, AuditEntry, WaitEntry, WaitEvent, key_line_name};
use dtask_core::time::Timestamp;
use dtask_explain::why::{Caveat, Code};

use super::keys::SHARED_LIMITS;
use super::{Expected, Life, SECOND, Spec, unknown, waits};
use crate::world::why::wanted::Detail;

const TIMERS: [WaitCode; 2] = [WaitCode::NotDue, WaitCode::Backoff];

/// Whether the row is that of a leader, and shows that none could act at `at`.
fn is_outage(row: &WaitEntry, at: Timestamp) -> bool {
    matches!(row.event, WaitEvent::Leader { overdue_since: Some(since), .. }
        if (since..row.at).contains(&at))
}

/// What keeps the run from being due. For an unknown span, these are its possible holds.
fn holds_of(Expected(code, possible, _): &Expected) -> Vec<WaitCode> {
    use WaitCode::{Dependency, PausedCluster, PausedQueue, PausedTask, PreviousRun};
    let holds = [Dependency, PreviousRun, PausedCluster, PausedQueue, PausedTask];
    let codes = if let Code::Wait(code) = code { vec![*code] } else { possible.clone() };
    codes.into_iter().filter(|it| holds.contains(it) || TIMERS.contains(it)).collect()
}

/// What keeps the run from being due, or the timer that may do so.
fn hold_of(span: &Expected) -> Option<WaitCode> {
    holds_of(span).into_iter().find(|it| span.0 != Code::Unknown || TIMERS.contains(it))
}

impl Life<'_> {
    /// Whether the leader had recorded that it was behind at `at`.
    pub(super) fn is_behind(&self, at: Timestamp) -> bool {
        let mut rows = self.waits.iter().filter(|it| !matches!(it.event, WaitEvent::Line { .. }));
        rows.rfind(|it| it.at <= at)
            .is_some_and(|it| it.event == WaitEvent::Overdue { is_behind: true })
    }

    fn is_absent(&self, at: Timestamp) -> bool {
        self.waits.iter().any(|row| is_outage(row, at))
    }

    /// The start of the first 2 seconds from `from` on in which `is_hindered` is never true.
    fn first_free(&self, from: Timestamp, is_hindered: impl Fn(Timestamp) -> bool) -> Timestamp {
        let mut since = from;
        for pair in self.edges(from..Timestamp::MAX, None).windows(2) {
            if is_hindered(pair[0]) && pair[0].since(since) < 2 * SECOND {
                since = pair[1];
            }
        }
        since
    }

    /// The start of the first 2 seconds from `due` on with a prompt leader and without a pause.
    pub(super) fn free_since(&self, due: Timestamp) -> Timestamp {
        let pauses = [WaitCode::PausedCluster, WaitCode::PausedTask];
        self.first_free(due, |at| {
            self.is_absent(at)
                || self.is_behind(at)
                || pauses.into_iter().any(|code| self.pause_row(code, at).is_some())
                || self.task.paused.as_ref().is_some_and(|it| it.since <= at)
        })
    }

    /// The span at `at` if there was a leader, with the causes that lower levels do not rule out.
    fn own_wait_at(
        &self,
        at: Timestamp,
        wait: &Range<Timestamp>,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> Option<Expected> {
        let committed_at = previous.and_then(|it| it.backoff).map(|it| it.from);
        if let Some(end) = committed_at.filter(|it| at < *it && it.since(wait.start) >= 2 * SECOND)
        {
            let mut leaders = self.waits.iter().filter(|it| it.event.line().is_empty());
            return unknown(
                leaders.any(|it| at < it.at && it.at <= end).then_some(WaitCode::NoLeader),
            );
        }
        let Expected(code, mut possible, mut details) =
            self.led_wait_at(at, wait.start, previous, next)?;
        if code == Code::Unknown {
            let task = self
                .doubted(WaitCode::PausedTask, at)
                .filter(|code| self.obeys_pause(at, next) && !possible.contains(code));
            possible.extend(self.doubted(WaitCode::PausedCluster, at).into_iter().chain(task));
        } else if !details.iter().any(|it| matches!(it, Detail::Caveat(_))) {
            details.extend(self.caveat(code, at, wait, previous, next).map(Detail::Caveat));
        }
        Some(Expected(code, possible, details))
    }

    /// The delay that a timer, an unsampled key or a limit can include, if the level recorded none.
    /// The outer option is empty if the rows leave that open.
    fn caveat(
        &self,
        code: Code,
        at: Timestamp,
        wait: &Range<Timestamp>,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> Option<Option<Caveat>> {
        let is_key = code == Code::Wait(WaitCode::KeyLimit) && next.is_some();
        let is_limit = SHARED_LIMITS.map(Code::Wait).contains(&code);
        let end = self.ready_at(next).unwrap_or(wait.end);
        let has_timer = previous.is_some() || self.has_due_time(wait.start);
        let is_timer = TIMERS.map(Code::Wait).contains(&code);
        if !has_timer || end <= at || !(is_key || is_limit || is_timer) {
            return Some(None);
        }
        let is_announced = |time: Timestamp| {
            let mut rows = self.waits.iter().take_while(|row| row.at <= time);
            rows.any(|row| matches!(row.event, WaitEvent::Overdue { .. }))
        };
        let is_undated = previous.is_some_and(|it| it.backoff.is_none());
        if code == Code::Wait(WaitCode::Backoff) && is_undated && !is_announced(wait.start) {
            let latest_due = end.max(self.current_timer(next).unwrap_or(end));
            if latest_due.since(self.timer(wait.start, previous)?.1.start) >= 2 * SECOND {
                return Some(Some(Caveat::LateResult));
            }
        }
        let expiry = self.expiry(wait.start, previous, next)?;
        if is_announced(expiry.start.max(at)) || end.since(expiry.start) < 2 * SECOND {
            return Some(None);
        }
        let spec = self.spec.as_ref()?;
        let may_be_late = match is_key {
            true => self.sampled(&key_line_name(spec.queue, spec.key), at)?.is_none(),
            false => is_limit || expiry.start <= at || !expiry.is_empty(),
        };
        Some(may_be_late.then_some(Caveat::LateLeader))
    }

    /// When the run's jitter or backoff ends, if it is still waiting for that.
    fn current_timer(&self, next: Option<&AttemptView>) -> Option<Timestamp> {
        self.current_wait(next).filter(|it| TIMERS.contains(&it.code))?.until
    }

    /// The range in which the timer of the wait that began at `from` ends.
    fn expiry(
        &self,
        from: Timestamp,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> Option<Range<Timestamp>> {
        match self.current_timer(next) {
            Some(due) => Some(due..due),
            None => Some(self.timer(from, previous)?.1),
        }
    }

    /// The span at `at`. An outage is its cause once the run's timer has expired, unless another
    /// hold outlasts that time.
    pub(super) fn wait_at(
        &self,
        at: Timestamp,
        wait: Range<Timestamp>,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> Option<Expected> {
        // No pause counts, not even a recorded one, unless the run is known to have waited.
        if previous.is_some_and(|it| !self.was_retried(it)) {
            return unknown([WaitCode::Backoff]);
        }
        let own = self.own_wait_at(at, &wait, previous, next);
        let leaders = self.waits.iter().filter(|it| it.at > at && it.event.line().is_empty());
        match leaders.enumerate().find(|(_, row)| is_outage(row, at)) {
            None => return own,
            Some((0, _)) => {}
            Some(_) => return None,
        }
        let is_undated = previous.is_some_and(|it| it.backoff.is_none());
        let is_report_delayed = is_undated && self.may_delay_report(wait.start, at);
        let may_last = is_undated
            && !is_report_delayed
            && previous.is_some_and(|it| it.outcome != Some(AttemptOutcome::Lost))
            && self.current_timer(next).is_none()
            && self.ready_at(next).is_none_or(|ready| at < ready);
        let outage = |possible| {
            let caveat = Detail::Caveat(may_last.then_some(Caveat::LongerBackoff));
            Some(Expected(Code::Wait(WaitCode::NoLeader), possible, vec![caveat]))
        };
        let Some(own) = own else {
            return outage(Vec::new()).filter(|_| self.is_unheld(at, &wait, previous, next));
        };
        let Some(hold) = hold_of(&own) else { return outage(holds_of(&own)) };
        let mut later = self.first_free(at, |at| self.is_absent(at)) + 2 * SECOND;
        let mut may_be_pending = false;
        if TIMERS.contains(&hold) && is_report_delayed {
            return outage(Vec::new());
        }
        let mut expiry = self.expiry(wait.start, previous, next)?;
        let may_be_cut_short = |it: &&AuditEntry| {
            it.target == self.task.id
                && matches!(it.action, AuditAction::Trigger | AuditAction::Resume)
                && wait.start < it.at
                && it.at <= at
        };
        if self.task.recurrence.is_none()
            && self.current_timer(next).is_none()
            && self.audit.iter().any(may_be_cut_short)
        {
            expiry.start = wait.start;
        }
        if at < expiry.start {
            return Some(own);
        }
        if TIMERS.contains(&hold) {
            may_be_pending = at < expiry.end;
            if !may_be_pending && own.0 != Code::Unknown {
                return outage(Vec::new());
            }
            later = self.first_free(at, |at| self.is_absent(at) || self.is_behind(at)) + 2 * SECOND;
        }
        let lasts = later < wait.end
            && hold_of(&self.led_wait_at(later, wait.start, previous, next)?) == Some(hold);
        let policy_end = previous.and_then(|it| self.policy_end(wait.start, it));
        let is_past_policy = may_be_pending && policy_end.is_some_and(|end| end <= at);
        match own {
            Expected(Code::Unknown, possible, _) if lasts && !is_past_policy => {
                unknown(possible.into_iter().chain([WaitCode::NoLeader]))
            }
            _ if lasts && own.0 != Code::Unknown => Some(own),
            _ if is_past_policy => {
                outage(holds_of(&own).into_iter().filter(|it| *it != hold).collect())
            }
            _ if may_be_pending => unknown(holds_of(&own).into_iter().chain([WaitCode::NoLeader])),
            _ => outage(holds_of(&own)),
        }
    }

    /// Whether the run is known to have been due at `at`, and held by no pause and no other run.
    fn is_unheld(
        &self,
        at: Timestamp,
        wait: &Range<Timestamp>,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> bool {
        let Some(spec) = &self.spec else { return false };
        let pauses = [WaitCode::PausedCluster, WaitCode::PausedQueue, WaitCode::PausedTask];
        let is_pause = |row: &&AuditEntry| {
            row.at <= wait.end
                && pauses.iter().any(|it| self.pause_actions(*it).contains(&row.action))
        };
        // A pause that began at level 1 can be in the leader's samples alone.
        let is_sampled_pause = |row: &&WaitEntry| {
            row.at <= wait.end
                && matches!(&row.event, WaitEvent::Line { reason: Some(it), .. } if pauses.contains(&it.code))
        };
        if self.audit.iter().any(is_pause) || self.waits.iter().any(is_sampled_pause) {
            return false;
        }
        if self.ready_at(next).is_some_and(|ready| ready <= at) {
            return true;
        }
        let may_follow = previous.is_none() && !self.task.profile.conditions().after.is_empty()
            || spec.is_exclusive && self.unfinished_at(at).next().is_some();
        self.expiry(wait.start, previous, next).is_some_and(|it| it.end <= at)
            && !may_follow
            && self.task.paused.is_none()
            && !self.may_lack_pause(at)
    }

    /// Whether no leader could commit the report of an attempt from its `end` until after `at`.
    fn may_delay_report(&self, end: Timestamp, at: Timestamp) -> bool {
        self.waits.iter().any(|row| {
            matches!(row.event, WaitEvent::Leader { last_active_at, .. } if last_active_at < end)
                && end < row.at
                && at < self.first_free(row.at, |at| self.is_absent(at))
        })
    }

    /// Whether the run was queued within those 2 seconds, or its wait ended in them.
    pub(super) fn is_prompt(&self, due: Timestamp, next: Option<&AttemptView>) -> bool {
        let end = next.map_or(self.period.end, |it| it.opened_at);
        self.ready_at(next).unwrap_or(end).since(self.free_since(due)) < 2 * SECOND
    }

    /// The span of a run whose timer may have expired by `at`.
    pub(super) fn timed(
        &self,
        timer: WaitCode,
        at: Timestamp,
        next: Option<&AttemptView>,
    ) -> Option<Expected> {
        if self.is_behind(at) && self.is_prompt(at, next) { unknown([timer]) } else { waits(timer) }
    }

    /// Like [`Self::in_line`], for a run that the leader may not have queued yet. Such a run does
    /// not compete for its line's limits.
    pub(super) fn overdue_for_line(
        &self,
        spec: &Spec<'_>,
        at: Timestamp,
        is_first: bool,
    ) -> Option<Expected> {
        let shown = match is_first && !spec.key.is_empty() {
            true => self.before_queued(spec, at, &[])?,
            false => self.in_line(spec, at, is_first)?,
        };
        if !SHARED_LIMITS.map(Code::Wait).contains(&shown.0) {
            return Some(shown);
        }
        self.key_wait(spec, at)?.filter(|_| is_first).or_else(|| self.unexplained(spec, at))
    }
}
