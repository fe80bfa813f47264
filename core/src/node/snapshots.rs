//! Writes and installs snapshots (P10.1–P10.3). The node encodes its own state to a file in small
//! steps. It decodes a received snapshot into a shadow state, which then replaces its own at once.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::Node;
use super::config::NodeConfig;
use crate::api::{Limit, Rejection};
use crate::consensus::{LogEntry, SnapshotChunk, SnapshotMeta};
use crate::effect::{Effect, HaltCause, LogEvent, Topic};
use crate::id::Ticket;
use crate::log::{BackupHeader, Recovered};
use crate::machine::Outbox;
use crate::member::FeatureLevels;
use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::state::snapshot::{SnapshotError, SnapshotLoader};
use crate::time::Instant;

/// The bytes that one step encodes on a quiet node: about 600 small tasks, in less than 1 ms.
const STEP_BYTES_MIN: usize = 128 << 10;
/// The most bytes that one step encodes while it keeps up with the log: about 3 ms.
const STEP_BYTES_MAX: usize = 1 << 20;
/// The size of a snapshot relative to the log that follows it (P10.3). The next snapshot is due at
/// this ratio, and is encoded this many times as fast as the log grows. With fixed steps, the log of
/// a busy node would outgrow the snapshot, stay in memory and be replayed by a restart.
const SNAPSHOT_TO_LOG: usize = 4;
/// New work is refused while more bytes of before-images than this wait to be encoded (P10.1).
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// New work is refused if the log exceeds this size during a snapshot transfer. Compacting the log
/// instead would invalidate the transfer (P10.3).
const TRANSFER_LOG_BYTES_MAX: u64 = 512 << 20;
/// How long a compaction waits for a follower. One whose disk hangs must not fill the leader's memory.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// How many pages of a replaced state one turn frees (P10.2).
const PAGES_FREED: usize = 64;

/// The snapshots that a node is writing or receiving, and the clients that wait for a backup.
#[derive(Debug)]
pub(super) struct Snapshots {
    log_bytes_min: u64,
    /// The index and term of the last applied entry.
    applied: (u64, u64),
    /// The size of the newest snapshot, in bytes.
    size: u64,
    window: WriteWindow,
    own: Option<OwnSnapshot>,
    /// A finished snapshot for which the log is not compacted yet, because a follower still needs
    /// the older entries (P10.3).
    saved: Option<SnapshotMeta>,
    /// How long followers that are catching up have delayed that compaction. A transfer pauses it.
    held_for: Duration,
    /// The time of the previous turn, if a follower delayed the compaction in it.
    held_at: Option<Instant>,
    received: Option<ReceivedSnapshot>,
    /// A replaced state, which is freed over several turns.
    replaced: Option<Box<State>>,
    /// Clients that wait for a backup, each with the index that it must include.
    backup_requests: Vec<(Ticket, u64)>,
}

/// Limits how far encoding runs ahead of the disk, so that a slow disk cannot fill memory.
#[derive(Debug)]
struct WriteWindow {
    bytes_max: u64,
    /// The total bytes of all `SnapshotWrite` effects.
    sent: u64,
    written: u64,
}

impl WriteWindow {
    fn available(&self) -> usize {
        let handed = if Bug::SnapshotOutrunsDisk.is_on() { 0 } else { self.sent };
        self.bytes_max.saturating_sub(handed.saturating_sub(self.written)) as usize
    }

    fn write(&mut self, index: u64, data: Bytes, out: &mut Outbox<Effect>) {
        self.sent += data.len() as u64;
        out.push(Effect::SnapshotWrite { index, data });
    }
}

/// A snapshot of this node's state that is being written.
#[derive(Debug)]
struct OwnSnapshot {
    meta: SnapshotMeta,
    bytes: u64,
    /// The bytes by which encoding is behind the pace that [`SNAPSHOT_TO_LOG`] sets.
    behind: usize,
    unsent: Bytes,
    encoded: bool,
    /// All bytes were sent to the disk, and the host is syncing and renaming the file.
    finishing: bool,
}

/// A snapshot that is arriving from a peer. `consensus` decides which chunks are accepted.
#[derive(Debug)]
struct ReceivedSnapshot {
    index: u64,
    bytes: u64,
    shadow: ShadowState,
}

#[derive(Debug)]
enum ShadowState {
    Loading(Box<SnapshotLoader>),
    /// The complete state, which waits for Raft to accept the snapshot.
    Loaded(Box<State>),
}

impl Snapshots {
    pub(super) fn new(config: &NodeConfig, recovered: &Recovered) -> Self {
        let applied = recovered.meta.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let size = recovered.snapshot.iter().map(|piece| piece.len() as u64).sum();
        let bytes_max = config.snapshot_ahead_bytes_max as u64;
        Self {
            log_bytes_min: config.snapshot_log_bytes_min,
            applied,
            size,
            window: WriteWindow { bytes_max, sent: 0, written: 0 },
            own: None,
            saved: None,
            held_for: Duration::ZERO,
            held_at: None,
            received: None,
            replaced: None,
            backup_requests: Vec::new(),
        }
    }

    /// Whether there is work that needs another turn even if no input arrives.
    pub(super) fn has_work(&self) -> bool {
        let walks =
            self.own.as_ref().is_some_and(|own| !own.finishing) && self.window.available() > 0;
        walks || self.replaced.is_some()
    }

    pub(super) fn on_written(&mut self, bytes: u64) {
        self.window.written = self.window.written.max(bytes);
    }

    pub(super) fn request_backup(&mut self, ticket: Ticket) {
        self.backup_requests.push((ticket, self.applied.0));
    }

    /// Drops all backup requests, because a diverged state must not be copied.
    pub(super) fn take_backup_requests(&mut self) -> Vec<Ticket> {
        core::mem::take(&mut self.backup_requests).into_iter().map(|(ticket, _)| ticket).collect()
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) {
        self.backup_requests.retain(|(wants, _)| *wants != ticket);
    }

    pub(super) fn applied(&mut self, entry: &LogEntry) {
        self.applied = (entry.index, entry.term);
        if let Some(own) = &mut self.own {
            own.behind = own.behind.saturating_add(SNAPSHOT_TO_LOG * entry.data.len());
        }
    }
}

pub(super) fn decode(
    levels: FeatureLevels,
    index: u64,
    pieces: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<State, (HaltCause, String)> {
    let failure = |error| match error {
        SnapshotError::Level { .. } => (HaltCause::Level, unreadable(&error)),
        _ => (HaltCause::Damage, unreadable(&error)),
    };
    let mut loader = SnapshotLoader::with_levels(levels);
    for piece in pieces {
        loader.push(piece.as_ref()).map_err(failure)?;
    }
    finish(loader, index).map_err(failure)
}

/// Checks that the state is at `index`. A mismatch means a damaged file or a faulty peer, and later
/// entries would be applied to the wrong state.
fn finish(loader: SnapshotLoader, index: u64) -> Result<State, SnapshotError> {
    let state = loader.finish()?;
    if state.applied_index() != index {
        return Err(SnapshotError::Inconsistent("its log index is not the expected one"));
    }
    Ok(state)
}

fn unreadable(error: &impl core::fmt::Display) -> String {
    alloc::format!("cannot read the snapshot: {error}")
}

impl Node {
    /// Continues the current snapshot, or starts one if the log has grown enough (P10.3).
    pub(super) fn advance_snapshot(&mut self, out: &mut Outbox<Effect>) {
        if let Some(replaced) = &mut self.snapshots.replaced
            && !replaced.dismantle(PAGES_FREED)
        {
            self.snapshots.replaced = None;
        }
        // P5.3: the old snapshot and log stay on disk as evidence of how the state diverged.
        if self.has_diverged() {
            return self.abort_own(out);
        }
        self.compact_unless_needed();
        if self.snapshots.own.is_none() && self.snapshots.saved.is_none() {
            self.begin_snapshot();
        }
        self.encode_step(out);
        if !self.snapshots.backup_requests.is_empty() {
            self.send_backups(out);
        }
    }

    /// Compacts the log for the saved snapshot, unless a transfer or a follower that is catching up
    /// needs the older entries. Upholds L26 (P10.3).
    fn compact_unless_needed(&mut self) {
        let (raft, snapshots, now) = (&mut self.consensus, &mut self.snapshots, self.now.mono);
        let delay = snapshots.held_at.take().map_or(Duration::ZERO, |at| now.since(at));
        let Some(saved) = &snapshots.saved else {
            snapshots.held_for = Duration::ZERO;
            return;
        };
        snapshots.held_for += delay;
        // A node that has joined can start only from a newer snapshot, so it must not wait for a
        // follower whose disk may hang.
        let has_joiner = raft
            .snapshot()
            .is_some_and(|meta| raft.progress().iter().any(|peer| !meta.members.contains(peer.id)));
        if raft.transferring() && !has_joiner {
            return;
        }
        let kept = raft.snapshot_index()..saved.index;
        // Beyond this, another snapshot costs less than the entries.
        let bytes_max = snapshots.log_bytes_min.saturating_add(snapshots.size).saturating_mul(2);
        let is_needed = !has_joiner
            && snapshots.held_for < CATCH_UP_MAX
            && raft.log_bytes() <= bytes_max
            && raft.progress().iter().any(|it| it.alive && kept.contains(&it.match_index));
        if is_needed {
            snapshots.held_at = Some(now);
        } else if let Some(meta) = snapshots.saved.take() {
            snapshots.held_for = Duration::ZERO;
            raft.compact(meta);
        }
    }

    /// P14.2: sends the newest snapshot to each waiting client for which it is new enough.
    fn send_backups(&mut self, out: &mut Outbox<Effect>) {
        let newest = self.snapshots.saved.clone().or_else(|| self.consensus.snapshot().cloned());
        let (Some(meta), Some(cluster)) = (newest, self.consensus.cluster_id()) else { return };
        let index = meta.index;
        let head = BackupHeader { cluster, at: self.state.at(), meta }.encode();
        for (ticket, _) in self.snapshots.backup_requests.extract_if(.., |(_, at)| *at <= index) {
            out.push(Effect::SendBackup { ticket, index, head: head.clone() });
        }
    }

    /// Upholds B1: encodes only while the write window has space.
    fn encode_step(&mut self, out: &mut Outbox<Effect>) {
        let room = self.snapshots.window.available();
        let own = self.snapshots.own.as_mut().filter(|own| !own.finishing && room > 0);
        let Some(own) = own else { return };
        let index = own.meta.index;
        if own.unsent.is_empty() {
            match self.state.step_snapshot(own.behind.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)) {
                Ok(step) => {
                    own.behind = own.behind.saturating_sub(step.data.len());
                    own.bytes += step.data.len() as u64;
                    (own.unsent, own.encoded) = (step.data, step.done);
                }
                // The encoded rows do not add up to the digest, so the file is discarded.
                Err(error) => {
                    self.snapshots.own = None;
                    out.push(Effect::SnapshotAbort { index });
                    let (topic, text) = (Topic::CorruptState, alloc::format!("{error}"));
                    out.push(Effect::Note(LogEvent::Warning { topic, text }));
                    return self.diverge(index, out);
                }
            }
        }
        // Before-images can make the encoded data larger than one step.
        let data = own.unsent.split_to(own.unsent.len().min(room));
        own.finishing = own.encoded && own.unsent.is_empty();
        let walked = own.finishing;
        self.snapshots.window.write(index, data, out);
        if walked {
            out.push(Effect::SnapshotFinish { index });
        }
    }

    fn begin_snapshot(&mut self) {
        let snapshots = &mut self.snapshots;
        let log_bytes_max = snapshots.log_bytes_min.max(snapshots.size / SNAPSHOT_TO_LOG as u64);
        let long = self.consensus.log_bytes() > log_bytes_max;
        // P13.5: a node that has joined is not a member in any earlier snapshot.
        let needed =
            long || self.consensus.needs_new_snapshot() || !snapshots.backup_requests.is_empty();
        let (index, term) = snapshots.applied;
        if !needed || snapshots.received.is_some() || index <= self.consensus.snapshot_index() {
            return;
        }
        self.state.begin_snapshot();
        let members = self.consensus.members().clone();
        let meta = SnapshotMeta { index, term, members };
        let (unsent, encoded, finishing) = (Bytes::new(), false, false);
        snapshots.own = Some(OwnSnapshot { meta, bytes: 0, behind: 0, unsent, encoded, finishing });
    }

    /// Handles a snapshot file that is now durable, either this node's own or a received one.
    pub(super) fn snapshot_saved(&mut self, index: u64, out: &mut Outbox<Effect>) {
        let snapshots = &mut self.snapshots;
        if let Some(own) = snapshots.own.take_if(|own| own.finishing && own.meta.index == index) {
            snapshots.size = own.bytes;
            out.push(Effect::Note(LogEvent::SnapshotTaken { index }));
            self.snapshots.saved = Some(own.meta);
        } else {
            // P10.2: Raft learns of a received snapshot only when it is decoded and durable.
            self.consensus.snapshot_received(index);
        }
    }

    pub(super) fn receive_chunk(&mut self, piece: SnapshotChunk, out: &mut Outbox<Effect>) {
        let SnapshotChunk { index, term: _, offset, data, last } = piece;
        if offset == 0 {
            self.abort_snapshots(out);
            let shadow =
                ShadowState::Loading(Box::new(SnapshotLoader::with_levels(self.config.levels)));
            self.snapshots.received = Some(ReceivedSnapshot { index, bytes: 0, shadow });
        }
        // This is `None` if an earlier chunk of this turn could not be decoded.
        let Some(received) = &mut self.snapshots.received else { return };
        let ShadowState::Loading(loader) = &mut received.shadow else { return };
        debug_assert_eq!((received.index, received.bytes), (index, offset), "pieces are in order");
        received.bytes += data.len() as u64;
        let mut decoded = loader.push(&data);
        self.snapshots.window.write(index, data, out);
        if last && decoded.is_ok() {
            let loader = core::mem::take(&mut **loader);
            decoded = finish(loader, index).map(|state| {
                received.shadow = ShadowState::Loaded(Box::new(state));
                out.push(Effect::SnapshotFinish { index });
            });
        }
        // P5.1: the cluster is at a feature level that this binary does not support.
        if let Err(error @ SnapshotError::Level { .. }) = &decoded {
            return self.halt(HaltCause::Level, alloc::format!("{error}"), out);
        }
        if let Err(error) = decoded {
            self.snapshots.received = None;
            out.push(Effect::SnapshotAbort { index });
            self.consensus.snapshot_failed(index);
            let (topic, text) = (Topic::UnreadableSnapshot, unreadable(&error));
            out.push(Effect::Note(LogEvent::Warning { topic, text }));
        }
    }

    pub(super) fn refuse_snapshot(&mut self, index: u64, out: &mut Outbox<Effect>) {
        if self.snapshots.received.take_if(|received| received.index == index).is_some() {
            // The partial file would otherwise precede this node's own snapshot of the same index.
            out.push(Effect::SnapshotAbort { index });
        }
    }

    /// Replaces the state with the shadow state, once Raft has accepted the snapshot.
    pub(super) fn install(&mut self, meta: &SnapshotMeta, out: &mut Outbox<Effect>) {
        let index = meta.index;
        let received = self.snapshots.received.take_if(|received| received.index == index);
        let Some(ReceivedSnapshot { bytes, shadow: ShadowState::Loaded(state), .. }) = received
        else {
            return self.halt(
                HaltCause::Damage,
                alloc::format!("internal error: snapshot {index} was accepted but not decoded"),
                out,
            );
        };
        let replaced = core::mem::replace(&mut self.state, *state);
        self.snapshots.replaced = Some(Box::new(replaced));
        self.snapshots.saved = None;
        self.fitness.digests_mut().forget_own();
        self.snapshots.applied = (meta.index, meta.term);
        self.snapshots.size = bytes;
        out.push(Effect::Note(LogEvent::SnapshotInstalled { index }));
        self.announcer.publish_grants(&self.state, out);
        for (ticket, reply) in self.waits.take_all_finished(&self.state) {
            if !Bug::SnapshotDropsWaiters.is_on() {
                out.push(Effect::Reply { ticket, reply });
            }
        }
    }

    /// The rejection for new work while a snapshot is using too much memory or log space.
    pub(super) fn snapshot_backpressure(&self) -> Option<Rejection> {
        let encoded = self.snapshots.own.as_ref().map_or(0, |own| own.unsent.len());
        let what = if self.state.snapshot_backlog() + encoded > BACKLOG_BYTES_MAX {
            "the leader is taking a snapshot and has 64 MiB of changes buffered; try again later"
        } else if self.consensus.transferring()
            && self.consensus.log_bytes() > TRANSFER_LOG_BYTES_MAX
        {
            "the Raft log has grown to 512 MiB while a snapshot is being sent to a follower; try \
             again later"
        } else {
            return None;
        };
        Some(Rejection::Full { limit: Limit::Snapshot, what: what.into(), retry_after_ms: 200 })
    }

    fn abort_own(&mut self, out: &mut Outbox<Effect>) {
        if let Some(own) = self.snapshots.own.take() {
            self.state.abort_snapshot();
            out.push(Effect::SnapshotAbort { index: own.meta.index });
        }
    }

    fn abort_snapshots(&mut self, out: &mut Outbox<Effect>) {
        self.abort_own(out);
        if let Some(received) = self.snapshots.received.take() {
            out.push(Effect::SnapshotAbort { index: received.index });
        }
    }
}
