//! P1.3: the largest valid entries can be applied, sent to a peer and recovered from the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::consensus::{Envelope, EnvelopeBody, HardState, LogEntry, RaftMessage};
use dtask_core::id::{ClusterId, GroupId, Incarnation, IndexKey, NodeId, RecordRef, Serial, Slot};
use dtask_core::leader::draft::{Drafts, Origin};
use dtask_core::limits;
use dtask_core::log::{
    DataFile, DiskOp, ExpectedOwner, LogIdentity, LogMetadata, LogWriter, Persist, RecoveredLog,
    recover,
};
use dtask_core::member::LEVEL_1;
use dtask_core::spec::{Backoff, Profile, RetryPolicy, TaskMetadata};
use dtask_core::state::{Changes, Command, Create, Start, State, Update};
use dtask_core::time::Timestamp;
use dtask_core::wire::peer::{decode_envelope, encode_envelope};
use dtask_proto::v1 as pb;
use prost::Message as _;

/// Two commands with the largest payload, then one command more than fits in an entry.
fn entries() -> Vec<Bytes> {
    let at = Timestamp::from_seconds(1);
    let mut drafts = Drafts::new(LEVEL_1);
    let payload = vec![b'x'; limits::PAYLOAD_BYTES_MAX];
    let profile = Profile {
        kind: "noop".into(),
        queue: "default".into(),
        retry: RetryPolicy {
            max_retries: 0,
            backoff: Backoff::Fixed,
            backoff_base_ms: 1,
            backoff_max_ms: 1,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: 1,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    };
    let largest = Create {
        id: "largest",
        name: "largest",
        payload: &payload,
        profile: 0,
        priority: 0,
        is_resend: false,
        start: Start::Ready,
        open: None,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    };
    drafts.create(at, &profile, largest, Origin::Superseded);
    let payload = vec![b'y'; limits::PAYLOAD_BYTES_MAX];
    let update = Update {
        target: RecordRef { slot: Slot(0), serial: Serial(1) },
        revision: 1,
        name: "changed",
        payload: &payload,
        profile: 0,
        priority: 0,
        start: Start::Ready,
        skipped: None,
    };
    drafts.update(at, &profile, update, Origin::Superseded);
    for _ in 0..=limits::ENTRY_COMMANDS_MAX {
        drafts.push(at, &Command::HistoryDropped { through: 0 }, Origin::HistoryDropped);
    }
    drafts.finish().into_iter().map(|draft| draft.data).collect()
}

#[test]
fn largest_entries_are_applied_whole() {
    let mut state = State::new(IndexKey::default());
    let mut answers = Vec::new();
    for (index, entry) in (1..).zip(entries()) {
        let mut changes = Changes::default();
        state.apply(index, &entry, &mut changes).expect("its level is known");
        answers.push(changes.answers.len());
    }
    assert_eq!(answers, [1, 1, limits::ENTRY_COMMANDS_MAX, 1]);
    let task = state.find("largest").and_then(|task| state.task_view(task)).expect("accepted");
    assert_eq!(task.payload.len(), limits::PAYLOAD_BYTES_MAX);
    assert_eq!((task.payload[0], task.revision), (b'y', 2));
}

#[test]
fn largest_entries_fit_a_message_between_peers() {
    let entries: Vec<LogEntry> = (1..)
        .zip(entries())
        .map(|(index, data)| LogEntry { index, term: 1, conf_change: false, data })
        .collect();
    let envelope = Envelope {
        group: GroupId(1),
        cluster: Some(ClusterId(9)),
        from: (NodeId(2), Incarnation(77)),
        to: NodeId(3),
        body: EnvelopeBody::Raft(vec![RaftMessage { entries, ..RaftMessage::default() }]),
        vitals: None,
    };
    let bytes = encode_envelope(envelope.clone()).encode_to_vec();
    assert!(bytes.len() < limits::MESSAGE_BYTES_MAX);
    let message = pb::PeerEnvelope::decode(bytes.as_slice()).expect("it was just encoded");
    assert_eq!(decode_envelope(message), Ok(envelope));
}

/// An in-memory disk without faults.
type MemoryDisk = BTreeMap<DataFile, Vec<u8>>;

fn perform(disk: &mut MemoryDisk, ops: &[DiskOp]) {
    for op in ops {
        match op {
            DiskOp::Create { file, len } => {
                disk.insert(*file, vec![0; *len as usize]);
            }
            DiskOp::Write { file, offset, bytes } => {
                let at = *offset as usize;
                let content = disk.get_mut(file).expect("it was made");
                content[at..at + bytes.len()].copy_from_slice(bytes);
            }
            DiskOp::Rename { from, to } => {
                let content = disk.remove(from).expect("it was made");
                disk.insert(*to, content);
            }
            DiskOp::Remove { file } | DiskOp::Keep { file, .. } => {
                disk.remove(file);
            }
            DiskOp::Sync { .. } | DiskOp::SyncDir => {}
        }
    }
}

fn recover_disk(disk: &MemoryDisk) -> RecoveredLog {
    let owner = ExpectedOwner { group: GroupId(1), node: NodeId(2), others: Vec::new() };
    let segments = disk
        .iter()
        .filter_map(|(file, content)| match file {
            DataFile::Segment(number) => Some((*number, content.clone())),
            DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => None,
        })
        .collect();
    recover(&owner, &segments, &[]).expect("sound").expect("it was made")
}

#[test]
fn largest_entries_are_recovered_from_the_log() {
    const SEGMENT: u64 = 1 << 20;
    let identity = LogIdentity { group: GroupId(1), node: NodeId(2), incarnation: Incarnation(72) };
    let mut disk = MemoryDisk::default();
    perform(&mut disk, &LogWriter::create(identity, SEGMENT));
    let (mut writer, ops) = LogWriter::open(&recover_disk(&disk), SEGMENT);
    perform(&mut disk, &ops);
    writer.synced();
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(70 + id))).collect();
    let formed = LogMetadata::Formed { cluster: ClusterId(9), voters };
    let facts = [Some(formed), None, None, None, None];
    let mut data = entries().into_iter();
    let mut written = Vec::new();
    for (n, metadata) in (0..).zip(facts) {
        let entries: Vec<LogEntry> = match &metadata {
            Some(_) => Vec::new(),
            None => data
                .next()
                .map(|data| LogEntry { index: n, term: 1, conf_change: false, data })
                .into_iter()
                .collect(),
        };
        written.extend(entries.iter().cloned());
        let hard_state = HardState { term: 1, vote: 0, commit: 0 };
        let mut ops = Vec::new();
        writer.append(&[Persist { n: n + 1, hard_state, entries, metadata }], &mut ops);
        perform(&mut disk, &ops);
        writer.synced();
    }
    assert_eq!(written.len(), 4);
    assert_eq!(recover_disk(&disk).recovered.entries, written);
}
