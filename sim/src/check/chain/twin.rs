//! The *twin*: a second reference state that gets there by another way, and must stay equal.
//!
//! It is loaded from a snapshot again and again (S6). Its entries lack the commands that the
//! reference state refused, and have [variants](super::variants) of the accepted ones (S67).

use bytes::Bytes;
use dtask_core::member::FeatureLevels;
use dtask_core::rng::Rng;
use dtask_core::state::command::entry::{EntryBuilder, EntryRef};
use dtask_core::state::snapshot::{SnapshotError, SnapshotLoader};
use dtask_core::state::{Applied, Changes, Command, Refusal, State};

use super::replicas::s66_lookups_agree;
use super::variants::{Accepted, Variants};
use super::{ANY, CommittedLog};
use crate::check::history::batches::s18_batch_size_changes_no_row;
use crate::check::{Verdict, Violation, hold};

/// The entries between two snapshots of an empty state. Each row adds one, which bounds the cost.
const PERIOD_MIN: u64 = 96;
/// The bytes of damaged copies that are loaded for each snapshot.
const DAMAGED_BYTES: usize = 48 << 10;
/// An item of a snapshot starts with its kind and its length.
const ITEM_HEAD: usize = 5;

#[derive(Default)]
pub(super) struct Twin {
    state: Option<State>,
    /// The entries since the latest snapshot began, or since the first entry.
    age: u64,
    /// The snapshot in progress, and the entries that were applied since it began.
    stream: Vec<u8>,
    tail: Vec<Bytes>,
}

impl CommittedLog {
    /// Lets the twin follow the entry that the reference state has just applied.
    pub(super) fn advance_twin(&mut self, index: u64, data: &Bytes) -> Verdict {
        let rng = &mut Rng::new(self.state.digest() as u64);
        if let Some(twin) = self.twin.state.take() {
            self.twin.state = Some(self.s67_refusals_change_nothing(twin, index, data, rng)?);
        }
        let state = &mut self.state;
        let backlog = state.changes() - state.stored();
        let rows = (state.records() + state.remembered_ids() / 8) as u64 + backlog / 2;
        self.twin.age += 1;
        if state.is_snapshotting() {
            self.twin.tail.push(data.clone());
        } else if self.twin.age >= PERIOD_MIN + rows {
            self.twin.age = 0;
            state.begin_snapshot();
        } else {
            return Ok(());
        }
        // The first steps are empty, so that entries change rows which are not encoded yet.
        let bytes = if rng.chance(1, 16) { usize::MAX } else { 64 * self.twin.tail.len() };
        let step = state.step_snapshot(bytes).map_err(unloadable)?;
        self.twin.stream.extend_from_slice(&step.data);
        if step.done { self.s6_snapshot_restores_everything(rng) } else { Ok(()) }
    }

    /// S6: a snapshot and the entries after it give a state that shows exactly the same.
    fn s6_snapshot_restores_everything(&mut self, rng: &mut Rng) -> Verdict {
        let Twin { stream, tail, .. } = &mut self.twin;
        let (mut stream, tail) = (std::mem::take(stream), std::mem::take(tail));
        let mut twin = load(&stream, 1 << rng.range(5, 16)).map_err(unloadable)?;
        twin.check_consistency().map_err(unloadable)?;
        self.s6_damage_is_detected(&mut stream, &twin, rng)?;
        for entry in tail {
            let index = twin.applied_index() + 1;
            twin.apply(index, &entry, &mut Changes::default()).map_err(unloadable)?;
        }
        hold!("S6", twin.digest() == self.state.digest(), "a snapshot leads to another digest");
        self.compare_views("a loaded snapshot", [&twin, &self.state], usize::MAX)?;
        s18_batch_size_changes_no_row(&self.state, 1 + rng.below(8) as usize)?;
        s66_lookups_agree(&self.state)?;
        self.twin.state = Some(twin);
        Ok(())
    }

    /// S6: the digest covers everything that a state shows, so a snapshot with a flipped bit is
    /// refused unless it shows the same. Each kind of item is damaged equally often.
    fn s6_damage_is_detected(&self, stream: &mut [u8], intact: &State, rng: &mut Rng) -> Verdict {
        let (mut items, mut start) = (Vec::new(), 0);
        while let Some(&[kind, a, b, c, d]) = stream[start..].first_chunk::<ITEM_HEAD>() {
            let end = start + ITEM_HEAD + u32::from_le_bytes([a, b, c, d]) as usize;
            items.push((kind, std::mem::replace(&mut start, end)..end));
        }
        items.sort_by_key(|(kind, _)| *kind);
        let kinds: Vec<_> = items.chunk_by(|a, b| a.0 == b.0).collect();
        for _ in 0..(DAMAGED_BYTES / stream.len()).min(32) {
            let items = kinds[rng.below(kinds.len() as u64) as usize];
            let (kind, item) = &items[rng.below(items.len() as u64) as usize];
            let at = item.start + rng.below(item.len() as u64) as usize;
            stream[at] ^= 1;
            if let Ok(damaged) = load(stream, usize::MAX) {
                let who = format!("a snapshot with byte {} of a {kind} flipped", at - item.start);
                self.compare_views(&who, [&damaged, intact], usize::MAX)?;
            }
            stream[at] ^= 1;
        }
        Ok(())
    }

    /// S67: every variant gets its answer, and neither the variants nor the commands that were
    /// refused or recognized as repeats make a difference to the state.
    fn s67_refusals_change_nothing(
        &self,
        mut twin: State,
        index: u64,
        data: &Bytes,
        rng: &mut Rng,
    ) -> Result<State, Violation> {
        let (mut changes, entry) = (Changes::default(), EntryRef::parse(data).ok());
        let (mut data, mut commands) = (data.clone(), Variants::new());
        if twin.level() < self.state.level() {
            // S24: a binary without the new level halts instead of applying the entry.
            let (digest, max) = (twin.digest(), twin.level());
            twin = twin.with_levels(FeatureLevels { max, ..ANY });
            let halts = twin.apply(index, &data, &mut changes).is_err() && twin.digest() == digest;
            hold!("S24", halts, "a binary of level {max} applies entry {index}");
            twin = twin.with_levels(ANY);
        } else if let Some(entry) = &entry {
            commands = self.vary(entry, &twin, rng);
            let mut varied = EntryBuilder::new(entry.level(), entry.at());
            for number in 0..entry.profile_bytes().len() as u16 {
                varied.intern(&entry.profile(number).map_err(unloadable)?);
            }
            for (command, _) in &commands {
                varied.push(command);
            }
            data = varied.finish();
        }
        twin.apply(index, &data, &mut changes).map_err(unloadable)?;
        let decoded = EntryRef::parse(&data).into_iter().flat_map(|entry| entry.commands());
        for (((command, expected), answer), read) in
            commands.iter().zip(&changes.answers).zip(decoded)
        {
            hold!("S65", read.as_ref() == Ok(command), "{} is decoded differently", brief(command));
            let is_right =
                expected.map_or(matches!(answer, Applied::Refused(_)), |it| it == *answer);
            hold!(
                "S67",
                is_right,
                "{answer:?}, not {expected:?}, is the answer to {}",
                brief(command)
            );
        }
        changes.answers.clone_from(&self.changes.answers);
        hold!(
            "S67",
            changes == self.changes && twin.digest() == self.state.digest(),
            "entry {index} has another effect with variants and without refused commands: \
             {changes:?} instead of {:?}",
            self.changes
        );
        Ok(twin)
    }

    /// The twin's commands for an entry. `twin` has not applied it yet.
    fn vary<'a>(&self, entry: &EntryRef<'a>, twin: &State, rng: &mut Rng) -> Variants<'a> {
        let answers = &self.changes.answers;
        // The profile of a refused command counts toward its quota until the end of the entry.
        let keeps_refused = answers.contains(&Applied::Refused(Refusal::NamespaceFull));
        let (mut out, mut caller, mut has_loaded) = (Variants::new(), None, false);
        for (command, &answer) in entry.commands().flatten().zip(answers) {
            if matches!(answer, Applied::Refused(_) | Applied::Repeated { .. }) {
                out.extend(keeps_refused.then_some((command, Some(answer))));
                continue;
            }
            let (mut loads_task, mut odds) = (false, 1);
            match &command {
                Command::OnBehalfOf(by) => (caller, odds) = (*by, 0),
                Command::Observe(_) => odds = 0,
                Command::Rerun { archived, .. }
                | Command::DeleteArchived { archived, .. }
                | Command::Revive { archived, .. } => {
                    let is_first = !std::mem::replace(&mut has_loaded, true);
                    loads_task = is_first && twin.find(archived.id).is_none();
                }
                Command::Create(_) | Command::Open(_) | Command::Close(_) => odds = 64,
                Command::Fire(_)
                | Command::HistoryStored { .. }
                | Command::Save { .. }
                | Command::Write(_) => odds = 16,
                _ => {}
            }
            if odds == 0 || !rng.chance(1, odds) {
                out.push((command, Some(answer)));
                continue;
            }
            let (at, is_thorough) = (self.state.at(), rng.chance(1, 64));
            let it =
                Accepted { command: &command, answer, state: twin, at, loads_task, is_thorough };
            // Variants have no caller, so that authorization does not refuse them first.
            let on_behalf_of = |by| (Command::OnBehalfOf(by), Some(Applied::Done));
            let alone = |variants| [vec![on_behalf_of(None)], variants, vec![on_behalf_of(caller)]];
            out.extend(alone(it.before()).into_iter().flatten());
            out.push((command.clone(), Some(answer)));
            out.extend(alone(it.after()).into_iter().flatten());
        }
        out
    }
}

fn load(stream: &[u8], piece: usize) -> Result<State, SnapshotError> {
    let mut loader = SnapshotLoader::with_levels(ANY);
    stream.chunks(piece).try_for_each(|piece| loader.push(piece))?;
    loader.finish()
}

fn unloadable(error: impl std::fmt::Debug) -> Violation {
    Violation::new("S6", format!("the reference state cannot be copied: {error:?}"))
}

/// A command without most of a large payload.
fn brief(command: &Command<'_>) -> String {
    format!("{command:?}").chars().take(2_000).collect()
}
