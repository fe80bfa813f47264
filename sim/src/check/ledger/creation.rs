//! Adds submitted tasks and new runs to the ledger.

use std::collections::BTreeSet;

use dtask_core::id::RecordRef;
use dtask_core::spec::{Profile, Rule};
use dtask_core::state::{Applied, Create, Refusal, Start};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::ids::said_by;
use super::views::Visible;
use super::{End, Entry, Kind, Ledger, Meaning, Record, conditions, debounce};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    pub(super) fn create(
        &mut self,
        entry: Entry<'_>,
        create: &Create<'_>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        let Ok(profile) = entry.bytes.profile(create.profile) else {
            return Err(Violation::new("S8", format!("entry {} lacks a profile", entry.index)));
        };
        let said = said_by(create.id, create.name, create.priority, create.payload, &create.start);
        let (task, opened) = match answer {
            Applied::Created { task, opened } => (task, opened),
            Applied::Repeated { .. } => {
                return self.s9_a_repeat_says_the_same(entry, create.id, (said, &profile));
            }
            Applied::Refused(Refusal::Deleted) => {
                self.s9_a_re_send_lost_its_task(entry, create)?;
                return Ok(Meaning::DeletedSince);
            }
            Applied::Refused(Refusal::IdConflict) => {
                self.s9_a_conflict_says_something_else(entry, create.id, (said, &profile))?;
                return Ok(Meaning::Conflict);
            }
            _ => return Ok(Meaning::Nothing),
        };
        let after = self.s9_one_id_one_task(entry, create, (said, &profile))?;
        let (kind, not_before) = match &create.start {
            Start::Ready => (Kind::OneShot, Timestamp::default()),
            Start::At(at) => (Kind::OneShot, *at),
            Start::Recurring { recurrence, next } => {
                let timetable = next.and_then(|next| Timetable::of(recurrence, next));
                if let (Some(timetable), Some(next)) = (&timetable, next) {
                    hold!(
                        "S15",
                        timetable.names(*next),
                        "task {} first fires at {next}, which {timetable:?} does not name",
                        create.id
                    );
                    // A period begins with its origin, however far ahead that lies.
                    let begins = matches!(recurrence.rule, Rule::Every { start: Some(start), .. }
                        if start == *next);
                    let before = if begins { 0 } else { timetable.between(entry.at, *next) };
                    hold!("S15", before == 0, "{} leaves {before} out before {next}", create.id);
                }
                if next.is_none() {
                    let ahead =
                        Timetable::of(recurrence, entry.at).and_then(|it| it.next_after(entry.at));
                    // The timetable does not model that a period has no fire times before its origin.
                    let has_origin = matches!(recurrence.rule, Rule::Every { start: Some(at), .. } if at > entry.at);
                    hold!(
                        "S15",
                        ahead.is_none() || has_origin,
                        "{} never fires, not even at {ahead:?}",
                        create.id
                    );
                }
                let recurring = Kind::Recurring {
                    recurrence: recurrence.clone(),
                    timetable,
                    next: *next,
                    taken: BTreeSet::new(),
                    unfinished: BTreeSet::new(),
                    closing: next.is_none().then_some(End::Exhausted),
                    counted: 0,
                    rests: false,
                    hand: None,
                };
                (recurring, Timestamp::MAX)
            }
        };
        let serial = task.serial.0;
        self.add(task, create.id.into(), kind, profile, not_before)?;
        self.by_id.insert(create.id.into(), serial);
        if let Some(record) = self.records.get_mut(&serial) {
            (record.said, record.payload) = (said, xxh3_64(create.payload));
            record.priority = create.priority;
            record.trace = create.trace.into();
            record.visible.name = create.name.into();
            if let Start::At(at) = create.start {
                (record.visible.at, record.visible.scheduled_for) = (Some(at), at);
            }
        }
        self.distrust_recalled(serial, &create.recalled);
        self.close_if_over(serial, entry.at);
        self.meet(serial, entry.at);
        self.s24_task_fits_the_level(serial)?;
        if let Some(token) = opened {
            let instance = create.open.unwrap_or_default();
            self.open(entry, task, token, instance)?;
        }
        Ok(Meaning::Created { serial, opened: opened.is_some(), after })
    }

    /// Adds the record of a new task or run.
    pub(super) fn add(
        &mut self,
        named: RecordRef,
        id: Box<str>,
        kind: Kind,
        profile: Profile,
        not_before: Timestamp,
    ) -> Verdict {
        let serial = named.serial.0;
        hold!("S8", !self.records.contains_key(&serial), "serial {serial} is given twice");
        match kind {
            Kind::OneShot | Kind::Run { .. } => self.unfinished.insert(serial),
            Kind::Recurring { .. } | Kind::Again { .. } => self.schedules.insert(serial),
        };
        let parent = match kind {
            Kind::Run { parent } => self.records.get(&parent),
            Kind::OneShot | Kind::Recurring { .. } | Kind::Again { .. } => None,
        };
        let priority = parent.map_or(0, |task| task.priority);
        let fire_time =
            Some(not_before).filter(|at| ![Timestamp::default(), Timestamp::MAX].contains(at));
        let record = Record {
            slot: named.slot,
            id,
            kind,
            runs: Vec::new(),
            profile,
            priority,
            not_before,
            due_by: not_before,
            open: None,
            counted: 0,
            cancelled: false,
            done: None,
            done_at: Timestamp::default(),
            back_at: 0,
            deleted: false,
            said: 0,
            payload: 0,
            trace: Box::default(),
            revision: 1,
            first: None,
            former: Vec::new(),
            began: None,
            by_hand: false,
            beside: false,
            backfilled: false,
            own: None,
            fire_time,
            repeats: false,
            fired_at: Timestamp::default(),
            failures: 0,
            paused: None,
            pauses: 0,
            resumed_at: Timestamp::default(),
            row: debounce::Row::default(),
            flow: conditions::Flow::default(),
            visible: Visible::new(self.at),
        };
        self.records.insert(serial, record);
        self.watch(serial);
        self.come_after(serial);
        Ok(())
    }
}
