//! A property test that applies random entries to the state and to the reference model. It also
//! checks a replica loaded from a concurrent snapshot, the history rows and a restore.

mod actions;
mod reconcile;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::collection::vec as list;
use proptest::prelude::*;

use super::model::debounce::DEBOUNCES;
use super::model::keys::{KEYED, KINDS};
use super::model::{ModelPhase, QUEUES, ReferenceModel};
use super::{KEY, profile};
use crate::id::Token;
use crate::spec::Profile;
use crate::state::command::entry::EntryBuilder;
use crate::state::outbox::HistoryBatch;
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::{AttemptView, RunView, TaskStatus, TaskView};
use crate::state::{Applied, Changes, Command, ReadyClass, State};
use crate::time::Timestamp;
use actions::{RandomAction, actions, command};

/// The `max_retries` of each of the entry's profiles.
const RETRIES: [u16; 4] = [0, 1, 3, 2];

fn serials_in_phase(model: &ReferenceModel, wanted: impl Fn(ModelPhase) -> bool) -> Vec<u64> {
    model.records.iter().filter(|(_, e)| wanted(e.phase)).map(|(&serial, _)| serial).collect()
}

/// Compares everything that queries return with the model.
fn compare(state: &State, model: &ReferenceModel) -> Result<(), TestCaseError> {
    for (&serial, entity) in &model.records {
        let named = model.reference(serial);
        prop_assert!(state.contains(named), "{:?} is gone", entity);
        let expected = match entity.phase {
            ModelPhase::Waiting(_)
            | ModelPhase::Held
            | ModelPhase::BehindKey
            | ModelPhase::Scheduled => TaskStatus::Waiting,
            ModelPhase::Ready(_) => TaskStatus::Ready,
            ModelPhase::Running(_) => TaskStatus::Running,
            ModelPhase::Done(status) => status,
        };
        if let Some(run) = state.run_view(named.slot) {
            prop_assert_eq!(run.status, expected, "{:?}", entity);
            prop_assert_eq!(run.attempts, entity.attempts);
            prop_assert_eq!(run.run, model.run_number(serial));
        } else {
            let view = state.task_view(named).expect("task exists");
            prop_assert_eq!(
                view.next_run_at,
                entity.next.filter(|_| !entity.paused && !model.pauses.contains(""))
            );
            prop_assert_eq!(view.runs_count, entity.runs);
            prop_assert_eq!(
                view.finished_at.is_some(),
                matches!(entity.phase, ModelPhase::Done(_))
            );
        }
        if entity.parent.is_none() {
            let view = state.task_view(named).expect("task exists");
            prop_assert_eq!(view.revision, entity.revision, "{:?}", entity);
            prop_assert_eq!(view.paused.is_some(), entity.paused);
            prop_assert_eq!(&view.payload[..], &entity.payload);
        }
        if entity.parent.is_none() && !entity.id_released {
            let hidden = entity.deleted && matches!(entity.phase, ModelPhase::Done(_));
            prop_assert_eq!(state.find(&entity.id), (!hidden).then_some(named));
        }
    }
    let live = |e: &&super::model::ModelRecord| {
        e.parent.is_none() && !matches!(e.phase, ModelPhase::Done(_))
    };
    prop_assert_eq!(state.live_tasks(), model.records.values().filter(live).count() as u64);
    prop_assert_eq!(state.records(), model.records.len());
    compare_ready_queues(state, model)?;
    let open: Vec<_> = state.open_attempts().map(|a| (a.token, a.target, a.stop)).collect();
    let expected: Vec<_> = model
        .open
        .iter()
        .map(|(&t, attempt)| (t, model.reference(attempt.serial), attempt.stop))
        .collect();
    prop_assert_eq!(open, expected);
    for (&token, attempt) in &model.open {
        let assignment = state.assignment(model.reference(attempt.serial), token).expect("it runs");
        prop_assert_eq!(&assignment.payload[..], &model.records[&attempt.serial].payload, "S33");
    }
    let waits = model.records.values().filter_map(|e| match e.phase {
        ModelPhase::Waiting(until) => Some(until),
        _ => e.next.filter(|_| !e.paused && !model.pauses.contains("")),
    });
    prop_assert_eq!(state.next_due(), waits.min());
    Ok(())
}

/// Compares the order of each ready queue, and whether dispatch is offered it.
fn compare_ready_queues(state: &State, model: &ReferenceModel) -> Result<(), TestCaseError> {
    let mut expected: BTreeMap<(&str, &str), Vec<_>> = BTreeMap::new();
    for (&serial, entity) in &model.records {
        if let ModelPhase::Ready(sequence) = entity.phase {
            let place = (core::cmp::Reverse(entity.priority), sequence, serial);
            let class = (model.queue(serial), model.kind(serial));
            expected.entry(class).or_default().push(place);
        }
    }
    let line = |class: &ReadyClass<'_>| -> Vec<u64> {
        state.ready(class.class).map(|run| run.target.serial.0).collect()
    };
    let lines = state.nonempty_classes().map(|it| ((it.queue, it.kind), line(&it)));
    let lines: BTreeMap<(&str, &str), _> = lines.collect();
    prop_assert_eq!(lines.len(), expected.len());
    for (class, mut places) in expected {
        places.sort_unstable();
        let expected: Vec<u64> = places.into_iter().map(|(_, _, serial)| serial).collect();
        prop_assert_eq!(&lines[&class], &expected);
        let offered = state.ready_classes().any(|it| (it.queue, it.kind) == class);
        prop_assert_eq!(offered, model.starts(class.0));
    }
    Ok(())
}

/// A fake history database that stores batches.
#[derive(Default)]
struct FakeHistory {
    tasks: BTreeMap<u64, TaskView>,
    runs: BTreeMap<(u64, u32), RunView>,
    attempts: BTreeMap<Token, AttemptView>,
}

impl FakeHistory {
    fn store(&mut self, batch: HistoryBatch) {
        self.tasks.extend(batch.tasks.into_iter().map(|row| (row.view.serial, row.view)));
        let runs = batch.runs.into_iter().map(|row| ((row.incarnation, row.view.run.0), row.view));
        self.runs.extend(runs);
        self.attempts.extend(batch.attempts.into_iter().map(|row| (row.view.token, row.view)));
    }
}

/// A snapshot that advances between entries, and the replica that is loaded from it.
struct SnapshotReplica {
    begin_at: usize,
    stream: Vec<u8>,
    entries: Vec<(u64, bytes::Bytes)>,
    replica: Option<State>,
}

impl SnapshotReplica {
    fn step(
        &mut self,
        number: usize,
        bytes: usize,
        state: &mut State,
    ) -> Result<(), TestCaseError> {
        if number == self.begin_at {
            state.begin_snapshot();
            self.entries.clear();
        }
        if state.is_snapshotting() {
            let step = state.step_snapshot(bytes);
            let step = step.map_err(|error| TestCaseError::fail(format!("{error}")))?;
            self.stream.extend_from_slice(&step.data);
            if step.done {
                let mut loader = SnapshotLoader::new();
                for piece in self.stream.chunks(97) {
                    loader.push(piece).map_err(|e| TestCaseError::fail(format!("{e}")))?;
                }
                let loaded = loader.finish();
                let mut replica = loaded.map_err(|e| TestCaseError::fail(format!("{e}")))?;
                replica.check_consistency().map_err(TestCaseError::fail)?;
                // Catch up with the entries that were applied during the snapshot.
                for (index, entry) in self.entries.drain(..) {
                    let mut changes = Changes::default();
                    replica.apply(index, &entry, &mut changes).expect("supported level");
                }
                self.replica = Some(replica);
            }
        }
        Ok(())
    }
}

fn check(
    entries: &[(u8, Vec<RandomAction>)],
    begin_at: usize,
    step_bytes: usize,
) -> Result<(), TestCaseError> {
    let ids: Vec<String> = (0..12).map(|n| format!("id-{n}")).collect();
    let (mut state, mut model) = (State::new(KEY), ReferenceModel::default());
    let mut database = FakeHistory::default();
    let mut seen = FakeHistory::default();
    let mut log = Vec::new();
    let mut copying =
        SnapshotReplica { begin_at, stream: Vec::new(), entries: Vec::new(), replica: None };
    let (mut changes, mut at, mut token) = (Changes::default(), Timestamp::from_seconds(1_000), 0);
    for (number, (seconds, actions)) in entries.iter().enumerate() {
        copying.step(number, step_bytes, &mut state)?;
        at = at.plus_micros(i64::from(*seconds) * 1_000_000);
        let mut builder = EntryBuilder::new(1, at);
        for (number, retries) in RETRIES.into_iter().enumerate() {
            let (queue, kind) = (QUEUES[number].into(), KINDS[number].into());
            let key = if KEYED[number] { "customer" } else { "" }.into();
            let debounce = DEBOUNCES[number];
            builder.intern(&Profile { queue, kind, key, debounce, ..profile(retries) });
        }
        let rows: Vec<TaskView> = database.tasks.values().cloned().collect();
        let mut commands: Vec<_> =
            actions.iter().map(|w| command(w, &model, &state, &rows, &ids)).collect();
        // Keep at most one: with two, the model could not tell which one freed a record.
        let mut stored = false;
        commands.retain(|command| {
            !matches!(command, Command::HistoryStored { .. })
                || !core::mem::replace(&mut stored, true)
        });
        for command in &commands {
            builder.push(command);
            if let Command::HistoryStored { through, .. } = command {
                let mut after = state.stored();
                while after < *through {
                    let Some(batch) = state.history_batch(after, 7) else { break };
                    after = batch.through;
                    database.store(batch);
                }
            }
        }
        let entry = builder.finish();
        log.push(entry.clone());
        changes.clear();
        let index = number as u64 + 1;
        state.apply(index, &entry, &mut changes).expect("supported level");
        copying.entries.push((index, entry.clone()));
        if let Some(replica) = &mut copying.replica {
            let mut others = Changes::default();
            replica.apply(index, &entry, &mut others).expect("supported level");
            prop_assert_eq!(&others.answers, &changes.answers);
            prop_assert_eq!(replica.digest(), state.digest(), "S6 at {}", index);
            copying.entries.clear();
        }
        model.entry(at);
        for (command, answer) in commands.iter().zip(&changes.answers) {
            if matches!(command, Command::HistoryStored { .. }) {
                // The model has no change numbers, so it copies which finished records were freed.
                let gone: Vec<u64> =
                    serials_in_phase(&model, |stand| matches!(stand, ModelPhase::Done(_)));
                for serial in gone {
                    if !state.contains(model.reference(serial)) {
                        model.forget(serial);
                    }
                }
                continue;
            }
            prop_assert_eq!(model.apply(command, &RETRIES), *answer, "{:?}", command);
        }
        state.check_consistency().map_err(TestCaseError::fail)?;
        compare(&state, &model)?;
        for (opened, _, _) in &changes.opened {
            prop_assert!(opened.0 > token, "S11: {opened} after {token}");
            token = opened.0;
        }
        if let Some(batch) = state.history_batch(state.stored(), 10_000) {
            seen.store(batch);
        }
    }
    drain(&mut state, &mut database, entries.len() as u64)?;
    // S18 without lag: the database has the last version of each row.
    prop_assert_eq!(&database.tasks, &seen.tasks);
    prop_assert_eq!(&database.runs, &seen.runs);
    prop_assert_eq!(&database.attempts, &seen.attempts);
    reconcile::check(&log, begin_at)
}

/// Stores all remaining changes, so that only unfinished records stay in memory.
fn drain(state: &mut State, database: &mut FakeHistory, index: u64) -> Result<(), TestCaseError> {
    let mut index = index;
    while let Some(batch) = state.history_batch(state.stored(), 7) {
        let mut builder = EntryBuilder::new(1, state.at());
        builder.push(&Command::HistoryStored { epoch: 5, through: batch.through });
        database.store(batch);
        index += 1;
        let mut changes = Changes::default();
        state.apply(index, &builder.finish(), &mut changes).expect("supported level");
        prop_assert_eq!(&changes.answers[..], [Applied::Done]);
    }
    state.check_consistency().map_err(TestCaseError::fail)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..Default::default() })]

    #[test]
    fn state_and_replicas_match_the_model(
        entries in list((0..15_u8, list(actions(), 0..6)), 1..60),
        begin_at in 0..40_usize,
        step_bytes in prop_oneof![Just(1_usize), 50..2_000_usize],
    ) {
        check(&entries, begin_at, step_bytes)?;
    }
}
