//! S39: a backfill runs each fire time of its range once, and does not affect the schedule's
//! regular fire times.

use dtask_core::limits::UNFINISHED_RUNS_MAX;
use dtask_core::state::view::{BackfillView, RunCause};
use dtask_core::state::{Applied, Backfill, Fire};
use dtask_core::time::Timestamp;

use super::{EntryContext, Ledger, LedgerEvent, LedgerRecord, RecordKind, RequestContent};
use crate::check::{Violation, hold};

impl Ledger {
    pub(super) fn backfill(
        &mut self,
        entry: EntryContext<'_>,
        backfill: &Backfill<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        if let Some(key) = backfill.key {
            let said = RequestContent::Backfill(self.id_of(backfill.target.serial.0), key.content);
            let meaning = self.request(entry.at, (key.request, key.is_resend), said, answer)?;
            if meaning != LedgerEvent::Nothing {
                return Ok(meaning);
            }
        }
        if answer != Applied::Done {
            return Ok(LedgerEvent::Nothing);
        }
        let serial = backfill.target.serial.0;
        let Some(LedgerRecord {
            id,
            done,
            kind: RecordKind::Recurring { timetable, next, backfill: hand, .. },
            ..
        }) = self.records.get_mut(&serial)
        else {
            return Err(Violation::new(
                "S39",
                format!("{serial} is backfilled and does not recur"),
            ));
        };
        hold!("S13", done.is_none(), "{id} is backfilled after {done:?}");
        if let Some(new) = backfill.cursor {
            hold!("S39", hand.is_none(), "{id} is backfilled twice at once: {hand:?}");
            let own = next.is_none_or(|next| new.end <= next);
            let past = new.end <= entry.at.plus_micros(1);
            hold!("S39", own && past, "{id} backfills up to {}, and fires at {next:?}", new.end);
            let named = timetable.as_ref().is_none_or(|it| it.is_fire_time(new.next));
            hold!("S39", named, "{id} backfills {}, which {timetable:?} does not name", new.next);
        }
        *hand = backfill.cursor;
        self.close_if_over(serial, entry.at);
        Ok(LedgerEvent::Nothing)
    }

    /// Applies a `Fire` command that advances a backfill cursor.
    pub(super) fn fire_backfill(
        &mut self,
        entry: EntryContext<'_>,
        fire: &Fire<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let serial = fire.target.serial.0;
        let Applied::Fired { run, opened } = answer else {
            return self.count_refusal((serial, fire.fire_time.as_micros().unsigned_abs()), answer);
        };
        let under_way = self.backfill_runs(serial);
        let end = match self.record(serial).map(|task| &task.kind) {
            Some(RecordKind::Recurring { backfill: Some(cursor), .. }) => cursor.end,
            _ => fire.fire_time,
        };
        self.s132_backfill_knows_its_original_time(fire)?;
        let open = self.backfills_next(serial, (fire.fire_time, end)).and_then(|mut it| it.next());
        let Some(LedgerRecord {
            id,
            profile,
            kind: RecordKind::Recurring { timetable, backfill, .. },
            ..
        }) = self.records.get_mut(&serial)
        else {
            return Err(Violation::new(
                "S39",
                format!("{serial} is backfilled and does not recur"),
            ));
        };
        let (id, profile, time) = (id.clone(), profile.clone(), fire.fire_time);
        let Some(held) = *backfill else {
            return Err(Violation::new("S39", format!("{id} backfills {time} without a request")));
        };
        hold!("S39", held.next == time, "{id} backfills {time}; next is {}", held.next);
        hold!(
            "S39",
            under_way < held.parallel as usize,
            "{id} backfills {time} while {under_way} of {} are unfinished",
            held.parallel
        );
        let after =
            open.or_else(|| Some(timetable.as_ref()?.next_after(time).filter(|at| *at < end)));
        hold!(
            "S39",
            after.is_none_or(|after| after == fire.next),
            "{id} continues from {time} to {:?}; {after:?} follows",
            fire.next
        );
        *backfill = fire.next.map(|next| BackfillView { next, ..held });
        let Some(run) = run else {
            return Err(Violation::new("S39", format!("{id} skips {time}, which it backfills")));
        };
        self.touched.tasks.insert(serial);
        self.add(run, id, RecordKind::Run { parent: serial }, profile, time)?;
        if let Some(run) = self.records.get_mut(&run.serial.0) {
            (run.is_manual, run.beside, run.backfilled) = (true, true, true);
            (run.visible.cause, run.visible.scheduled_for) = (RunCause::Backfill, time);
            run.visible.moved_from = fire.moved_from;
        }
        self.add_run(serial, run.serial.0);
        if let Some(token) = opened {
            self.open(entry, run, token, fire.open.unwrap_or_default())?;
        }
        Ok(LedgerEvent::Backfilled)
    }

    /// The number of a schedule's unfinished backfill runs.
    fn backfill_runs(&self, task: u64) -> usize {
        self.unfinished_runs(task).iter().filter(|run| self.records[*run].backfilled).count()
    }

    /// The schedules whose backfill can create a run now, each with that run's fire time.
    pub fn due_backfills(&self) -> impl Iterator<Item = (u64, Timestamp)> {
        self.schedules.iter().filter(|_| self.queue_paused_at("").is_none()).filter_map(|&serial| {
            let RecordKind::Recurring { backfill: Some(cursor), unfinished, .. } =
                &self.records[&serial].kind
            else {
                return None;
            };
            let has_room = self.backfill_runs(serial) < cursor.parallel as usize
                && unfinished.len() < UNFINISHED_RUNS_MAX / 2;
            has_room.then_some((serial, cursor.next))
        })
    }

    /// Whether a schedule has no unfinished run apart from backfill runs.
    pub(super) fn has_no_regular_run(&self, task: u64) -> bool {
        let backfilled = |run: &u64| self.records.get(run).is_none_or(|run| run.backfilled);
        self.unfinished_runs(task).iter().all(backfilled)
    }
}
