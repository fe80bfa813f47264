//! Edits: they apply to the revision that they name, reach what has not begun, and lose no fire time
//! (S33, S34).

use dtask_core::frame::Assignment;
use dtask_core::spec::{Profile, Recurrence, Rule};
use dtask_core::state::{Applied, Passed, Refusal, Start, Update};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::ids::said_by;
use super::{End, Entry, Kind, Ledger, Meaning, Record};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    /// S34: an edit applies to the revision that it names, and to no other; one that says what the
    /// task says changes nothing.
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
            Start::Ready => self.s33_a_run_that_begun_stays(serial, Timestamp::default())?,
            Start::At(at) => self.s33_a_run_that_begun_stays(serial, *at)?,
            Start::Recurring { recurrence, next } => {
                self.set_clock(entry, serial, recurrence, *next, update.passed)?;
            }
        }
        self.replace_spec(serial, said, update, &profile);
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

    /// S33: the only run of a task is changed whole, and only before it begins.
    fn s33_a_run_that_begun_stays(&mut self, serial: u64, at: Timestamp) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let id = &task.id;
        hold!("S34", matches!(task.kind, Kind::OneShot), "{id} recurs, and is made to run once");
        hold!("S33", task.began.is_none(), "{id} is changed, and has begun: {:?}", task.began);
        (task.not_before, task.due_by) = (at, at);
        Ok(())
    }

    /// S34: an edit that leaves the rule leaves the clock, unless it grants runs to a schedule that has had
    /// all of its own. Another one sets it to the new rule's first fire time, and records what is due as
    /// skipped.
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
        // A period that stays goes on from where it stood.
        let stays = recurrence.rule == new.rule
            && !recurrence.details.from_finish
            && !new.details.from_finish;
        let clock = known.filter(|_| stays).and_then(|known| Timetable::of(new, known));
        if let (Some(clock), Some(first)) = (clock, first) {
            hold!("S34", clock.names(first), "{id} goes on with {first}; {clock:?} stays");
        }
        // One that counted from the end of a run, and still does, keeps its moment.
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
        // One that counts from the end of a run begins there, if a run is under way.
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

    /// A run is about to get an attempt: the first one settles what all of them carry.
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

    /// S33: what a worker is given of a run is, byte for byte, what the run began with.
    pub fn s33_an_attempt_is_as_its_run_began(&self, given: &Assignment) -> Verdict {
        let token = given.token;
        let run = self.attempt(token).and_then(|attempt| self.records.get(&attempt.serial));
        let Some((run, (revision, payload))) = run.and_then(|run| Some((run, run.began?))) else {
            return Ok(());
        };
        let (id, profile) = (&run.id, &run.profile);
        hold!(
            "S33",
            xxh3_64(&given.payload) == payload,
            "attempt {} of {id} (token {token}) carries another payload than revision {revision}, \
             with which its run began",
            given.attempt
        );
        hold!(
            "S33",
            (&given.kind, given.run_timeout_ms) == (&profile.kind, profile.run_timeout_ms),
            "attempt {} of {id} (token {token}) carries type {} and {} ms; its run began with {} \
             and {} ms",
            given.attempt,
            given.kind,
            given.run_timeout_ms,
            profile.kind,
            profile.run_timeout_ms
        );
        self.s63_an_attempt_carries_its_context(run, given)?;
        self.s38_what_is_handed_on_is_what_was_agreed(run, given)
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
