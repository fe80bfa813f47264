//! A node takes snapshots and digest checkpoints when they are due (L16) and not before (S68). It
//! completes or removes each snapshot file, and compacts its log (P5.3, P10.1 to P10.3).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dtask_core::api::Request;
use dtask_core::consensus::{
    Envelope, EnvelopeBody, LogEntry, LogMetadata, RaftRole, Recovered, SnapshotMeta,
};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::id::Ticket;
use dtask_core::node::Input;
use dtask_core::time::Instant;

use super::{NodeTurn, millis};
use crate::check::{Verdict, hold};

/// How long applied entries wait for a digest checkpoint.
const UNCHECKED: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Writing,
    Syncing,
    Saved,
}

/// The snapshot file that a node is working on.
#[derive(Clone, Copy, Debug)]
struct File {
    index: u64,
    is_own: bool,
    bytes: u64,
    stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The index after which the log in memory begins, and the same for the log on disk.
    base: u64,
    written_base: u64,
    /// The snapshot at `base`, as of the previous turn.
    base_meta: Option<SnapshotMeta>,
    /// The size of each entry after `base`, and whether it is a membership change.
    entries: VecDeque<(u64, bool)>,
    log_bytes: u64,
    /// How long followers have delayed the compaction for the newest snapshot, and the time of the
    /// previous turn if one did so in it.
    held_for: Duration,
    held_at: Option<Instant>,
    /// The index and size of the newest snapshot.
    newest: (u64, u64),
    file: Option<File>,
    /// The bytes that were sent to the disk, and those that it has reported as written.
    sent: u64,
    written: u64,
    /// The indexes at which a snapshot was due since the previous one began.
    due: BTreeSet<u64>,
    backups: BTreeSet<Ticket>,
    /// The snapshot that a leader has last asked this node to install, and that leader's term.
    offered: Option<(u64, u64)>,
    /// The index of the newest digest checkpoint.
    pub(super) checkpoint: Option<u64>,
    /// When all applied entries last had a checkpoint, and the run time of that or of a proposal.
    checked_at: (Instant, Duration),
    /// A membership request can also cause an empty entry.
    has_member_requests: bool,
}

impl Snapshots {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let base = recovered.meta.as_ref().map_or(0, |meta| meta.index);
        let newest = (base, recovered.snapshot.iter().map(|piece| piece.len() as u64).sum());
        let base_meta = recovered.meta.clone();
        let mut snapshots = Self { base, base_meta, written_base: base, newest, ..Self::default() };
        snapshots.append(&recovered.entries);
        snapshots
    }

    fn append(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            let kept = (entry.index.saturating_sub(self.base + 1) as usize).min(self.entries.len());
            self.log_bytes -= self.entries.drain(kept..).map(|(bytes, _)| bytes).sum::<u64>();
            self.log_bytes += entry.data.len() as u64;
            self.entries.push_back((entry.data.len() as u64, entry.conf_change));
        }
    }

    pub(super) fn on_envelope(&mut self, envelope: &Envelope) {
        let EnvelopeBody::Raft(messages) = &envelope.body else { return };
        for message in messages {
            let meta = message.snapshot.as_ref().filter(|meta| meta.members.contains(envelope.to));
            self.offered = meta.map(|meta| (meta.index, message.term)).or(self.offered);
        }
    }

    pub(super) fn on_input(&mut self, input: &Input) {
        match (input, &mut self.file) {
            (Input::SnapshotWritten { bytes }, _) => self.written = *bytes,
            (Input::SnapshotSaved { index }, Some(file))
                if (file.index, file.stage) == (*index, Stage::Syncing) =>
            {
                file.stage = Stage::Saved;
            }
            (Input::Request { ticket, request: Request::Backup, .. }, _) => {
                self.backups.insert(*ticket);
            }
            (Input::Abandon { ticket }, _) => drop(self.backups.remove(ticket)),
            (Input::Request { request: Request::Members(_), .. }, _) => {
                self.has_member_requests = true;
            }
            _ => {}
        }
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        let (mut applied, checkpoint, base) = (turn.before.applied, self.checkpoint, self.base);
        if !self.backups.is_empty() {
            self.due.insert(turn.node.state().applied_index());
        }
        let mut began = None;
        for effect in turn.effects {
            if let Effect::Note(LogEvent::Applied { index }) = effect {
                let is_checkpoint = |index: &u64| {
                    let entry = self.entries.get((index - self.base - 1) as usize);
                    index.is_multiple_of(turn.config.digest_every)
                        || entry.is_some_and(|(bytes, is_change)| *bytes == 0 || *is_change)
                };
                let newest = (applied.max(self.base) + 1..=*index).rfind(is_checkpoint);
                (applied, self.checkpoint) = (*index, newest.or(self.checkpoint));
            }
            began = self.on_effect(effect, applied)?.or(began);
        }
        hold!("L11", applied == turn.node.state().applied_index(), "applied {applied} is stale");
        hold!(
            "L16",
            self.written_base >= base,
            "the log on disk is not compacted through snapshot {base}"
        );
        self.check_compaction(turn)?;
        self.check_due(turn, began)?;
        self.check_checkpoints(turn, checkpoint)
    }

    /// Returns the index of the node's own snapshot, if the effect begins one.
    fn on_effect(
        &mut self,
        effect: &Effect,
        applied: u64,
    ) -> Result<Option<u64>, crate::check::Violation> {
        let before = self.file;
        let is =
            |index: &u64, stage| before.is_some_and(|it| (it.index, it.stage) == (*index, stage));
        match effect {
            Effect::Persist(persist) => {
                if let Some(LogMetadata::Reset(meta)) = &persist.metadata {
                    (self.base, self.log_bytes, self.entries) = (meta.index, 0, VecDeque::new());
                }
                if let Some(LogMetadata::Reset(meta) | LogMetadata::Compacted(meta)) =
                    &persist.metadata
                {
                    self.written_base = meta.index;
                }
                self.append(&persist.entries);
            }
            Effect::SnapshotWrite { index, data } => {
                let continues = is(index, Stage::Writing);
                hold!(
                    "B1",
                    continues || before.is_none(),
                    "{before:?} is left for snapshot {index}"
                );
                let is_own = *index <= applied;
                let new = File { index: *index, is_own, bytes: 0, stage: Stage::Writing };
                self.file.get_or_insert(new).bytes += data.len() as u64;
                self.sent += data.len() as u64;
                return Ok((is_own && !continues).then_some(*index));
            }
            Effect::SnapshotFinish { index } => {
                hold!("S68", is(index, Stage::Writing), "snapshot {index} ends as {before:?}");
                self.file = before.map(|file| File { stage: Stage::Syncing, ..file });
            }
            Effect::SnapshotAbort { index } => {
                self.file.take_if(|file| file.index == *index);
                self.offered = None;
            }
            Effect::Note(
                LogEvent::SnapshotTaken { index } | LogEvent::SnapshotInstalled { index },
            ) => {
                hold!("S4", is(index, Stage::Saved), "snapshot {index} is used as {before:?}");
                self.newest = (*index, self.file.take().map_or(0, |file| file.bytes));
                self.checkpoint.take_if(|_| before.is_some_and(|file| !file.is_own));
            }
            Effect::SendBackup { ticket, .. } | Effect::Reply { ticket, .. } => {
                self.backups.remove(ticket);
            }
            _ => {}
        }
        Ok(None)
    }

    fn check_compaction(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        let raft = turn.node.consensus();
        let has_joiner = self
            .base_meta
            .as_ref()
            .is_some_and(|meta| raft.progress().iter().any(|peer| !meta.members.contains(peer.id)));
        if self.base_meta.as_ref() != raft.snapshot() {
            self.base_meta = raft.snapshot().cloned();
        }
        let is_sending = !has_joiner && raft.transferring() && turn.role.role == RaftRole::Leader;
        let now = turn.now.mono;
        self.held_for += self.held_at.map_or(Duration::ZERO, |at| now.since(at));
        let is_catching_up = !has_joiner
            && self.held_for.as_secs() < 10
            && self.log_bytes <= 2 * (turn.config.snapshot_log_bytes_min + self.newest.1)
            && raft.progress().iter().any(|peer| {
                peer.alive && self.base <= peer.match_index && peer.match_index < self.newest.0
            });
        self.held_at = (is_catching_up && !is_sending).then_some(now);
        if !is_sending && !is_catching_up && !turn.has_diverged {
            let covered =
                (self.newest.0.saturating_sub(self.base) as usize).min(self.entries.len());
            self.log_bytes -= self.entries.drain(..covered).map(|(bytes, _)| bytes).sum::<u64>();
            (self.base, self.held_for) = (self.newest.0, Duration::ZERO);
        }
        let (found, expected) =
            ((raft.snapshot_index(), raft.log_bytes()), (self.base, self.log_bytes));
        hold!("B1", found == expected, "the log's start and size are {found:?}, not {expected:?}");
        Ok(())
    }

    fn check_due(&mut self, turn: &NodeTurn<'_>, began: Option<u64>) -> Verdict {
        let (raft, applied) = (turn.node.consensus(), turn.node.state().applied_index());
        let is_long = self.log_bytes > turn.config.snapshot_log_bytes_min.max(self.newest.1 / 4);
        let is_due = (is_long || raft.needs_new_snapshot())
            && applied > self.base
            && self.base == self.newest.0
            && !turn.has_diverged;
        self.due.extend(is_due.then_some(applied));
        if let Some(index) = began {
            let was_due = std::mem::take(&mut self.due).contains(&index) && index > self.newest.0;
            hold!("S68", was_due, "snapshot {index} begins after {} B of log", self.log_bytes);
        }
        let has_room = self.sent - self.written < turn.config.snapshot_ahead_bytes_max as u64;
        let is_stalled = match self.file {
            None => is_due && has_room,
            Some(File { is_own: true, .. }) if turn.has_diverged => true,
            Some(File { is_own: true, stage: Stage::Writing, .. }) => {
                let sleep = dtask_core::machine::Machine::next_deadline(turn.node);
                has_room && sleep.is_none_or(|it| !it.sleep_from(turn.now).is_zero())
            }
            Some(File { is_own: true, stage, .. }) => stage == Stage::Saved,
            Some(File { index, stage, .. }) => {
                index <= raft.commit_index()
                    || stage == Stage::Saved && self.offered == Some((index, turn.role.term))
            }
        };
        hold!("L16", !is_stalled, "a snapshot stalls as {:?}, at entry {applied}", self.file);
        Ok(())
    }

    /// A leader proposes an empty entry once applied entries have had no checkpoint for 5 s.
    fn check_checkpoints(&mut self, turn: &NodeTurn<'_>, before: Option<u64>) -> Verdict {
        if turn.proposals().any(|entry| entry.data.is_empty()) {
            let waited = turn.now.mono.since(self.checked_at.0);
            let has_cause = !turn.world.is_sound
                || self.has_member_requests
                || turn.node.consensus().members().changes > 0;
            hold!(
                "S68",
                waited >= UNCHECKED || has_cause,
                "a checkpoint is forced after {waited:?}"
            );
            self.checked_at.1 = turn.ran;
        }
        let is_checked = self.checkpoint == Some(turn.node.state().applied_index());
        if is_checked || self.checkpoint != before || turn.role.role != RaftRole::Leader {
            self.checked_at = (turn.now.mono, turn.ran);
        } else if !turn.leads() {
            // The entries that raise the level to the floor wait for a checkpoint like any others.
            self.checked_at.1 = turn.ran;
        }
        // Leadership transfers can block several tries.
        let waited = turn.ran - self.checked_at.1;
        hold!("L16", waited <= UNCHECKED + millis(6_000), "no checkpoint is forced for {waited:?}");
        Ok(())
    }
}
