//! What the rows show about a leader that can have been late with a run's timer or fire time.

use dtask_core::state::WaitEvent;
use dtask_core::state::view::{AttemptView, WaitCode};
use dtask_core::time::Timestamp;
use dtask_explain::why::Code;

use super::keys::SHARED_LIMITS;
use super::{Expected, Life, SECOND, Spec, unknown, waits};

impl Life<'_> {
    /// Whether the leader had recorded that it was behind at `at`.
    pub(super) fn is_behind(&self, at: Timestamp) -> bool {
        let mut rows = self.waits.iter().filter(|it| !matches!(it.event, WaitEvent::Line { .. }));
        rows.rfind(|it| it.at <= at)
            .is_some_and(|it| it.event == WaitEvent::Overdue { is_behind: true })
    }

    /// Whether the leader was behind, absent or kept from acting by a pause.
    fn is_hindered(&self, at: Timestamp) -> bool {
        let is_absent = self.waits.iter().any(|row| {
            matches!(row.event, WaitEvent::Leader { overdue_since: Some(since), .. }
                if (since..row.at).contains(&at))
        });
        let pauses = [WaitCode::PausedCluster, WaitCode::PausedTask];
        self.is_behind(at)
            || is_absent
            || pauses.into_iter().any(|code| self.pause_row(code, at).is_some())
            || self.task.paused.as_ref().is_some_and(|it| it.since <= at)
    }

    /// The start of the first 2 seconds from `due` on in which nothing hindered the leader.
    pub(super) fn free_since(&self, due: Timestamp) -> Timestamp {
        let mut since = due;
        for pair in self.edges(due..Timestamp::MAX, None).windows(2) {
            if self.is_hindered(pair[0]) && pair[0].since(since) < 2 * SECOND {
                since = pair[1];
            }
        }
        since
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
