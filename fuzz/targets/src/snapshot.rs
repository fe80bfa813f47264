//! Fuzzes the snapshot loader with arbitrary bytes in arbitrary chunks. The digest is repaired so
//! that the rows are reached, and no row may cause a panic. A consistent result must survive a
//! round trip and accept further entries.
//!
//! Inconsistent rows under a matching digest would be a forgery by a member, which P5.3 does not
//! claim to detect. For those, the audit only has to report the problem.

use dtask_core::id::{InstanceId, RecordRef, Serial, Slot, Token};
use dtask_core::member::LEVEL_1;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::snapshot::{SnapshotError, SnapshotLoader};
use dtask_core::state::{Changes, Close, Command, Open, Rerun, State};
use dtask_core::time::Timestamp;

use crate::meter;

/// The size of an item's header: its kind and length.
const ITEM_HEAD: usize = 5;
/// The memory allowed per input byte, mostly for a row's page of 256 records.
const FACTOR: usize = 3_000;
/// The fixed cost of a record with a high slot number: the page table and a bitmap, twice while
/// they grow.
const SPARSE: usize = 24 << 20;
/// Inputs that claim a larger history backlog are skipped, because all of it is allocated.
const CHANGES_MAX: u64 = 100_000;

/// The first byte selects the chunk size, and the rest is the snapshot.
pub(crate) fn run(data: &[u8]) {
    let Some((&cut, stream)) = data.split_first() else { return };
    let piece = 1 + usize::from(cut) * 3;
    let loaded = meter::bounded(data.len() + SPARSE / FACTOR, FACTOR, || load(stream, piece));
    let (state, repaired) = match loaded {
        Ok(state) => (state, false),
        Err(SnapshotError::Diverged { walked, .. }) => {
            let digest = digest_at(stream);
            let number =
                |at: usize| u64::from_le_bytes(stream[at..at + 8].try_into().expect("eight bytes"));
            // Before the digest are the newest change, the last stored change and the first
            // finished id.
            if number(digest - 24) - number(digest - 16) > CHANGES_MAX {
                return;
            }
            let mut stream = stream.to_vec();
            stream[digest..digest + 16].copy_from_slice(&walked.to_le_bytes());
            (load(&stream, usize::MAX).expect("its digest is repaired"), true)
        }
        Err(_) => return,
    };
    match state.check_consistency() {
        Ok(()) => check_usable(state),
        Err(what) => assert!(repaired, "the stream's own digest fits, yet: {what}"),
    }
}

/// The offset of the digest, which ends the first item.
fn digest_at(stream: &[u8]) -> usize {
    let len: [u8; 4] = stream[1..ITEM_HEAD].try_into().expect("a header was read");
    ITEM_HEAD + u32::from_le_bytes(len) as usize - 16
}

/// Loads a snapshot in chunks of `piece` bytes.
pub(crate) fn load(stream: &[u8], piece: usize) -> Result<State, SnapshotError> {
    let mut loader = SnapshotLoader::new();
    for piece in stream.chunks(piece) {
        loader.push(piece)?;
    }
    loader.finish()
}

/// Encodes a complete snapshot of `state`, in steps of `step` bytes.
pub(crate) fn encode_snapshot(state: &mut State, step: usize) -> Vec<u8> {
    state.begin_snapshot();
    let mut stream = Vec::new();
    loop {
        let step = state.step_snapshot(step).expect("the walk's digest is the state's");
        stream.extend_from_slice(&step.data);
        if step.done {
            return stream;
        }
    }
}

fn check_usable(mut state: State) {
    let stream = encode_snapshot(&mut state, 512);
    let mut replica = load(&stream, 4_096).expect("it was just walked");
    assert_eq!(replica.digest(), state.digest());
    let mut builder = EntryBuilder::new(LEVEL_1, state.at().plus_micros(3_600_000_000));
    for n in 0..3_u32 {
        let target = RecordRef { slot: Slot(n), serial: Serial(u64::from(n) + 1) };
        let instance = InstanceId(u64::from(n));
        builder.push(&Command::Open(Open { target, attempt: 1, instance }));
        builder.push(&Command::Close(Close {
            slot: Slot(n),
            token: Token(u64::from(n) + 1),
            outcome: AttemptOutcome::Failed,
            started_at: None,
            finished_at: Some(Timestamp::from_seconds(1)),
            exit_code: Some(1),
            retryable: true,
            output: b"",
            error: "e",
            tail: b"",
            again_after_ms: None,
            retry_exactly: false,
            error_class: "",
            progress: None,
            suspension: None,
        }));
        builder.push(&Command::Trigger { target, rerun: Rerun::default() });
        builder.push(&Command::Cancel { target, key: None });
    }
    let entry = builder.finish();
    let index = state.applied_index().saturating_add(1);
    for state in [&mut state, &mut replica] {
        let mut changes = Changes::default();
        state.apply(index, &entry, &mut changes).expect("the level is ours");
        state.check_consistency().expect("the state is consistent after apply");
    }
    assert_eq!(replica.digest(), state.digest());
}
