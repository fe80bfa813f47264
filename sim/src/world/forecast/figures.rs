//! S83: computes the figures of a forecast's window from the history of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::spec::ReasonCode;
use dtask_core::state::view::{RunCause, TaskStatus};
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{Options, Series, TaskFigures, Trial};

use super::script::{TICK, key_of};
use super::tick;
use crate::check::{Verdict, hold};
use crate::world::World;

impl World {
    /// The counts, the waits and the series of a trial are those of the cluster.
    pub(super) fn check_figures(&self, trial: &Trial, options: &Options) -> Verdict {
        let (from, until, end) =
            (tick(trial.from), tick(trial.until), tick(trial.until + options.overtime));
        let first_attempts = self.history.attempts().filter(|row| row.view.attempt == 1);
        let starts: BTreeMap<_, _> = first_attempts
            .map(|row| ((&*row.task_id, row.run), tick(row.view.opened_at)))
            .collect();
        let span = |ticks: i64| Duration::from_micros((ticks * TICK) as u64);
        let mut all = BTreeMap::<String, (TaskFigures, Duration)>::new();
        // A schedule is late from the first fire time whose run was replaced.
        let mut replaced_since = BTreeMap::new();
        let mut depths = BTreeMap::<&str, Vec<_>>::new();
        for (id, run) in
            self.recorded_runs().into_iter().filter(|it| tick(it.1.scheduled_for) < until)
        {
            let (due, (figures, longest)) =
                (tick(run.scheduled_for), all.entry(key_of(id)).or_default());
            let finished = run.finished_at.map(tick).filter(|at| *at < end);
            let started = starts.get(&(id, run.run)).copied().filter(|at| *at < end);
            let waited_until = started.or(finished).unwrap_or(end);
            figures.runs += 1;
            figures.started += u64::from(started.is_some());
            *match run.status {
                _ if finished.is_none() && started.is_none() => &mut figures.unstarted,
                _ if finished.is_none() => &mut figures.unfinished,
                TaskStatus::Succeeded => &mut figures.succeeded,
                TaskStatus::Failed => &mut figures.failed,
                TaskStatus::Skipped => figures.skipped.entry(run.reason.clone()).or_default(),
                _ => &mut figures.cancelled,
            } += 1;
            let since = if finished.is_none() || run.status != TaskStatus::Skipped {
                figures.total_wait += span(waited_until - due);
                replaced_since.remove(id).unwrap_or(due)
            } else if run.reason_code() == Some(ReasonCode::Replaced) {
                *replaced_since.entry(id).or_insert(due)
            } else {
                continue;
            };
            *longest = span(waited_until - since).max(*longest);
            // Only a worker or its key can hold up the first attempt of a one-off task.
            let is_job = run.cause == RunCause::Submit && !id.contains('~');
            let queue = self.history.task(id).filter(|_| is_job).map(|it| &*it.view.profile.queue);
            queue
                .into_iter()
                .for_each(|it| depths.entry(it).or_default().push((due..waited_until, 1)));
        }
        for (key, predicted) in &trial.tasks {
            let actual = all.remove(&**key).unwrap_or_default();
            let longest = predicted.latest.map_or(Duration::ZERO, |it| it.wait);
            let is_right = (TaskFigures { latest: None, ..predicted.clone() }, longest) == actual
                && predicted.latest.is_none_or(|it| it.cause.is_some() && !it.wait.is_zero());
            hold!("S83", is_right, "{key} has {actual:?}, not {predicted:?}, with {options:?}");
        }
        hold!("S83", all.is_empty(), "the forecast lacks {all:?}");

        let mut slots = BTreeMap::<&str, Vec<_>>::new();
        for row in self.history.attempts().filter(|row| !row.view.worker.is_empty()) {
            let Some(profile) = self.history.task(&row.task_id).map(|it| &it.view.profile) else {
                continue;
            };
            let open =
                tick(row.view.opened_at)..tick(row.view.finished_at.unwrap_or(Timestamp::MAX));
            slots
                .entry(&profile.queue)
                .or_default()
                .push((open, profile.conditions().needs.slots()));
        }
        // A sum rises only where a period or a bucket starts.
        let series = |periods: &[(std::ops::Range<i64>, u32)]| {
            let width = (until - from) / options.buckets as i64;
            let sum = |at: i64| {
                periods.iter().filter(|it| it.0.contains(&at)).map(|it| u64::from(it.1)).sum()
            };
            let peak = |start: i64| {
                let rises = periods
                    .iter()
                    .map(|it| it.0.start)
                    .filter(|at| (start..start + width).contains(at));
                rises.map(sum).fold(sum(start), u64::max)
            };
            Series((from..until).step_by(width as usize).map(peak).collect())
        };
        let every: Vec<_> = slots.values().flatten().cloned().collect();
        let attempts = every.iter().filter(|it| it.0.start < until).count() as u64;
        let is_right = (trial.attempts, &trial.slots) == (attempts, &series(&every));
        hold!("S83", is_right, "{attempts} attempts use {:?}: {trial:?}", series(&every));
        for (queue, predicted) in &trial.queues {
            let [used, least] =
                [&slots, &depths].map(|it| series(it.get(&**queue).map_or(&[], Vec::as_slice)));
            let is_deep = predicted
                .depth
                .0
                .iter()
                .zip(&least.0)
                .all(|(depth, least)| (*least..=trial.runs).contains(depth));
            hold!(
                "S83",
                predicted.slots == used && is_deep,
                "{queue} has {used:?} and {least:?}: {predicted:?}"
            );
        }
        Ok(())
    }
}
