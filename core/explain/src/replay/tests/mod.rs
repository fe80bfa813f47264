//! Tests of replay on logs from the real `LogWriter`, and their shared fixture.

mod calendars;
mod checks;
mod reading;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use alloc::{format, vec};

use dtask_core::consensus::{HardState, LogEntry, SnapshotMeta};
use dtask_core::id::{ClusterId, GroupId, Incarnation, NodeId};
use dtask_core::log::{
    DataFile, DiskOp, ExpectedOwner, LogIdentity, LogMetadata, LogWriter, Persist, recover,
};
use dtask_core::member::{FeatureLevels, LEVEL_1, LEVEL_FLOOR, release};
use dtask_core::node::index_key;
use dtask_core::spec::{Profile, TaskDraft};
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::{Applied, Changes, Command, Create, RaiseLevel, Start, State};
use dtask_core::time::Timestamp;

use super::{LogFiles, Replay, ReplayError, ReplayOptions, Report};

type Files = BTreeMap<DataFile, Vec<u8>>;

const FOUNDERS: [(NodeId, Incarnation); 1] = [(NodeId(1), Incarnation(7))];
/// A header and about 3 records.
const SEGMENT_BYTES: u64 = 4096 + 800;
/// The time of entry `n` is this plus `n` seconds, unless a test moves the clock.
const EPOCH: i64 = 1_767_225_600;

/// A node that keeps all its files, and the true digest after each committed entry.
struct Recorder {
    files: Files,
    writer: LogWriter,
    state: State,
    meta: SnapshotMeta,
    second: i64,
    profile: Profile,
    digests: BTreeMap<u64, u128>,
}

impl Recorder {
    fn new() -> Self {
        let (node, incarnation) = FOUNDERS[0];
        let identity = LogIdentity { group: GroupId(1), node, incarnation };
        let mut files = Files::new();
        perform(&mut files, LogWriter::create(identity, SEGMENT_BYTES));
        let segments = BTreeMap::from([(1, &files[&DataFile::Segment(1)])]);
        let owner = ExpectedOwner { group: GroupId(1), node, others: Vec::new() };
        let found = recover(&owner, &segments, &[]).expect("it is intact").expect("it exists");
        let (writer, ops) = LogWriter::open(&found, SEGMENT_BYTES);
        perform(&mut files, ops);
        let draft = TaskDraft { id: "a", kind: "noop", ..TaskDraft::default() };
        let profile = Profile::clone(&draft.check().expect("a valid task").profile);
        let state = State::new(index_key(&FOUNDERS));
        let meta = SnapshotMeta { term: 1, ..SnapshotMeta::from_founders(&FOUNDERS) };
        let digests = BTreeMap::new();
        let mut recorder = Self { files, writer, state, meta, second: EPOCH, profile, digests };
        let formed = LogMetadata::Formed { cluster: ClusterId(9), voters: FOUNDERS.into() };
        recorder.persist(Vec::new(), Some(formed));
        recorder
    }

    /// A node whose first 4 entries raise the feature level to the floor.
    fn at_floor() -> Self {
        let (mut recorder, node, levels) = (Self::new(), NodeId(1), FeatureLevels::SUPPORTED);
        recorder.run(&[Command::SetAddresses { node, grpc: "n1", http: "", levels }]);
        for to in LEVEL_1 + 1..=LEVEL_FLOOR {
            let raise = RaiseLevel { to, release: release(to), members: vec![node] };
            recorder.run(&[Command::RaiseLevel(raise)]);
        }
        recorder
    }

    /// Writes a record whose commit index is the last applied entry.
    fn persist(&mut self, entries: Vec<LogEntry>, metadata: Option<LogMetadata>) {
        let hard_state = HardState { term: self.meta.term, vote: 1, commit: self.meta.index };
        let mut ops = Vec::new();
        self.writer.append(&[Persist { n: 0, hard_state, entries, metadata }], &mut ops);
        self.writer.synced();
        perform(&mut self.files, ops);
    }

    /// Encodes the next entry, one second after the previous one.
    fn entry(&mut self, commands: &[Command<'_>]) -> LogEntry {
        self.second += 1;
        let mut builder = EntryBuilder::new(LEVEL_1, Timestamp::from_seconds(self.second));
        builder.intern(&self.profile);
        for command in commands {
            builder.push(command);
        }
        let (index, term) = (self.meta.index + 1, self.meta.term);
        LogEntry { index, term, conf_change: false, data: builder.finish() }
    }

    /// Applies an entry without writing it.
    fn apply(&mut self, entry: &LogEntry) -> Vec<Applied> {
        let mut changes = Changes::default();
        let data: &[u8] = if entry.conf_change { &[] } else { &entry.data };
        self.state.apply(entry.index, data, &mut changes).expect("a supported level");
        self.meta.advance(entry);
        self.digests.insert(entry.index, self.state.digest());
        changes.answers
    }

    /// Writes and applies an entry. As on a real node, only the next record shows its commit.
    fn run(&mut self, commands: &[Command<'_>]) -> Vec<Applied> {
        let entry = self.entry(commands);
        self.persist(vec![entry.clone()], None);
        self.apply(&entry)
    }

    /// Runs `count` entries that each create a task.
    fn submit(&mut self, count: u64) {
        for _ in 0..count {
            let id = format!("task{}", self.meta.index + 1);
            self.run(&[Command::Create(create(&id))]);
        }
    }

    fn snapshot(&mut self, record: fn(SnapshotMeta) -> LogMetadata) {
        self.state.begin_snapshot();
        let step = self.state.step_snapshot(usize::MAX).expect("its digest matches");
        self.files.insert(DataFile::Snapshot(self.meta.index), step.data.to_vec());
        self.persist(Vec::new(), Some(record(self.meta.clone())));
    }

    /// A node with 3 rounds of 10 entries and a snapshot.
    fn with_three_snapshots() -> Self {
        let mut recorder = Self::new();
        for _ in 0..3 {
            recorder.submit(10);
            recorder.snapshot(LogMetadata::Compacted);
        }
        recorder
    }

    /// Replays `files`, and checks the state after each step against the true one.
    fn replay(&self, files: &dyn LogFiles, options: ReplayOptions) -> Result<Report, ReplayError> {
        let mut replay = Replay::new(files, options)?;
        while let Some(step) = replay.step()? {
            let index = step.entry.index;
            assert_eq!(Some(&step.state.digest()), self.digests.get(&index), "entry {index}");
        }
        Ok(replay.report().clone())
    }

    fn verify(&self) -> Result<Report, ReplayError> {
        self.replay(&self.files, ReplayOptions::default())
    }
}

/// Performs the operations that write, and none that remove.
fn perform(files: &mut Files, ops: Vec<DiskOp>) {
    for op in ops {
        if let DiskOp::Create { file, len } = op {
            files.insert(file, vec![0; len as usize]);
        } else if let DiskOp::Write { file, offset, bytes } = op {
            let content = files.get_mut(&file).expect("it was created");
            content[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
        } else if let DiskOp::Rename { from, to } = op {
            let content = files.remove(&from).expect("it was created");
            files.insert(to, content);
        }
    }
}

fn create(id: &str) -> Create<'_> {
    Create {
        id,
        name: "",
        payload: b"payload",
        profile: 0,
        priority: 5,
        is_resend: false,
        absent_as_of: None,
        is_id_generated: false,
        start: Start::Ready,
        open: None,
        archived_upstreams: Vec::new(),
        trace: "",
    }
}

/// A schedule that first fires at `next`.
fn schedule<'a>(id: &'a str, cron: &str, next: Timestamp) -> Create<'a> {
    use dtask_core::spec::{DstFold, DstGap, Misfire, Overlap, Recurrence, RecurrenceRule};
    let (zone, gap, fold) = ("Europe/Paris".into(), DstGap::Auto, DstFold::Auto);
    let recurrence = Box::new(Recurrence {
        rule: RecurrenceRule::Cron { expr: cron.into(), zone, gap, fold },
        misfire: Misfire::FireOnce,
        catch_up_ms: 3_600_000,
        overlap: Overlap::Skip,
        details: Default::default(),
    });
    Create {
        start: Start::Recurring { recurrence, next: Some(next), position: Default::default() },
        ..create(id)
    }
}

/// The first and last index of each range.
fn ranges(report: &Report) -> Vec<(u64, u64)> {
    report.ranges.iter().map(|range| (range.first.index, range.last.index)).collect()
}
