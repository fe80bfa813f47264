//! What dispatch, firing, leases and requests read from the state. Nothing here changes it.

use alloc::vec::Vec;

use super::upcoming::Moment;
use crate::id::{RecordRef, Serial};
use crate::limits;
use crate::spec::Recurrence;
use crate::state::State;
use crate::state::view::BackfillView;
use crate::time::Timestamp;

impl State {
    /// The earliest moment at which something is due: a waiting run (apply wakes it) or a fire
    /// time. It may lie in the past when more was due than one entry wakes.
    pub fn next_due(&self) -> Option<Timestamp> {
        let timer = self.next_wake();
        let fire = self.next_fire();
        match (timer, fire) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (one, other) => one.or(other),
        }
    }

    /// The earliest due time of a waiting run, or of an alarm.
    pub fn next_wake(&self) -> Option<Timestamp> {
        let runs = self.timers.first().into_iter().chain(self.courses.first_alarm());
        runs.map(|(due, _)| due).chain(self.settings().and_then(|row| row.summary_due())).min()
    }

    /// The waiting runs whose moment has come by `at`, in no order: queue and type of each that may
    /// start then.
    pub fn waking(&self, at: Timestamp) -> impl Iterator<Item = Option<(&str, &str)>> {
        self.timers.due(at).map(move |slot| {
            let record = self.slab.at(slot)?;
            let held = self.profiles.at(record.profile)?;
            let starts = self.room_for(held.class, at) > 0 && self.hold_of(slot, record).is_none();
            starts.then_some((&*held.profile.queue, &*held.profile.kind))
        })
    }

    /// The earliest fire time of all schedules.
    pub fn next_fire(&self) -> Option<Timestamp> {
        self.fires().next().map(|(due, _)| due)
    }

    /// The next fire time of each schedule, earliest first. While the cluster is paused nothing fires.
    pub fn fires(&self) -> impl Iterator<Item = (Timestamp, RecordRef)> + '_ {
        self.fires_after(None)
    }

    fn fires_after(
        &self,
        place: Option<Moment>,
    ) -> impl Iterator<Item = (Timestamp, RecordRef)> + '_ {
        let paused = self.pause_of("").is_some();
        let next = self.next_schedules(place).take_while(move |_| !paused);
        next.map(|((due, _), task)| (due, task))
    }

    /// Up to `max` schedules whose fire time is not after `at`, of those that `wanted` accepts. Those that
    /// are on time come first: behind a long outage they would be late too. Each sort is earliest first.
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
                let schedule = self.schedules.at(task.slot.0)?;
                let recurrence = schedule.recurrence.clone()?;
                let starts = self.starts_at_once(schedule) && recurrence.details.jitter_ms == 0;
                let revision = schedule.revision;
                let skips_through = self.skips_through.filter(|through| fire_time <= *through);
                Some(DueSchedule { task, revision, fire_time, recurrence, starts, skips_through })
            })
            .collect()
    }

    /// Second hands that may go on: fewer of their runs are unfinished than may be. While the cluster is
    /// paused none does.
    pub fn due_hands(&self) -> impl Iterator<Item = DueHand<'_>> {
        let paused = self.pause_of("").is_some();
        let free = self.schedules.hands().take_while(move |_| !paused);
        free.filter_map(|(slot, schedule)| {
            Some(DueHand {
                task: self.slab.at(slot)?.named(slot),
                revision: schedule.revision,
                recurrence: schedule.recurrence.as_ref()?,
                hand: schedule.hand?,
            })
        })
    }

    /// How many unfinished runs a recurring task has.
    pub fn unfinished_runs(&self, task: RecordRef) -> usize {
        self.schedules.at(task.slot.0).map_or(0, |schedule| schedule.live.len())
    }

    /// Whether a further run of a task could start at once: none before it is unfinished, or the
    /// policy does not care.
    pub fn would_start(&self, task: RecordRef) -> bool {
        self.schedules.at(task.slot.0).is_none_or(|schedule| self.starts_at_once(schedule))
    }

    /// The rule and policies of a recurring task.
    pub fn recurrence(&self, task: RecordRef) -> Option<&Recurrence> {
        self.record(task)?;
        self.schedules.at(task.slot.0)?.recurrence.as_ref()
    }

    /// Whether another spec sets the clock of a recurring task.
    pub fn sets_clock(&self, task: RecordRef, new: &Recurrence) -> bool {
        self.schedules.at(task.slot.0).is_some_and(|schedule| schedule.is_set_by(new))
    }

    /// The fire time of a task that has come by `at` and was not taken.
    pub fn due_time(&self, task: RecordRef, at: Timestamp) -> Option<Timestamp> {
        self.record(task)?;
        self.schedules.at(task.slot.0)?.next_run_at.filter(|due| *due <= at)
    }

    /// The latest fire time of a task that was taken.
    pub fn last_fire_time(&self, task: RecordRef) -> Option<Timestamp> {
        self.record(task)?;
        self.schedules.at(task.slot.0)?.last_fire_time
    }

    /// Whether a task's fire times are taken when they come: no pause stops its clock.
    pub fn is_ticking(&self, task: RecordRef) -> bool {
        let stands = self.schedules.at(task.slot.0).is_none_or(|schedule| schedule.stands);
        !stands && self.pause_of("").is_none()
    }
}

/// A recurring task whose fire time has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueSchedule {
    /// The task.
    pub task: RecordRef,
    /// The revision of its spec.
    pub revision: u32,
    /// The task's `next_run_at`.
    pub fire_time: Timestamp,
    /// The rule and its policies.
    pub recurrence: Recurrence,
    /// Its run could start at once: none before it is unfinished, or the policy does not care.
    pub starts: bool,
    /// It fell into a pause of the cluster that ended then, and is not to be made up for (P16.1).
    pub skips_through: Option<Timestamp>,
}

/// A backfill that may go on.
#[derive(Clone, Copy, Debug)]
pub struct DueHand<'a> {
    /// The task.
    pub task: RecordRef,
    /// The revision of its spec.
    pub revision: u32,
    /// The rule and its policies.
    pub recurrence: &'a Recurrence,
    /// Where the second hand stands.
    pub hand: BackfillView,
}
