//! Adds submitted tasks and new runs to the ledger.

use std::collections::BTreeSet;

use dtask_core::id::RecordRef;
use dtask_core::spec::{Profile, RecurrenceRule};
use dtask_core::state::{Applied, Create, Refusal, Start};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::calendar_fires::Placement;
use super::ids::hash_spec;
use super::views::Visible;
use super::{
    EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind, conditions, debounce,
};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    pub(super) fn create(
        &mut self,
        entry: EntryContext<'_>,
        create: &Create<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let Ok(profile) = entry.bytes.profile(create.profile) else {
            return Err(Violation::new("S8", format!("entry {} lacks a profile", entry.index)));
        };
        if matches!(answer, Applied::Refused(Refusal::Evicted | Refusal::Forgotten)) {
            self.s154_unmarked_submit_is_checked_for_a_reason(create)?;
        }
        if let Some(meaning) = self.s111_submit_meets_the_holder(create, &profile, answer)? {
            return Ok(meaning);
        }
        let said =
            hash_spec(create.id, create.name, create.priority, create.payload, &create.start);
        let (task, opened) = match answer {
            Applied::Created { task, opened } => (task, opened),
            Applied::Repeated { .. } => {
                return self.s9_repeat_has_same_spec(entry, create.id, (said, &profile));
            }
            Applied::Refused(Refusal::Deleted) => {
                self.s9_resent_task_was_deleted(entry, create)?;
                return Ok(LedgerEvent::DeletedSince);
            }
            Applied::Refused(Refusal::IdConflict) => {
                self.s9_conflict_has_other_spec(entry, create.id, (said, &profile))?;
                return Ok(LedgerEvent::Conflict);
            }
            _ => return Ok(LedgerEvent::Nothing),
        };
        let after = self.s9_one_id_one_task(entry, create, (said, &profile))?;
        let (kind, not_before) = match &create.start {
            Start::Ready => (RecordKind::OneOff, Timestamp::default()),
            Start::At(at) => (RecordKind::OneOff, *at),
            Start::Recurring { recurrence, next, position } => {
                let start = (&**recurrence, *next, position);
                self.place_occurrences((task.serial.0, create.id), Placement::Create, start)?;
                let timetable = next.and_then(|next| Timetable::of(recurrence, next));
                if let (Some(timetable), Some(next)) = (&timetable, next) {
                    hold!(
                        "S15",
                        timetable.is_fire_time(*next),
                        "task {} first fires at {next}, which {timetable:?} does not name",
                        create.id
                    );
                    // A period begins with its origin, however far ahead that lies.
                    let begins = matches!(recurrence.rule, RecurrenceRule::Every { start: Some(start), .. }
                        if start == *next);
                    let before = if begins { 0 } else { timetable.between(entry.at, *next) };
                    hold!("S15", before == 0, "{} leaves {before} out before {next}", create.id);
                }
                if next.is_none() {
                    let ahead =
                        Timetable::of(recurrence, entry.at).and_then(|it| it.next_after(entry.at));
                    // The timetable does not model that a period has no fire times before its origin.
                    let has_origin = matches!(recurrence.rule, RecurrenceRule::Every { start: Some(at), .. } if at > entry.at);
                    hold!(
                        "S15",
                        ahead.is_none() || has_origin,
                        "{} never fires, not even at {ahead:?}",
                        create.id
                    );
                }
                let recurring = RecordKind::Recurring {
                    recurrence: recurrence.clone(),
                    timetable,
                    next: *next,
                    consumed: BTreeSet::new(),
                    unfinished: BTreeSet::new(),
                    closing: next.is_none().then_some(FinalStatus::Exhausted),
                    counted: 0,
                    awaits_finish: false,
                    backfill: None,
                };
                (recurring, Timestamp::MAX)
            }
        };
        let serial = task.serial.0;
        self.add(task, create.id.into(), kind, profile, not_before)?;
        let is_id_reused = self.by_id.insert(create.id.into(), serial).is_some();
        if let Some(record) = self.records.get_mut(&serial) {
            (record.spec_hash, record.payload_hash) = (said, xxh3_64(create.payload));
            record.priority = create.priority;
            record.is_from_resend = create.is_resend;
            (record.is_id_generated, record.is_id_reused) = (create.is_id_generated, is_id_reused);
            record.trace = create.trace.into();
            record.visible.name = create.name.into();
            if let Start::At(at) = create.start {
                (record.visible.at, record.visible.scheduled_for) = (Some(at), at);
            }
        }
        if create.is_resend {
            self.note_resend(create.id);
        }
        self.distrust_recalled(serial, &create.archived_upstreams);
        self.close_if_over(serial, entry.at);
        self.apply_debounce(serial, entry.at);
        if let Some(token) = opened {
            let instance = create.open.unwrap_or_default();
            self.open(entry, task, token, instance)?;
        }
        Ok(LedgerEvent::Created { serial, opened: opened.is_some(), after })
    }

    /// Adds the record of a new task or run.
    pub(super) fn add(
        &mut self,
        named: RecordRef,
        id: Box<str>,
        kind: RecordKind,
        profile: Profile,
        not_before: Timestamp,
    ) -> Verdict {
        let serial = named.serial.0;
        hold!("S8", !self.records.contains_key(&serial), "serial {serial} is given twice");
        match kind {
            RecordKind::OneOff | RecordKind::Run { .. } => self.unfinished.insert(serial),
            RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => {
                self.schedules.insert(serial)
            }
        };
        let parent = match kind {
            RecordKind::Run { parent } => self.records.get(&parent),
            RecordKind::OneOff | RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => None,
        };
        let priority = parent.map_or(0, |task| task.priority);
        let fire_time =
            Some(not_before).filter(|at| ![Timestamp::default(), Timestamp::MAX].contains(at));
        let record = LedgerRecord {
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
            rerun_index: 0,
            dedup_number_at_creation: self.next_dedup_number,
            has_outlived_id: false,
            deleted: false,
            spec_hash: 0,
            payload_hash: 0,
            is_from_resend: false,
            is_id_generated: self.is_at_level_5(),
            is_id_reused: false,
            keeps_phase: false,
            trace: Box::default(),
            revision: 1,
            former_specs: Vec::new(),
            former_profiles: Vec::new(),
            began: None,
            is_manual: false,
            beside: false,
            backfilled: false,
            payload_override: None,
            fire_time,
            is_retry: false,
            fired_at: Timestamp::default(),
            failures: 0,
            paused: None,
            pauses: 0,
            resumed_at: Timestamp::default(),
            burst: debounce::DebounceState::default(),
            flow: conditions::ConditionState::default(),
            visible: Visible::new(self.at),
        };
        self.records.insert(serial, record);
        self.watch(serial);
        self.wait_for_upstreams(serial);
        Ok(())
    }
}
