//! Lists schedules and waiting tasks together, ordered by their next due time.

use alloc::vec::Vec;

use super::Node;
use super::answers::WALK_SLOTS_MAX;
use crate::ask::{Reply, TaskFilter};
use crate::id::RecordRef;
use crate::state::Moment;
use crate::time::Timestamp;

/// The most waiting runs that one request scans. A late page has to pass all earlier ones.
const WAITING_MAX: usize = 20_000;

impl Node {
    /// When the next timer or fire time is due, if this node leads and nothing is running or in
    /// flight. Call it after a flush.
    pub fn rests_until(&self) -> Option<Timestamp> {
        self.leader.as_ref()?.rests_until(&self.state)
    }

    pub(super) fn upcoming(&self, filter: &TaskFilter, after: Option<Moment>, limit: u32) -> Reply {
        let mut schedules = self.state.next_schedules(after).peekable();
        let others =
            (!filter.is_of_schedules()).then(|| self.state.next_waiting(after, WAITING_MAX));
        let mut others = others.into_iter().flatten().peekable();
        let (mut tasks, mut last, mut capped) = (Vec::new(), after, false);
        for _ in 0..WALK_SLOTS_MAX {
            if tasks.len() >= limit as usize {
                return Reply::Upcoming { tasks, next: last, capped };
            }
            capped |= others.next_if(Option::is_none).is_some();
            let other = others.peek().copied().flatten();
            let first: Option<(Moment, RecordRef)> = match (schedules.peek().copied(), other) {
                (Some(schedule), Some(other)) if other.0 < schedule.0 => others.next().flatten(),
                (Some(_), _) => schedules.next(),
                (None, _) => others.next().flatten(),
            };
            let Some((moment, task)) = first else {
                return Reply::Upcoming { tasks, next: None, capped };
            };
            last = Some(moment);
            let fits = self.state.task_glance(task).is_some_and(|glance| filter.matches(&glance));
            tasks.extend(fits.then(|| self.brief(task)).flatten());
        }
        Reply::Upcoming { tasks, next: last, capped }
    }
}
