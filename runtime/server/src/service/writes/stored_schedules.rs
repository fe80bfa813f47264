//! Recognizes a repeated submit of a schedule that was stored before release 0.5.0. Its `catch_up`
//! is the default of that time, so the same submit would otherwise be an ID conflict now.

use dtask_core::api::{Accepted, Rejection};
use dtask_core::spec::task::defaults;
use dtask_core::spec::{NewTask, Schedule};

use crate::service::Api;

/// The schedules without an age limit, each with its index, as an earlier release stored them.
pub(super) fn with_earlier_default(tasks: &[NewTask]) -> Vec<(usize, NewTask)> {
    let earlier = |(index, task): (usize, &NewTask)| {
        let Schedule::Recurring(recurrence) = &task.schedule else { return None };
        let mut recurrence = recurrence.has_no_age_limit().then(|| recurrence.clone())?;
        recurrence.catch_up_ms = defaults::CATCH_UP_MS;
        Some((index, NewTask { schedule: Schedule::Recurring(recurrence), ..task.clone() }))
    };
    tasks.iter().enumerate().filter_map(earlier).collect()
}

impl Api {
    /// Replaces each conflict in `results` whose stored task equals its entry in `earlier`.
    pub(super) async fn recognize_stored_schedules(
        &self,
        mut earlier: Vec<(usize, NewTask)>,
        results: &mut [Result<Accepted, Rejection>],
    ) {
        earlier
            .retain(|(at, _)| matches!(results.get(*at), Some(Err(Rejection::IdConflict { .. }))));
        let (places, tasks): (Vec<_>, _) = earlier.into_iter().unzip();
        // As a resend, it does not create the task again if that has just been deleted.
        let outcomes = self.propose(tasks, true, None).await;
        let outcomes = outcomes.unwrap_or(vec![Err(Rejection::OutcomeUnknown); places.len()]);
        for (at, outcome) in places.into_iter().zip(outcomes) {
            results[at] = outcome;
        }
    }
}
