//! Converts between raft-rs's types and ours, field by field, so that its protobuf parser never
//! reads network input. `*_in` converts to raft-rs, and `*_out` from it.

use alloc::vec::Vec;

use raft::eraftpb;
use raft::eraftpb::ConfChangeType;

use super::membership::Membership;
use super::message::{HardState, LogEntry, RaftMessage, SnapshotMeta};
use crate::cursor::Cursor;
use crate::id::NodeId;

pub(super) fn entry_out(entry: eraftpb::Entry) -> LogEntry {
    LogEntry {
        index: entry.index,
        term: entry.term,
        conf_change: entry.entry_type != eraftpb::EntryType::EntryNormal,
        data: entry.data,
    }
}

pub(super) fn entry_in(entry: LogEntry) -> eraftpb::Entry {
    eraftpb::Entry {
        entry_type: if entry.conf_change {
            eraftpb::EntryType::EntryConfChange
        } else {
            eraftpb::EntryType::EntryNormal
        },
        index: entry.index,
        term: entry.term,
        data: entry.data,
        ..eraftpb::Entry::default()
    }
}

pub(super) const fn hard_state_out(state: &eraftpb::HardState) -> HardState {
    HardState { term: state.term, vote: state.vote, commit: state.commit }
}

pub(super) fn hard_state_in(state: HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..eraftpb::HardState::default()
    }
}

pub(super) fn conf_in(members: &Membership) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: members.voters().map(|id| id.0).collect(),
        learners: members.learners().map(|id| id.0).collect(),
        ..eraftpb::ConfState::default()
    }
}

/// The raft-rs configuration change from `before` to `next`, which differ in at most one member.
pub(super) fn change_in(before: &Membership, next: &Membership) -> Option<eraftpb::ConfChangeV2> {
    let removed = before.ids().find(|id| !next.contains(*id));
    let changed = next.nodes.iter().find(|member| before.get(member.id) != Some(member));
    let (kind, id) = match (removed, changed) {
        (Some(id), _) => (ConfChangeType::RemoveNode, id),
        (None, Some(member)) if member.votes => (ConfChangeType::AddNode, member.id),
        (None, Some(member)) => (ConfChangeType::AddLearnerNode, member.id),
        (None, None) => return None,
    };
    let mut single =
        eraftpb::ConfChangeSingle { node_id: id.0, ..eraftpb::ConfChangeSingle::default() };
    single.set_change_type(kind);
    let mut change = eraftpb::ConfChangeV2::default();
    change.set_changes(alloc::vec![single].into());
    Some(change)
}

/// The membership is carried in the snapshot's `data` field, which raft-rs does not read.
pub(super) fn snapshot_in(meta: &SnapshotMeta) -> eraftpb::Snapshot {
    let mut data = Vec::with_capacity(meta.members.encoded_len());
    meta.members.put(&mut data);
    let mut snapshot = eraftpb::Snapshot { data: data.into(), ..eraftpb::Snapshot::default() };
    let into = snapshot.mut_metadata();
    into.index = meta.index;
    into.term = meta.term;
    into.set_conf_state(conf_in(&meta.members));
    snapshot
}

pub(super) fn snapshot_out(snapshot: &eraftpb::Snapshot) -> SnapshotMeta {
    let meta = snapshot.get_metadata();
    // `snapshot_in` wrote this data, so it is valid.
    let members = Membership::read(&mut Cursor::new(&snapshot.data)).unwrap_or_default();
    SnapshotMeta { index: meta.index, term: meta.term, members }
}

pub(super) fn message_out(message: eraftpb::Message) -> RaftMessage {
    RaftMessage {
        kind: message.msg_type as u8,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: message.snapshot.as_ref().map(snapshot_out),
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        entries: message.entries.into_iter().map(entry_out).collect(),
    }
}

/// Returns `None` for an unknown `kind`, which validation has already rejected.
pub(super) fn message_in(
    from: NodeId,
    to: NodeId,
    message: RaftMessage,
) -> Option<eraftpb::Message> {
    use protobuf::ProtobufEnum;
    let kind = eraftpb::MessageType::from_i32(i32::from(message.kind))?;
    let mut raw = eraftpb::Message {
        to: to.0,
        from: from.0,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        ..eraftpb::Message::default()
    };
    raw.set_msg_type(kind);
    if let Some(meta) = &message.snapshot {
        raw.set_snapshot(snapshot_in(meta));
    }
    let entries: Vec<eraftpb::Entry> = message.entries.into_iter().map(entry_in).collect();
    raw.set_entries(entries.into());
    Some(raw)
}
