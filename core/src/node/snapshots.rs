//! Snapshots (P10.1–P10.3): the walk over this node's own state into a local file, and a received
//! one on its way into a shadow state that is swapped in as a whole.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Node;
use super::config::NodeConfig;
use crate::ask::Rejection;
use crate::consensus::{LogEntry, SnapshotMeta, SnapshotPiece};
use crate::effect::{Effect, Note};
use crate::id::Ticket;
use crate::log::{BackupHead, Recovered};
use crate::machine::Outbox;
use crate::member::Levels;
use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::state::snapshot::{Loader, SnapshotError};

/// What a step of the walk may encode: about a thousand records, a millisecond.
const STEP_BYTES: usize = 128 << 10;
/// Before-images that may wait for the walk: intake slows above this (P10.1).
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// How far the log may grow while a follower is sent a snapshot: intake slows above this rather
/// than the log being cut past the transfer (P10.3).
const TRANSFER_LOG_BYTES_MAX: u64 = 512 << 20;
/// Pages of a replaced state that one turn frees (P10.2).
const PAGES_FREED: usize = 64;

/// The snapshots of one node.
#[derive(Debug)]
pub(super) struct Snapshots {
    log_bytes_min: u64,
    /// Index and term of the entry that was applied last.
    applied: (u64, u64),
    /// The size of the newest snapshot, in bytes.
    size: u64,
    ahead: Ahead,
    own: Option<Own>,
    /// The own snapshot that is in place while the log still reaches further back: a transfer to
    /// a follower needs it (P10.3).
    saved: Option<SnapshotMeta>,
    received: Option<Received>,
    /// Replaced states, freed in slices.
    replaced: Option<Box<State>>,
    /// Callers who want a backup, and what it must reach.
    wanted: Vec<(Ticket, u64)>,
}

/// How far the walk is ahead of the disk: a slow one must not fill memory.
#[derive(Debug)]
struct Ahead {
    bytes_max: u64,
    /// Bytes of all `SnapshotWrite`s so far.
    handed: u64,
    /// How many of them the disk has taken.
    taken: u64,
}

impl Ahead {
    /// How much more the disk may be handed.
    fn room(&self) -> usize {
        let handed = if Bug::SnapshotOutrunsDisk.is_on() { 0 } else { self.handed };
        self.bytes_max.saturating_sub(handed.saturating_sub(self.taken)) as usize
    }

    fn hand(&mut self, index: u64, data: Bytes, out: &mut Outbox<Effect>) {
        self.handed += data.len() as u64;
        out.push(Effect::SnapshotWrite { index, data });
    }
}

/// A snapshot of this node's own state.
#[derive(Debug)]
struct Own {
    meta: SnapshotMeta,
    bytes: u64,
    /// Encoded, and not handed to the disk yet.
    rest: Bytes,
    /// The walk is over.
    encoded: bool,
    /// The disk was handed everything; the host syncs and renames the file.
    walked: bool,
}

/// A snapshot from a peer on its way into a state. Which pieces count, and how far it has come, is
/// consensus's to know.
#[derive(Debug)]
struct Received {
    index: u64,
    bytes: u64,
    shadow: Shadow,
}

#[derive(Debug)]
enum Shadow {
    /// Made of the pieces so far.
    Loading(Box<Loader>),
    /// The state that waits to take the other one's place.
    Loaded(Box<State>),
}

impl Snapshots {
    /// What the disk holds.
    pub(super) fn new(config: &NodeConfig, recovered: &Recovered) -> Self {
        let applied = recovered.meta.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let size = recovered.snapshot.iter().map(|piece| piece.len() as u64).sum();
        let bytes_max = config.snapshot_ahead_bytes_max as u64;
        Self {
            log_bytes_min: config.snapshot_log_bytes_min,
            applied,
            size,
            ahead: Ahead { bytes_max, handed: 0, taken: 0 },
            own: None,
            saved: None,
            received: None,
            replaced: None,
            wanted: Vec::new(),
        }
    }

    /// Whether a turn has something to do although nothing arrives.
    pub(super) fn is_walking(&self) -> bool {
        let walks = self.own.as_ref().is_some_and(|own| !own.walked) && self.ahead.room() > 0;
        walks || self.replaced.is_some()
    }

    /// The disk has taken so many bytes of snapshots.
    pub(super) fn written(&mut self, bytes: u64) {
        self.ahead.taken = self.ahead.taken.max(bytes);
    }

    /// A caller wants a backup of all that is applied.
    pub(super) fn want(&mut self, ticket: Ticket) {
        self.wanted.push((ticket, self.applied.0));
    }

    /// This node's state is wrong: nobody gets a copy of it.
    pub(super) fn leave(&mut self) -> Vec<Ticket> {
        core::mem::take(&mut self.wanted).into_iter().map(|(ticket, _)| ticket).collect()
    }

    /// Forgets a caller.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        self.wanted.retain(|(wants, _)| *wants != ticket);
    }

    /// An entry was applied.
    pub(super) fn applied(&mut self, entry: &LogEntry) {
        self.applied = (entry.index, entry.term);
    }
}

/// The state at `index` from a snapshot file's content.
pub(super) fn decode(levels: Levels, index: u64, pieces: &[Bytes]) -> Result<State, String> {
    let mut loader = Loader::knowing(levels);
    for piece in pieces {
        loader.push(piece).map_err(|error| unreadable(&error))?;
    }
    finish(loader, index).map_err(|error| unreadable(&error))
}

/// A snapshot's name and its content come apart only by damage, or from a peer that is out of its
/// mind: entries would then be applied to a state that they do not follow.
fn finish(loader: Loader, index: u64) -> Result<State, SnapshotError> {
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
    /// Goes on with the walk, or begins one when the log has grown enough (P10.3).
    pub(super) fn walk(&mut self, out: &mut Outbox<Effect>) {
        if let Some(replaced) = &mut self.snapshots.replaced
            && !replaced.dismantle(PAGES_FREED)
        {
            self.snapshots.replaced = None;
        }
        // P5.3: what would show how the state went wrong stays on disk.
        if self.has_diverged() {
            return self.abort_own(out);
        }
        if !self.consensus.transferring()
            && let Some(meta) = self.snapshots.saved.take()
        {
            self.consensus.compact(meta);
        }
        if self.snapshots.own.is_none() && self.snapshots.saved.is_none() {
            self.begin_walk();
        }
        self.step_walk(out);
        if !self.snapshots.wanted.is_empty() {
            self.give_backups(out);
        }
    }

    /// P14.2: the newest snapshot goes to whom it is new enough for.
    fn give_backups(&mut self, out: &mut Outbox<Effect>) {
        let newest = self.snapshots.saved.clone().or_else(|| self.consensus.snapshot().cloned());
        let (Some(meta), Some(cluster)) = (newest, self.consensus.cluster_id()) else { return };
        let index = meta.index;
        let head = BackupHead { cluster, at: self.state.at(), meta }.encode();
        for (ticket, _) in self.snapshots.wanted.extract_if(.., |(_, at)| *at <= index) {
            out.push(Effect::Copy { ticket, index, head: head.clone() });
        }
    }

    /// Upholds B1: no more is encoded than the disk has room for.
    fn step_walk(&mut self, out: &mut Outbox<Effect>) {
        let room = self.snapshots.ahead.room();
        let own = self.snapshots.own.as_mut().filter(|own| !own.walked && room > 0);
        let Some(own) = own else { return };
        let index = own.meta.index;
        if own.rest.is_empty() {
            match self.state.step_snapshot(STEP_BYTES) {
                Ok(step) => {
                    own.bytes += step.data.len() as u64;
                    (own.rest, own.encoded) = (step.data, step.done);
                }
                // The sum over the walked rows is not the digest: such a file never gets its name.
                Err(error) => {
                    self.snapshots.own = None;
                    out.push(Effect::SnapshotAbort { index });
                    out.push(Effect::Note(Note::Warning { text: alloc::format!("{error}") }));
                    return self.diverge(index, out);
                }
            }
        }
        // Before-images may have made it larger than a step.
        let data = own.rest.split_to(own.rest.len().min(room));
        own.walked = own.encoded && own.rest.is_empty();
        let walked = own.walked;
        self.snapshots.ahead.hand(index, data, out);
        if walked {
            out.push(Effect::SnapshotFinish { index });
        }
    }

    fn begin_walk(&mut self) {
        let snapshots = &mut self.snapshots;
        let long = self.consensus.log_bytes() > snapshots.log_bytes_min.max(snapshots.size / 4);
        // P13.5: one that joined is named by none before.
        let worth = long || self.consensus.lacks_snapshot() || !snapshots.wanted.is_empty();
        let (index, term) = snapshots.applied;
        if !worth || snapshots.received.is_some() || index <= self.consensus.snapshot_index() {
            return;
        }
        self.state.begin_snapshot();
        let members = self.consensus.members().clone();
        let meta = SnapshotMeta { index, term, members };
        let (rest, encoded, walked) = (Bytes::new(), false, false);
        snapshots.own = Some(Own { meta, bytes: 0, rest, encoded, walked });
    }

    /// The host has a snapshot file in place: this node's own, or a received one.
    pub(super) fn snapshot_saved(&mut self, index: u64, out: &mut Outbox<Effect>) {
        let snapshots = &mut self.snapshots;
        if let Some(own) = snapshots.own.take_if(|own| own.walked && own.meta.index == index) {
            snapshots.size = own.bytes;
            out.push(Effect::Note(Note::SnapshotTaken { index }));
            self.snapshots.saved = Some(own.meta);
        } else {
            // P10.2: raft hears of it when everything was decoded and is durable.
            self.consensus.snapshot_received(index);
        }
    }

    /// A piece of a peer's snapshot: decoded at once, and written to a file.
    pub(super) fn receive_piece(&mut self, piece: SnapshotPiece, out: &mut Outbox<Effect>) {
        let SnapshotPiece { index, term: _, offset, data, last } = piece;
        if offset == 0 {
            self.abort_snapshots(out);
            let shadow = Shadow::Loading(Box::new(Loader::knowing(self.config.levels)));
            self.snapshots.received = Some(Received { index, bytes: 0, shadow });
        }
        // None is left when a piece of this turn could not be read.
        let Some(received) = &mut self.snapshots.received else { return };
        let Shadow::Loading(loader) = &mut received.shadow else { return };
        debug_assert_eq!((received.index, received.bytes), (index, offset), "pieces are in order");
        received.bytes += data.len() as u64;
        let mut decoded = loader.push(&data);
        self.snapshots.ahead.hand(index, data, out);
        if last && decoded.is_ok() {
            let loader = core::mem::take(&mut **loader);
            decoded = finish(loader, index).map(|state| {
                received.shadow = Shadow::Loaded(Box::new(state));
                out.push(Effect::SnapshotFinish { index });
            });
        }
        // P5.1: the cluster has gone on to a level that this program does not know.
        if let Err(error @ SnapshotError::Level { .. }) = &decoded {
            return self.halt(alloc::format!("{error}"), out);
        }
        if let Err(error) = decoded {
            self.snapshots.received = None;
            out.push(Effect::SnapshotAbort { index });
            self.consensus.snapshot_failed(index);
            out.push(Effect::Note(Note::Warning { text: unreadable(&error) }));
        }
    }

    /// raft has no use for a received snapshot.
    pub(super) fn refuse_snapshot(&mut self, index: u64, out: &mut Outbox<Effect>) {
        if self.snapshots.received.take_if(|received| received.index == index).is_some() {
            // What was written must not stand before the own snapshot of the same index.
            out.push(Effect::SnapshotAbort { index });
        }
    }

    /// raft took the received snapshot: the shadow state becomes the state, in one move.
    pub(super) fn install(&mut self, meta: &SnapshotMeta, out: &mut Outbox<Effect>) {
        let index = meta.index;
        let received = self.snapshots.received.take_if(|received| received.index == index);
        let Some(Received { bytes, shadow: Shadow::Loaded(state), .. }) = received else {
            return self.halt(
                alloc::format!("internal error: snapshot {index} was accepted but not decoded"),
                out,
            );
        };
        let replaced = core::mem::replace(&mut self.state, *state);
        self.snapshots.replaced = Some(Box::new(replaced));
        self.snapshots.saved = None;
        self.fitness.marks_mut().forget_own();
        self.snapshots.applied = (meta.index, meta.term);
        self.snapshots.size = bytes;
        out.push(Effect::Note(Note::SnapshotInstalled { index }));
        self.announcer.tell_door(&self.state, out);
        for (ticket, reply) in self.waits.look_at_all(&self.state) {
            if !Bug::SnapshotDropsWaiters.is_on() {
                out.push(Effect::Answer { ticket, reply });
            }
        }
    }

    /// Why new work has to wait for a snapshot, if it has to.
    pub(super) fn pressure(&self) -> Option<Rejection> {
        let encoded = self.snapshots.own.as_ref().map_or(0, |own| own.rest.len());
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
        Some(Rejection::Full { what: what.into(), retry_after_ms: 200 })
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
