//! S125: checks the entries that a manual retry reuses against the run that it repeats (P19.8).

use dtask_core::id::RunNumber;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry, event_of};
use dtask_core::state::{JournalAction, JournalChange, Repeat, RepeatedWork};
use xxhash_rust::xxh3::xxh3_64;

use super::journals::is_inside;
use super::{Ledger, LedgerEvent, LedgerRecord};
use crate::check::{Verdict, Violation, hold};

/// Whether the loop entry `marker` stands for the entry `name`, which it has replaced.
fn replaces(marker: &str, name: &str) -> bool {
    let iteration = |name: &str| name.split('/').next()?.parse::<u64>().ok();
    match marker.rsplit_once('/').and_then(|(scope, own)| Some((scope, iteration(own)?))) {
        Some((scope, next)) => {
            is_inside(name, scope) && iteration(&name[scope.len() + 1..]) < Some(next)
        }
        None => is_inside(name, marker),
    }
}

impl LedgerRecord {
    /// The first of the runs whose entries this one reuses.
    pub const fn origin(&self) -> Option<u64> {
        self.flow.family.origin
    }

    /// The hash of a payload that no edit of the task takes from this run, even before it starts.
    pub(super) fn own_payload(&self) -> Option<u64> {
        self.payload_override.or(self.flow.family.kept_payload)
    }

    /// S125: a plain retry is accepted exactly if it has the payload that gave this run's results.
    pub fn s125_results_keep_their_payload(&self, payload: &[u8], is_accepted: bool) -> Verdict {
        let is_right = self.began.is_none_or(|(_, own)| is_accepted == (own == xxh3_64(payload)));
        hold!("S125", is_right, "a retry with {payload:?} (accepted: {is_accepted}) of {self:?}");
        Ok(())
    }

    /// S125: a plain retry keeps this run's idempotency keys. After a compensation, it keeps at
    /// least that of a started step that no undo can have covered.
    pub fn s125_open_keys_are_kept(&self, repeat: Repeat<'_>, keeps_keys: bool) -> Verdict {
        let journal = &self.flow.journal;
        let is_uncovered = journal.started.as_ref().is_some_and(|started| {
            let step = String::from_utf8_lossy(&started.value);
            let others = journal.order.iter().rev().map(|name| &journal.entries[name]);
            let mut others = others.filter(|it| *it.name != *step && !is_inside(&it.name, &step));
            let mut since_undo = others.clone().take_while(|it| it.kind != EntryKind::Undo);
            !step.contains('/')
                && since_undo.any(|it| it.kind == EntryKind::Step)
                && others.all(|it| it.name.split('/').all(|it| event_of(it) != event_of(&step)))
        });
        let is_right = match repeat {
            Repeat::Failed => keeps_keys || !(self.compensations().is_empty() || is_uncovered),
            Repeat::From(_) | Repeat::All => !keeps_keys,
        };
        hold!("S125", is_right, "{repeat:?} (keeps keys: {keeps_keys}) of {self:?}");
        Ok(())
    }

    /// S125: a retry warns only of this run's calls, and says `Done` only of a success.
    pub fn s125_repeated_work_is_named(&self, works: &[RepeatedWork]) -> Verdict {
        let journal = &self.flow.journal;
        for work in works {
            let is_right = match work {
                RepeatedWork::Done(name) => {
                    self.recorded(name).is_some_and(|it| it.state == EntryState::Succeeded)
                }
                RepeatedWork::Harmful(name)
                | RepeatedWork::KeyInDoubt(name)
                | RepeatedWork::InDoubt(name) => {
                    self.recorded(name).or(self.recorded(&format!("{name}#key"))).is_some()
                        || journal.started.as_ref().is_some_and(|it| it.value == name.as_bytes())
                }
            };
            hold!("S125", is_right, "a retry is refused for {work:?} in {self:?}");
        }
        Ok(())
    }

    /// Whether a retry may start with the entry in `row`. It is recorded and was not compensated, and
    /// only a child without a success changes its state.
    fn can_pass_on(&self, row: &JournalChange, entry: &JournalEntry) -> bool {
        let Some(old) = self.recorded(&row.name).filter(|old| old.kind == entry.kind) else {
            return false;
        };
        match (entry.kind, entry.state) {
            (EntryKind::Undo, _) => {
                let (family, undo) = (&self.flow.family, (row.name.clone(), row.value.clone()));
                // S123 checks that it is released exactly if its release is reused.
                (family.undos.contains(&undo) || family.released.contains(&undo))
                    && self.compensations().iter().all(|(name, _)| *name != row.name)
            }
            _ if old == entry => entry.state != EntryState::Pending,
            (EntryKind::Child, EntryState::Reset) => old.state != EntryState::Succeeded,
            (EntryKind::Child, EntryState::Cancelled) => {
                old.state != EntryState::Succeeded && self.race_of(&row.name).is_some()
            }
            _ => false,
        }
    }
}

impl Ledger {
    /// Whether `entry` gives a step the key with which it has started in the compensated run `old`,
    /// without a success or an undo right before it.
    fn may_keep_key(&self, old: u64, entry: &JournalEntry) -> bool {
        let (record, Some(step)) = (&self.records[&old], entry.name.strip_suffix("#key")) else {
            return false;
        };
        let journal = &record.flow.journal;
        let is_open = journal.started.as_ref().is_some_and(|started| {
            started.value == step.as_bytes() && started.identity == entry.identity
        });
        let mut others = journal.order.iter().rev().map(|name| &journal.entries[name]);
        let previous = others.find(|it| {
            it.kind != EntryKind::Change && *it.name != *step && !is_inside(&it.name, step)
        });
        let run = journal.key_run.unwrap_or(RunNumber(self.task_and_number(old).1)).to_string();
        !record.compensations().is_empty()
            && is_open
            && previous.is_none_or(|it| it.kind != EntryKind::Undo)
            && entry.value == run.as_bytes()
    }

    /// Gives the new `run` the entries that its rows show, if the run `old` can pass them on.
    pub(super) fn s125_reused_entries_are_true(
        &mut self,
        run: u64,
        old: u64,
        copy: &[u8],
    ) -> Verdict {
        while let Some(row) = self.journals.next().filter(|row| row.action != JournalAction::Copied)
        {
            if row.action == JournalAction::Started {
                let started = self.journal(old).started.clone();
                hold!("S125", started.is_some(), "a retry has {row:?}, but no step had started");
                self.journal(run).started = started;
                self.expect_started_step(run, None);
                continue;
            } else if row.action == JournalAction::Buffered {
                self.journal(run).events.push((row.name.clone(), row.value.clone()));
                self.expect_row(run, None, row.action, (&row.name, row.kind)).value =
                    row.value.clone();
                continue;
            }
            let (Some(kind), Some(state)) = (row.kind, row.action.state()) else {
                self.forget(run, &row.name, None);
                continue;
            };
            let entry = JournalEntry::new(&*row.name, kind, state, row.value.clone())
                .with_error_class(&row.error_class)
                .with_identity(row.identity);
            let keeps_key = self.may_keep_key(old, &entry);
            let old = &self.records[&old];
            if !keeps_key && !old.can_pass_on(&row, &entry) {
                return Err(Violation::new("S125", format!("a retry reuses {row:?} of {old:?}")));
            }
            self.put_entry(run, entry, None);
        }
        let first = self.journal(old).key_run.unwrap_or(RunNumber(self.task_and_number(old).1));
        let key_run = self.journals.next().filter(|row| !row.value.is_empty()).map(|_| first);
        self.journal(run).key_run = key_run;
        // A started step goes with the keys. After another failure, a retry may never reach it.
        let [had, has] = [old, run].map(|it| &self.records[&it].flow.journal);
        let is_straight = had.entries.values().all(|it| it.state == EntryState::Succeeded);
        let is_right = match key_run {
            Some(_) => has.started == had.started || !is_straight,
            None => has.started.is_none(),
        };
        hold!("S125", is_right, "a retry has the started step {:?} for {had:?}", has.started);
        self.expect_row(run, None, JournalAction::Copied, ("", None)).value =
            key_run.map(|it| it.to_string()).unwrap_or_default().into();
        let [had, has] = [old, run].map(|it| &self.records[&it].flow.journal.events);
        hold!("S120", had == has, "a retry has the events {has:?} for {had:?}");

        // The oracle also needs the entries that the reused loops have forgotten.
        let (from, new) = (self.records[&old].flow.clone(), self.journal(run));
        let loops = new.entries.values().filter(|entry| entry.kind == EntryKind::Loop);
        let loops = Vec::from_iter(loops.map(|entry| entry.name.clone()));
        let mut forgotten = from.journal.entries;
        forgotten.retain(|name, _| loops.iter().any(|marker| replaces(marker, name)));
        new.entries.append(&mut forgotten);
        new.order = from.journal.order;
        new.order.retain(|name| new.entries.contains_key(name));
        let family = self.family(run);
        (family.children, family.origin) = (from.family.children, from.family.origin.or(Some(old)));
        self.journals.observed.push(LedgerEvent::JournalReused { run, old, copy: xxh3_64(copy) });
        Ok(())
    }

    /// S125: a retry of the run `old` reuses the successes before the first call that it repeats,
    /// and nothing from there on. `new` is absent if it starts empty.
    pub fn s125_successes_are_reused(
        &self,
        old: u64,
        new: Option<u64>,
        repeat: Repeat<'_>,
    ) -> Verdict {
        let (old, new) = (&self.records[&old], new.map(|run| &self.records[&run]));
        let is_reused = |name: &str| new.is_some_and(|new| new.recorded(name).is_some());
        let keeps_keys = new.is_some_and(|new| new.flow.journal.key_run.is_some());
        let from = match repeat {
            Repeat::Failed => None,
            Repeat::From(name) => Some(name),
            Repeat::All => {
                let is_empty = !keeps_keys && new.is_none_or(|new| !new.has_entries());
                hold!("S125", is_empty, "a retry of all steps of {old:?} has {new:?}");
                return Ok(());
            }
        };
        let continues = from.is_none() && old.compensations().is_empty();
        hold!("S125", continues || !keeps_keys, "repeated steps of {old:?} keep their keys");
        if from.is_none() && !continues {
            let mut names = new.iter().flat_map(|new| new.flow.journal.entries.keys());
            let is_empty = names.all(|name| name.ends_with("#key"));
            hold!("S125", is_empty, "a retry of the compensated {old:?} has {new:?}");
            let kinds = old.flow.journal.order.iter().map(|it| old.flow.journal.entries[it].kind);
            let mut early = kinds.take_while(|kind| *kind != EntryKind::Undo);
            // A retry has no rows of the work in iterations that an earlier run has finished.
            let repeats_work = old.origin().is_none()
                && early.any(|kind| matches!(kind, EntryKind::Step | EntryKind::Child));
            hold!("S125", !repeats_work, "a retry repeats work before the first undo of {old:?}");
            return Ok(());
        }
        let has_succeeded =
            |name: &str| old.recorded(name).is_some_and(|it| it.state == EntryState::Succeeded);
        // Old code would ignore a guard that nothing follows (S136).
        let order = &old.flow.journal.order;
        let has_started = new.is_some_and(|new| new.flow.journal.started.is_some());
        let is_call = |name: &str| !name.contains("#changed") && !name.ends_with("#key");
        let last_call = order.iter().rposition(|name| is_call(name) && is_reused(name));
        let mut is_asked = false;
        for (position, name) in order.iter().enumerate() {
            let entry = &old.flow.journal.entries[name];
            let is_from = from.is_some_and(|from| **name == *from || is_inside(name, from));
            is_asked |= is_from;
            // A race repeats as a whole, unless it is before `from` and its winner has succeeded.
            let race = Some(entry).filter(|it| it.kind == EntryKind::First).or(old.race_of(name));
            let may_repeat = race.is_some_and(|race| {
                from.is_some_and(|from| is_inside(from, &race.name))
                    || !has_succeeded(&format!(
                        "{}/{}",
                        race.name,
                        String::from_utf8_lossy(&race.value)
                    ))
            });
            if name.ends_with("#key") {
                let is_right = new.is_none() || is_reused(name) == keeps_keys;
                hold!("S125", is_right, "a retry is wrong about {name}: {old:?} gives {new:?}");
                continue;
            }
            let delayed = name.rsplit_once("/retry-").map(|(step, _)| step);
            let is_right = match is_asked {
                _ if delayed.is_some() => delayed.is_some_and(is_reused) == is_reused(name),
                _ if name.contains("#changed") && !has_started && last_call < Some(position) => {
                    !is_reused(name)
                }
                true => !is_reused(name) || from == Some(name) && entry.kind == EntryKind::Loop,
                false => {
                    new.is_some_and(|new| new.recorded(name) == Some(entry))
                        || may_repeat
                        || !has_succeeded(name)
                }
            };
            hold!(
                "S125",
                is_right,
                "a retry from {from:?} is wrong about {name}: {old:?} gives {new:?}"
            );
        }
        Ok(())
    }
}
