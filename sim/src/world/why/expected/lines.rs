//! What the leader's samples show about the line of a run.

use dtask_core::limits::WAIT_AGE_MAX;
use dtask_core::state::view::WaitCode;
use dtask_core::state::{LineReason, WaitEvent, key_line_name};
use dtask_core::time::Timestamp;
use dtask_explain::why::Code;

use super::{Expected, Life, Spec, unknown};
use crate::world::why::wanted::Detail;

impl Life<'_> {
    /// The reason that the leader recorded for a line at `at`. `None` if it may be outdated.
    pub(super) fn sampled(&self, line: &str, at: Timestamp) -> Option<Option<&LineReason>> {
        let rows = || self.waits.iter().filter(|it| ["", line].contains(&it.event.line()));
        rows().is_sorted_by_key(|it| it.at).then_some(())?;
        let Some(WaitEvent::Line { reason: Some(reason), .. }) =
            rows().rfind(|it| it.at <= at).map(|it| &it.event)
        else {
            return Some(None);
        };
        let until =
            rows().find(|it| it.at > at).map_or(confirmed(self.rows.now), |it| match &it.event {
                WaitEvent::Leader { last_active_at, .. } => confirmed(it.at.min(*last_active_at)),
                WaitEvent::Line { reason, .. } if is_bare(reason) => confirmed(it.at),
                WaitEvent::Line { .. } | WaitEvent::Overdue { .. } => it.at,
            });
        (at < until).then_some(Some(reason))
    }

    /// The holders in a row that the run can have waited for.
    pub(super) fn holders(&self, reason: &LineReason) -> Vec<Detail> {
        let all = reason.holders.iter().filter(|_| reason.detail.is_some());
        let others = all.filter(|it| self.task.recurrence.is_some() || it.task != self.task.id);
        others.cloned().map(Detail::Holder).collect()
    }

    /// The span of a run in its line that no row explains.
    pub(super) fn unexplained(&self, spec: &Spec<'_>, at: Timestamp) -> Option<Expected> {
        let key = (!spec.key.is_empty()).then_some(WaitCode::KeyLimit);
        unknown(key.into_iter().chain(self.doubted(WaitCode::PausedQueue, at)))
    }

    /// The span of a run that is in its line, or that nothing else can have held.
    pub(super) fn in_line(
        &self,
        spec: &Spec<'_>,
        at: Timestamp,
        has_joined: bool,
    ) -> Option<Expected> {
        let key = Vec::from_iter((!spec.key.is_empty()).then_some(WaitCode::KeyLimit));
        if let Some(details) = self.paused(WaitCode::PausedQueue, at) {
            return Some(Expected(Code::Wait(WaitCode::PausedQueue), key, details));
        }
        let unexplained = || self.unexplained(spec, at);
        let held = self.sampled(&key_line_name(spec.queue, spec.key), at);
        let Some(reason) = self.sampled(&spec.line, at)? else {
            return self.key_wait(spec, at)?.filter(|_| has_joined).or_else(unexplained);
        };
        let (code, mut details) = (reason.code, Vec::new());
        match code {
            WaitCode::PausedCluster | WaitCode::PausedQueue => _ = self.doubted(code, at)?,
            WaitCode::KeyLimit if key.is_empty() || !has_joined => return unexplained(),
            WaitCode::KeyLimit => {
                let named = held.flatten().map(|it| self.holders(it)).unwrap_or_default();
                return Some(Expected(Code::Wait(code), Vec::new(), named));
            }
            WaitCode::NoFreeSlot | WaitCode::QueueLimit => details = self.holders(reason),
            _ => {}
        }
        if let Some(detail) = &reason.detail {
            let LineReason { used, limit, .. } = reason;
            let is_full = code == WaitCode::NoFreeSlot && *limit > 0 && used == limit;
            details.extend(is_full.then_some(Detail::AllSlotsTaken(*limit)));
            let most = (*limit > 0).then_some(*limit);
            details.extend((code == WaitCode::QueueLimit).then_some(Detail::Limit(most)));
            let (is_behind, is_reserved) =
                (detail.priority > spec.priority, detail.reserved_for.is_some());
            details.push(Detail::Others([is_behind, is_reserved, !detail.silent.is_empty()]));
        }
        Some(Expected(Code::Wait(code), key, details))
    }
}

/// Whether a row has a reason without details, which is dated less precisely.
pub(super) fn is_bare(reason: &Option<LineReason>) -> bool {
    reason.as_ref().is_some_and(|it| it.detail.is_none())
}

/// Until when a reason is certain, if no row has ended it by `at`.
pub(super) const fn confirmed(at: Timestamp) -> Timestamp {
    at.plus_micros(-(WAIT_AGE_MAX.as_micros() as i64))
}
