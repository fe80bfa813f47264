//! Lists schedules and waiting tasks together, ordered by their next due time.

use alloc::vec::Vec;

use super::Node;
use super::query::SCAN_SLOTS_MAX;
use crate::api::{Reply, TaskFilter};
use crate::id::RecordRef;
use crate::state::DuePosition;
use crate::time::Timestamp;

/// The most waiting runs that one request scans. A late page has to pass all earlier ones.
const WAITING_MAX: usize = 20_000;

impl Node {
    /// When the next timer or fire time is due, if this node leads and nothing is running or in
    /// flight. Call it after a flush.
    pub fn idle_until(&self) -> Option<Timestamp> {
        self.leader.as_ref()?.idle_until(&self.state)
    }

    pub(super) fn upcoming(
        &self,
        filter: &TaskFilter,
        after: Option<DuePosition>,
        limit: u32,
    ) -> Reply {
        let mut schedules = self.state.next_schedules(after).peekable();
        let others =
            (!filter.matches_only_schedules()).then(|| self.state.next_waiting(after, WAITING_MAX));
        let mut others = others.into_iter().flatten().peekable();
        let (mut tasks, mut last, mut capped) = (Vec::new(), after, false);
        for _ in 0..SCAN_SLOTS_MAX {
            if tasks.len() >= limit as usize {
                return Reply::Upcoming { tasks, next: last, capped };
            }
            capped |= others.next_if(Option::is_none).is_some();
            let other = others.peek().copied().flatten();
            let first: Option<(DuePosition, RecordRef)> = match (schedules.peek().copied(), other) {
                (Some(schedule), Some(other)) if other.0 < schedule.0 => others.next().flatten(),
                (Some(_), _) => schedules.next(),
                (None, _) => others.next().flatten(),
            };
            let Some((position, task)) = first else {
                return Reply::Upcoming { tasks, next: None, capped };
            };
            last = Some(position);
            let is_match =
                self.state.task_summary(task).is_some_and(|glance| filter.matches(&glance));
            tasks.extend(is_match.then(|| self.brief(task)).flatten());
        }
        Reply::Upcoming { tasks, next: last, capped }
    }
}
