//! Checks edits: each applies to the revision that it names, changes only runs that have not begun,
//! and loses no fire time (S33, S34).

use dtask_core::spec::{Profile, Recurrence, Rule};
use dtask_core::state::{Applied, Passed, Refusal, Start, Update};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::ids::said_by;
use super::{End, Entry, Kind, Ledger, Meaning, Record};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    /// S34: an edit applies only to the revision that it names. An identical spec changes nothing.
    pub(super) fn update(
        &mut self,
        entry: Entry<'_>,
        update: &Update<'_>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        let serial = update.target.serial.0;
        let Some(task) = self.records.get(&serial) else {
            hold!("S8", answer != Applied::Done, "unknown {serial} is changed");
            return Ok(Meaning::Nothing);
        };
        let (id, is, on) = (task.id.clone(), task.revision, update.revision);
        match answer {
            Applied::Refused(Refusal::Revision) => {
                hold!("S34", is != on, "an edit of {id} at revision {on} is refused as too late");
                return Ok(Meaning::EditOvertaken);
            }
            Applied::Refused(_) => return Ok(Meaning::Nothing),
            _ => {}
        }
        let over = task.done.is_some() || task.cancelled;
        hold!("S13", !over, "{id} is changed after its end: {:?}", task.done);
        let Ok(profile) = entry.bytes.profile(update.profile) else {
            return Err(Violation::new("S8", format!("entry {} lacks a profile", entry.index)));
        };
        let said = said_by(&id, update.name, update.priority, update.payload, &update.start);
        self.touched.tasks.insert(serial);
        if task.is_as(said, &profile) {
            return Ok(Meaning::Nothing);
        }
        hold!("S34", is == on, "an edit of revision {on} changes {id}, which is at {is}");
        let meaning = self.edit_meets(entry.at, serial);
        match &update.start {
            Start::Ready => self.s33_a_run_that_begun_stays(serial, None)?,
            Start::At(at) => self.s33_a_run_that_begun_stays(serial, Some(*at))?,
            Start::Recurring { recurrence, next } => {
                self.set_clock(entry, serial, recurrence, *next, update.passed)?;
            }
        }
        self.replace_spec(serial, said, update, &profile);
        self.s24_task_fits_the_level(serial)?;
        self.close_if_over(serial, entry.at);
        Ok(meaning)
    }

    fn edit_meets(&self, at: Timestamp, serial: u64) -> Meaning {
        let runs = self.runs_left(serial);
        let runs = || runs.iter().filter_map(|run| self.records.get(run));
        Meaning::Edited {
            running: runs().any(|run| run.open.is_some()),
            in_line: runs().any(|run| run.began.is_none() && run.due_by <= at),
            due: self.records.get(&serial).is_some_and(|task| task.due(at).is_some()),
        }
    }

    /// S33: a one-off task can be edited only before its run begins.
    fn s33_a_run_that_begun_stays(&mut self, serial: u64, at: Option<Timestamp>) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let id = &task.id;
        hold!("S34", matches!(task.kind, Kind::OneShot), "{id} recurs, and is made to run once");
        hold!("S33", task.began.is_none(), "{id} is changed, and has begun: {:?}", task.began);
        (task.not_before, task.due_by) = (at.unwrap_or_default(), at.unwrap_or_default());
        // Without a time the task is due now, unless it has been due since its creation or later.
        let visible = &mut task.visible;
        visible.scheduled_for =
            at.unwrap_or(visible.scheduled_for.clamp(visible.created_at, self.at));
        visible.at = at;
        Ok(())
    }

    /// S34: an edit that keeps the rule keeps the next fire time, unless it raises an exhausted
    /// `max_runs`. Any other edit continues with the new rule's first fire time, and records those
    /// that are due as skipped.
    fn set_clock(
        &mut self,
        entry: Entry<'_>,
        serial: u64,
        new: &Recurrence,
        first: Option<Timestamp>,
        passed: Option<Passed>,
    ) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let (id, due) = (task.id.clone(), task.due(entry.at));
        let Kind::Recurring { recurrence, next, counted, .. } = &mut task.kind else {
            return Err(Violation::new("S34", format!("{id} runs once, and is made to recur")));
        };
        let (known, counted) = (*next, *counted);
        let spent = |it: &Recurrence| it.details.max_runs.is_some_and(|most| counted >= most);
        let more = spent(recurrence) && !spent(new);
        if recurrence.same_clock(new) && !more {
            **recurrence = new.clone();
            self.take_details(serial, entry.at);
            return Ok(());
        }
        // An unchanged period keeps its phase.
        let stays = recurrence.rule == new.rule
            && !recurrence.details.from_finish
            && !new.details.from_finish;
        let clock = known.filter(|_| stays).and_then(|known| Timetable::of(new, known));
        if let (Some(clock), Some(first)) = (clock, first) {
            hold!("S34", clock.names(first), "{id} continues with {first}; {clock:?} stays");
        }
        // A schedule that keeps `every_from: finish` keeps its next fire time.
        let kept = recurrence.rule == new.rule
            && recurrence.details.from_finish
            && new.details.from_finish
            && known == first;
        if let Some(due) = due {
            let Some(passed) = passed else {
                return Err(Violation::new(
                    "S34",
                    format!("an edit of {id} loses fire time {due}"),
                ));
            };
            self.pass_over(entry, serial, (due, passed, first), "edited")?;
        }
        let timetable = first.and_then(|next| Timetable::of(new, next));
        if let (Some(timetable), Some(next)) = (&timetable, first) {
            let begins = matches!(new.rule, Rule::Every { start: Some(at), .. } if at == next);
            let ahead = timetable.next_after(entry.at);
            hold!(
                "S34",
                next > entry.at
                    && (kept || timetable.names(next) && (begins || ahead == Some(next))),
                "{id} is changed at {} and goes on with {next}; {timetable:?} names {ahead:?}",
                entry.at
            );
        }
        // With `every_from: finish`, the period starts when the unfinished run ends.
        let waits = new.details.from_finish && known.is_none() && !self.is_at_rest(serial);
        let Some(Record {
            kind: Kind::Recurring { recurrence, timetable: held, next, closing, hand, rests, .. },
            ..
        }) = self.records.get_mut(&serial)
        else {
            return Ok(());
        };
        **recurrence = new.clone();
        (*held, *next, *hand, *rests) = (timetable, first.filter(|_| !waits), None, waits);
        *closing = (first.is_none() && !waits).then_some(End::Exhausted);
        self.take_details(serial, entry.at);
        Ok(())
    }

    fn replace_spec(&mut self, serial: u64, said: u64, update: &Update<'_>, profile: &Profile) {
        let runs = self.runs_left(serial);
        if let Some(task) = self.records.get_mut(&serial) {
            let before = (task.said, task.profile.clone());
            task.first.get_or_insert(before);
            (task.said, task.payload) = (said, xxh3_64(update.payload));
            task.revision += 1;
            task.visible.name = update.name.into();
            task.define(profile, update.priority);
        }
        for run in runs.into_iter().filter(|run| *run != serial) {
            if let Some(run) = self.records.get_mut(&run).filter(|run| run.began.is_none()) {
                run.define(profile, update.priority);
            }
        }
        for run in self.runs_left(serial) {
            self.watch(run);
        }
    }

    /// Fixes a run's revision and payload when its first attempt opens.
    pub(super) fn begin(&mut self, serial: u64) {
        let Some(run) = self.records.get(&serial) else { return };
        let task = match run.kind {
            Kind::Run { parent } => self.records.get(&parent).unwrap_or(run),
            Kind::OneShot | Kind::Recurring { .. } | Kind::Again { .. } => run,
        };
        let spec = (task.revision, run.own.unwrap_or(task.payload));
        if let Some(run) = self.records.get_mut(&serial) {
            run.began.get_or_insert(spec);
        }
    }
}

impl Record {
    fn define(&mut self, profile: &Profile, priority: u8) {
        self.priority = priority;
        let before = std::mem::replace(&mut self.profile, profile.clone());
        if before != *profile {
            self.former.push(before);
        }
    }
}
