//! Queries for what is due, from which the leader plans: timers, fire times and backfills.

use alloc::vec::Vec;

use super::upcoming::DuePosition;
use crate::id::{RecordRef, Serial};
use crate::limits;
use crate::spec::Recurrence;
use crate::state::State;
use crate::state::view::BackfillView;
use crate::time::Timestamp;

impl State {
    /// The earliest time at which a waiting run, an alarm or a fire time is due. It is in the past
    /// if more was due than one entry could handle.
    pub fn next_due(&self) -> Option<Timestamp> {
        let timer = self.next_wake();
        let fire = self.next_fire();
        match (timer, fire) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (one, other) => one.or(other),
        }
    }

    /// The earliest due time of a waiting run, an alarm, a notification summary or a key's rate.
    pub fn next_wake(&self) -> Option<Timestamp> {
        let alarm = self.records.all_conditions().first_alarm();
        let runs = self.records.timers().first().into_iter().chain(alarm);
        let summary = self.settings().and_then(|row| row.summary_due());
        let key = self.key_rates.first_due().map(|(due, _)| due);
        let review = self.cluster.review.get(&()).map(|_| self.meta.at);
        runs.map(|(due, _)| due).chain(summary).chain(key).chain(review).min()
    }

    /// For each waiting run that is due by `at`, its queue and type if it could start then.
    pub fn waking(&self, at: Timestamp) -> impl Iterator<Item = Option<(&str, &str)>> {
        self.records.timers().due(at).map(move |slot| {
            let record = self.records.get(slot)?;
            let interned = self.records.profile(record.profile)?;
            let starts = self.class_capacity(interned.class, at) > 0
                && self.records.hold_of(slot, record).is_none();
            starts.then_some((&*interned.profile.queue, &*interned.profile.kind))
        })
    }

    pub fn next_fire(&self) -> Option<Timestamp> {
        self.fires().next().map(|(due, _)| due)
    }

    /// The next fire time of each schedule, earliest first. Empty while the cluster is paused.
    pub fn fires(&self) -> impl Iterator<Item = (Timestamp, RecordRef)> + '_ {
        self.fires_after(None)
    }

    fn fires_after(
        &self,
        place: Option<DuePosition>,
    ) -> impl Iterator<Item = (Timestamp, RecordRef)> + '_ {
        let paused = self.pause_of("").is_some();
        let next = self.next_schedules(place).take_while(move |_| !paused);
        next.map(|((due, _), task)| (due, task))
    }

    /// Up to `max` schedules that are due by `at` and that `wanted` accepts. Those that are on time
    /// come first, so that the backlog of a long outage does not make them late too. Each group is
    /// ordered by fire time.
    pub fn due_schedules(
        &self,
        at: Timestamp,
        max: usize,
        wanted: impl Fn(RecordRef) -> bool,
    ) -> Vec<DueSchedule> {
        let late = at.plus_micros(-1_000 * limits::FIRE_ON_TIME_MS as i64);
        let on_time = self.fires_after(Some((late, Serial(u64::MAX)))).take_while(|it| it.0 <= at);
        let late = self.fires().take_while(|it| it.0 <= late);
        on_time
            .chain(late)
            .filter(|&(_, task)| wanted(task))
            .take(max)
            .filter_map(|(fire_time, task)| {
                let schedule = self.records.series(task.slot)?;
                let recurrence = schedule.recurrence.clone()?;
                let starts =
                    self.records.starts_at_once(schedule) && recurrence.details.jitter_ms == 0;
                let revision = schedule.revision;
                let skips_through =
                    self.cluster.skips_through().filter(|through| fire_time <= *through);
                Some(DueSchedule { task, revision, fire_time, recurrence, starts, skips_through })
            })
            .collect()
    }

    /// The backfills that may create another run. Empty while the cluster is paused.
    pub fn due_backfills(&self) -> impl Iterator<Item = DueBackfill<'_>> {
        let paused = self.pause_of("").is_some();
        let free = self.records.schedules().backfills().take_while(move |_| !paused);
        free.filter_map(|(slot, schedule)| {
            Some(DueBackfill {
                task: self.records.require(slot)?.reference(slot),
                revision: schedule.revision,
                recurrence: schedule.recurrence.as_ref()?,
                cursor: schedule.backfill?,
            })
        })
    }

    pub fn unfinished_runs(&self, task: RecordRef) -> usize {
        self.records.series(task.slot).map_or(0, |schedule| schedule.live.len())
    }

    /// Whether the overlap policy would let a new run of the task start immediately.
    pub fn would_start(&self, task: RecordRef) -> bool {
        self.records.series(task.slot).is_none_or(|schedule| self.records.starts_at_once(schedule))
    }

    pub fn recurrence(&self, task: RecordRef) -> Option<&Recurrence> {
        self.record(task)?;
        self.records.series(task.slot)?.recurrence.as_ref()
    }

    /// Whether an edit to `new` resets the schedule's next fire time.
    pub fn edit_reschedules(&self, task: RecordRef, new: &Recurrence) -> bool {
        self.records.series(task.slot).is_some_and(|schedule| schedule.is_rescheduled_by(new))
    }

    /// The task's next fire time, if it is due by `at`.
    pub fn due_time(&self, task: RecordRef, at: Timestamp) -> Option<Timestamp> {
        self.record(task)?;
        self.records.series(task.slot)?.next_run_at.filter(|due| *due <= at)
    }

    /// The latest fire time that has fired or was skipped.
    pub fn last_fire_time(&self, task: RecordRef) -> Option<Timestamp> {
        self.record(task)?;
        self.records.series(task.slot)?.last_fire_time
    }

    /// Whether a schedule fires when it is due, because it is not held, and neither it nor the
    /// cluster is paused.
    pub fn is_firing(&self, task: RecordRef) -> bool {
        let stands =
            self.records.series(task.slot).is_none_or(|it| it.is_paused || it.hold.is_some());
        !stands && self.pause_of("").is_none()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueSchedule {
    pub task: RecordRef,
    pub revision: u32,
    pub fire_time: Timestamp,
    pub recurrence: Recurrence,
    /// Whether the run could start immediately: it has no jitter, and the overlap policy allows it.
    pub starts: bool,
    /// The end of the cluster pause because of which this fire time is skipped, if any (P16.1).
    pub skips_through: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug)]
pub struct DueBackfill<'a> {
    pub task: RecordRef,
    pub revision: u32,
    pub recurrence: &'a Recurrence,
    pub cursor: BackfillView,
}
