//! Fuzzes `State::apply` with valid, stale and undecodable entries in any order. The state must
//! stay consistent, a replay must give the same state, and so must a snapshot plus the later
//! entries.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::id::{IndexKey, NodeId};
use dtask_core::member::{FeatureLevels, LEVEL_2, LEVEL_3, LEVEL_4};
use dtask_core::state::command::entry::{EntryBuilder, EntryHeader, EntryRef};
use dtask_core::state::{Changes, Command, RaiseLevel, State};

use crate::entries::EntryGenerator;
use crate::snapshot::load;

/// The most entries that one input produces.
const ENTRIES_MAX: usize = 40;

/// Runs the input with plain tasks, with tasks that have conditions and steps, at level 2, and
/// with durable tasks.
pub(crate) fn run(data: &[u8]) {
    run_with(data, ApplyHarness::new(EntryGenerator::new(true)));
    run_with(data, ApplyHarness::new(EntryGenerator::new(false)));
    run_with(
        data,
        ApplyHarness::new(EntryGenerator::new(data.len().is_multiple_of(2))).raise(LEVEL_2),
    );
    let durable = ApplyHarness::new(EntryGenerator::durable()).raise(LEVEL_2).raise(LEVEL_3);
    let is_level_4 = data.last().is_some_and(|byte| byte.is_multiple_of(2));
    run_with(data, if is_level_4 { durable.raise(LEVEL_4) } else { durable });
    run_with(data, ApplyHarness::new(EntryGenerator::calendars()).raise(LEVEL_2).raise(LEVEL_3));
}

/// A state at level 3 that has the calendars `names`.
#[cfg(feature = "edges")]
pub(crate) fn state_with_calendars(names: &[Box<str>]) -> State {
    let mut harness = ApplyHarness::new(EntryGenerator::calendars()).raise(LEVEL_2).raise(LEVEL_3);
    for name in names {
        harness.commit(&crate::calendars::example(name));
    }
    harness.state
}

fn run_with(data: &[u8], mut harness: ApplyHarness) {
    let mut u = Unstructured::new(data);
    for _ in 0..ENTRIES_MAX {
        if u.is_empty() || harness.step(&mut u).is_err() {
            break;
        }
    }
    harness.end();
}

/// A state under test, with every entry that was applied to it.
struct ApplyHarness {
    state: State,
    planner: EntryGenerator,
    entries: Vec<(u64, Bytes)>,
    /// The snapshot in progress: its bytes so far, and the number of entries applied before it
    /// began.
    snapshot: Option<(Vec<u8>, usize)>,
    index: u64,
}

impl ApplyHarness {
    fn new(planner: EntryGenerator) -> Self {
        Self {
            state: State::new(IndexKey([7; 16])),
            planner,
            entries: Vec::new(),
            snapshot: None,
            index: 0,
        }
    }

    fn raise(mut self, to: u32) -> Self {
        let (node, levels) = (NodeId(1), FeatureLevels::SUPPORTED);
        let raise = RaiseLevel { to, release: "", members: vec![node] };
        for command in [
            Command::SetAddresses { node, grpc: "a", http: "a", levels },
            Command::RaiseLevel(raise),
        ] {
            self.commit(&command);
        }
        assert_eq!(self.state.level(), to);
        self
    }

    fn commit(&mut self, command: &Command<'_>) {
        let mut entry = EntryBuilder::new(self.state.level(), self.state.at());
        entry.push(command);
        self.index += 1;
        self.apply(entry.finish());
    }

    fn step(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let kind = u8::arbitrary(u)?;
        if kind & 0x30 == 0x30 {
            self.begin_snapshot();
        }
        self.continue_snapshot(usize::from(kind >> 6) * 200 + 1);
        let entry = match kind & 0x0f {
            0 => Bytes::new(),
            1 => {
                let len = usize::from(u8::arbitrary(u)?).min(u.len());
                Bytes::copy_from_slice(u.bytes(len)?)
            }
            _ => self.planner.entry(u, &self.state)?,
        };
        // Log indexes rise, but sometimes one is repeated.
        self.index += u64::from(kind & 0x0f != 2);
        self.apply(entry);
        Ok(())
    }

    fn apply(&mut self, entry: Bytes) {
        let mut changes = Changes::default();
        let before = (self.state.applied_index(), self.state.at(), self.state.digest());
        let applied = self.state.apply(self.index, &entry, &mut changes);
        let parsed = EntryRef::parse(&entry).ok();
        if applied.is_err() {
            let known = EntryHeader::of(&entry).is_some_and(|head| {
                head.version == EntryHeader::VERSION && head.level <= FeatureLevels::SUPPORTED.max
            });
            let first = parsed.and_then(|entry| entry.commands().next());
            let raises = matches!(first, Some(Ok(Command::RaiseLevel(_))));
            assert!(!known || raises, "only an entry of a newer program halts");
            let after = (self.state.applied_index(), self.state.at(), self.state.digest());
            assert_eq!(after, before);
            return;
        }
        if self.index > before.0 {
            let commands = parsed.map_or(0, |entry| entry.len());
            assert_eq!(changes.answers.len(), commands, "one answer a command");
            assert_eq!(self.state.applied_index(), self.index);
        } else {
            assert!(changes.answers.is_empty());
            assert_eq!(self.state.digest(), before.2);
        }
        assert!(self.state.at() >= before.1, "S16");
        self.state.check_consistency().expect("consistent between entries");
        let mut after = self.state.stored();
        while let Some(batch) = self.state.history_batch(after, 5) {
            assert!(batch.through > after);
            after = batch.through;
        }
        assert_eq!(after, self.state.changes(), "history can be brought up to date");
        self.entries.push((self.index, entry));
    }

    fn begin_snapshot(&mut self) {
        self.state.begin_snapshot();
        self.snapshot = Some((Vec::new(), self.entries.len()));
    }

    fn continue_snapshot(&mut self, bytes: usize) {
        let Some((mut stream, begun)) = self.snapshot.take() else { return };
        let step = self.state.step_snapshot(bytes).expect("the walk's digest is the state's");
        stream.extend_from_slice(&step.data);
        if !step.done {
            self.snapshot = Some((stream, begun));
            return;
        }
        let mut replica = load(&stream, 61).expect("it was just walked");
        replica.check_consistency().expect("the loaded state is consistent");
        for (index, entry) in &self.entries[begun..] {
            let mut changes = Changes::default();
            replica.apply(*index, entry, &mut changes).expect("it was applied before");
        }
        assert_eq!(replica.digest(), self.state.digest(), "S6: snapshot and tail are the state");
        assert_eq!(replica.changes(), self.state.changes());
    }

    /// Finishes the snapshot, and checks that a replay of all entries gives the same state.
    fn end(mut self) {
        for _ in 0..100 {
            self.continue_snapshot(10_000);
        }
        let mut replica = State::new(IndexKey([7; 16]));
        for (index, entry) in &self.entries {
            let mut changes = Changes::default();
            replica.apply(*index, entry, &mut changes).expect("it was applied before");
        }
        assert_eq!(replica.digest(), self.state.digest(), "S6: a replay gives the same state");
    }
}
