//! What the rows show about a run that can have waited for its concurrency key.

use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, LineReason, WaitEvent, key_line_name};
use dtask_core::time::Timestamp;
use dtask_explain::why::{Caveat, Code};

use super::{Expected, Life, SECOND, Spec, unknown};
use crate::world::why::wanted::Detail;

/// The limits for which the runs of a line compete.
pub(super) const SHARED_LIMITS: [WaitCode; 3] =
    [WaitCode::NoFreeSlot, WaitCode::QueueLimit, WaitCode::RateLimit];
const NO_WORKER: [WaitCode; 2] = [WaitCode::NoWorkerForType, WaitCode::NoWorkerForLabels];

impl Life<'_> {
    /// The span that the key's own row shows, if it names a holder, a rate or another task. `None`
    /// if the row may be outdated.
    pub(super) fn key_wait(&self, spec: &Spec<'_>, at: Timestamp) -> Option<Option<Expected>> {
        let held = self.sampled(&key_line_name(spec.queue, spec.key), at)?;
        Some(held.and_then(|held| {
            let first = held.detail.as_ref().and_then(|it| it.reserved_for.as_ref());
            let is_paced = held.rate.is_some() || first.is_some_and(|it| *it != self.task.id);
            let named = self.holders(held);
            (is_paced || !named.is_empty())
                .then(|| Expected(Code::Wait(WaitCode::KeyLimit), Vec::new(), named))
        }))
    }

    /// The span of a run on whose due time the leader may not have acted yet. The line's
    /// `key_limit` and its reasons in `limits` are about other runs, unless the run's own key has a
    /// sample.
    pub(super) fn before_queued(
        &self,
        spec: &Spec<'_>,
        at: Timestamp,
        limits: &[WaitCode],
    ) -> Option<Expected> {
        let shown = self.in_line(spec, at, true)?;
        if limits.iter().chain([&WaitCode::KeyLimit]).all(|code| shown.0 != Code::Wait(*code))
            || self.sampled(&key_line_name(spec.queue, spec.key), at)?.is_some()
        {
            return Some(shown);
        }
        unknown([WaitCode::KeyLimit].into_iter().chain(self.doubted(WaitCode::PausedQueue, at)))
    }

    /// Corrects a wait for the key by the queue's pause and the leader's samples. `None` if the
    /// span depends on a sample that may be outdated.
    pub(super) fn behind_key(
        &self,
        spec: &Spec<'_>,
        at: Timestamp,
        span: Expected,
    ) -> Option<Expected> {
        let code = WaitCode::PausedQueue;
        if span.0 != Code::Wait(WaitCode::KeyLimit) {
            return Some(span);
        }
        let pause = |details| Some(Expected(Code::Wait(code), vec![WaitCode::KeyLimit], details));
        if let Some(details) = self.paused(code, at) {
            return pause(details);
        }
        let rows = self.audit.iter().filter(|it| *it.target == *spec.queue && it.at <= at);
        let action = rows.map(|it| it.action).rfind(|it| self.pause_actions(code).contains(it));
        let sample = self.waits.iter().rfind(|it| *it.event.line() == *spec.line && it.at <= at);
        let is_sampled = sample.is_some_and(
            |it| matches!(&it.event, WaitEvent::Line { reason: Some(it), .. } if it.code == code),
        );
        if is_sampled
            && action != Some(AuditAction::ResumeQueue)
            && self.sampled(&spec.line, at)?.is_some()
        {
            return pause(Vec::new());
        }
        self.with_samples(spec, at, span)
    }

    /// Adds the line's reason to a wait for a key that has no sample. If the leader may have
    /// failed, the wait is unknown instead.
    fn with_samples(&self, spec: &Spec<'_>, at: Timestamp, span: Expected) -> Option<Expected> {
        let key_line = key_line_name(spec.queue, spec.key);
        let held = self.sampled(&key_line, at);
        let code = self.sampled(&spec.line, at).map(|it| it.map(|it| it.code));
        if held.flatten().is_some() || code == Some(Some(WaitCode::KeyLimit)) {
            return Some(span);
        }
        if self.is_unobserved(&key_line, at) && self.is_held_past_takeover(&key_line, at)? {
            return Some(Expected(
                span.0,
                span.1,
                vec![Detail::Caveat(Some(Caveat::AbsentLeader))],
            ));
        }
        if self.is_unobserved(&key_line, at) || self.is_unobserved(&spec.line, at) {
            return unknown([WaitCode::KeyLimit, WaitCode::NoLeader]);
        }
        match code?.filter(|it| SHARED_LIMITS.contains(it) || NO_WORKER.contains(it)) {
            Some(code) => held.map(|_| Expected(span.0, vec![code], span.2)),
            None => Some(span),
        }
    }

    /// Whether the tasks that the key's last sample names still held the run 2 seconds after the
    /// next leader took over. `None` if the sample of that time may be outdated.
    fn is_held_past_takeover(&self, line: &str, at: Timestamp) -> Option<bool> {
        let last = self.waits.iter().rfind(|it| it.event.line() == line && it.at <= at)?;
        let WaitEvent::Line { reason: Some(before), .. } = &last.event else { return None };
        let takeover = self.waits.iter().find(|it| it.event.line().is_empty() && it.at > at)?;
        let later = takeover.at + 2 * SECOND;
        let next = self.attempts.iter().find(|it| it.opened_at > at);
        let end = self.ready_at(next).or(next.map(|it| it.opened_at)).unwrap_or(self.period.end);
        let before = self.named(before);
        if before.is_empty() || end <= later {
            return Some(false);
        }
        let after = self.sampled(line, later)?.map(|it| self.named(it)).unwrap_or_default();
        Some(before.iter().all(|task| after.contains(task)))
    }

    /// The other tasks that a sample of a key names as its holders, or else as the first in order.
    fn named<'r>(&self, reason: &'r LineReason) -> Vec<&'r str> {
        let Some(detail) = &reason.detail else { return Vec::new() };
        let holders = reason.holders.iter().map(|it| &*it.task);
        let holders = holders.filter(|id| self.task.recurrence.is_some() || **id != *self.task.id);
        let holders = Vec::from_iter(holders);
        let first = detail.reserved_for.as_deref().filter(|id| **id != *self.task.id);
        if holders.is_empty() { Vec::from_iter(first) } else { holders }
    }

    /// Whether a new leader ended the line's reason, and the old one may have failed before `at`.
    fn is_unobserved(&self, line: &str, at: Timestamp) -> bool {
        let rows = || self.waits.iter().filter(|it| ["", line].contains(&it.event.line()));
        let (last, next) = (rows().rfind(|it| it.at <= at), rows().find(|it| it.at > at));
        match last.zip(next).map(|(last, next)| (&last.event, &next.event)) {
            Some((WaitEvent::Line { reason: Some(reason), .. }, WaitEvent::Leader { .. })) => {
                rows().is_sorted_by_key(|it| it.at)
                    && !NO_WORKER.contains(&reason.code)
                    && self.sampled(line, at).is_none()
            }
            Some(_) | None => false,
        }
    }
}
