//! Converts [`Envelope`]s to and from the messages of `peer.proto`. Raft messages are copied field
//! by field, so that rust-protobuf's parser never reads network input.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_proto::v1 as pb;
use dtask_proto::v1::peer_envelope::Body as Wire;

use crate::consensus::{
    DigestCheckpoint, Envelope, EnvelopeBody, LogEntry, Membership, Place, RaftMessage,
    SnapshotChunk, SnapshotMeta, Vitals,
};
use crate::id::{ClusterId, GroupId, Incarnation, NodeId};
use crate::member::{FeatureLevels, NodeInfo};
use crate::time::Timestamp;

/// The reason why a peer message is invalid. The receiver closes the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The oneof is empty or holds a variant from a newer release.
    #[error("the message type is unknown to this version")]
    Unknown,
    /// All raft-rs message types are below 256.
    #[error("unknown Raft message type {0}")]
    Kind(u32),
}

pub fn encode_envelope(envelope: Envelope) -> pb::PeerEnvelope {
    let body = match envelope.body {
        EnvelopeBody::Introduce { voters, wants_reply } => {
            Wire::Introduce(pb::PeerIntroduce { voters: numbers(voters), ask: wants_reply })
        }
        EnvelopeBody::Reject { reason } => Wire::Reject(pb::PeerReject { reason: reason.into() }),
        EnvelopeBody::Founders { founders } => {
            let founders = founders
                .into_iter()
                .map(|(id, incarnation)| pb::PeerFounder { id: id.0, incarnation: incarnation.0 });
            Wire::Founded(pb::PeerFounded { founders: founders.collect() })
        }
        EnvelopeBody::Removed { changes } => Wire::Farewell(pb::PeerFarewell { changes }),
        EnvelopeBody::Announce(NodeInfo { grpc, http, levels }) => {
            Wire::Announce(pb::PeerAnnounce {
                grpc: grpc.into(),
                http: http.into(),
                level_from: levels.min,
                level_to: levels.max,
            })
        }
        EnvelopeBody::HistoryWanted { change } => Wire::HistoryWanted(change),
        EnvelopeBody::Raft(messages) => Wire::Raft(pb::PeerRaft {
            messages: messages.into_iter().map(encode_message).collect(),
        }),
        EnvelopeBody::Snapshot(piece) => Wire::Snapshot(pb::PeerSnapshotPiece {
            index: piece.index,
            term: piece.term,
            offset: piece.offset,
            data: piece.data,
            last: piece.last,
        }),
    };
    pb::PeerEnvelope {
        group_id: envelope.group.0,
        cluster_id: envelope.cluster.map(|id| id.0),
        from: envelope.from.0.0,
        incarnation: envelope.from.1.0,
        to: envelope.to.0,
        body: Some(body),
        vitals: envelope.vitals.map(|vitals| encode_vitals(*vitals)),
    }
}

pub fn decode_envelope(message: pb::PeerEnvelope) -> Result<Envelope, EnvelopeError> {
    let body = match message.body.ok_or(EnvelopeError::Unknown)? {
        Wire::Introduce(pb::PeerIntroduce { voters, ask: wants_reply }) => {
            EnvelopeBody::Introduce { voters: nodes(voters), wants_reply }
        }
        Wire::Reject(pb::PeerReject { reason }) => {
            EnvelopeBody::Reject { reason: String::into_boxed_str(reason) }
        }
        Wire::Founded(pb::PeerFounded { founders }) => {
            let founder = |it: pb::PeerFounder| (NodeId(it.id), Incarnation(it.incarnation));
            EnvelopeBody::Founders { founders: founders.into_iter().map(founder).collect() }
        }
        Wire::Farewell(pb::PeerFarewell { changes }) => EnvelopeBody::Removed { changes },
        Wire::Announce(pb::PeerAnnounce { grpc, http, level_from, level_to }) => {
            let levels = FeatureLevels { min: level_from, max: level_to };
            EnvelopeBody::Announce(NodeInfo { grpc: grpc.into(), http: http.into(), levels })
        }
        Wire::HistoryWanted(change) => EnvelopeBody::HistoryWanted { change },
        Wire::Raft(raft) => EnvelopeBody::Raft(
            raft.messages.into_iter().map(decode_message).collect::<Result<_, EnvelopeError>>()?,
        ),
        Wire::Snapshot(piece) => EnvelopeBody::Snapshot(SnapshotChunk {
            index: piece.index,
            term: piece.term,
            offset: piece.offset,
            data: piece.data,
            last: piece.last,
        }),
    };
    Ok(Envelope {
        group: GroupId(message.group_id),
        cluster: message.cluster_id.map(ClusterId),
        from: (NodeId(message.from), Incarnation(message.incarnation)),
        to: NodeId(message.to),
        body,
        vitals: message.vitals.map(|vitals| Box::new(decode_vitals(vitals))),
    })
}

fn encode_vitals(vitals: Vitals) -> pb::PeerVitals {
    let Vitals { wall, seq, echo, checkpoints, sync, grpc, history } = vitals;
    pb::PeerVitals {
        wall: wall.as_micros(),
        mark: seq,
        echo: echo.map(|(seq, age)| pb::PeerEcho { mark: seq, age_micros: micros(age) }),
        marks: checkpoints.into_iter().map(encode_mark).collect(),
        sync_micros: micros(sync),
        grpc: grpc.into(),
        history_epoch: history,
    }
}

fn decode_vitals(vitals: pb::PeerVitals) -> Vitals {
    let pb::PeerVitals { wall, mark: seq, echo, marks, sync_micros, grpc, history_epoch } = vitals;
    Vitals {
        wall: Timestamp::from_micros(wall),
        seq,
        echo: echo.map(|echo| (echo.mark, Duration::from_micros(echo.age_micros))),
        checkpoints: marks.into_iter().map(decode_mark).collect(),
        sync: Duration::from_micros(sync_micros),
        grpc: grpc.into(),
        history: history_epoch,
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the halves of a digest")]
const fn encode_mark(DigestCheckpoint { index, level, digest }: DigestCheckpoint) -> pb::PeerMark {
    let (digest_high, digest_low) = ((digest >> 64) as u64, digest as u64);
    pb::PeerMark { index, level, digest_high, digest_low }
}

fn decode_mark(mark: pb::PeerMark) -> DigestCheckpoint {
    let pb::PeerMark { index, level, digest_high, digest_low } = mark;
    let digest = u128::from(digest_high) << 64 | u128::from(digest_low);
    DigestCheckpoint { index, level, digest }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

fn encode_message(message: RaftMessage) -> pb::PeerMessage {
    pb::PeerMessage {
        kind: u32::from(message.kind),
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_iter().map(encode_entry).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: message.snapshot.map(encode_meta),
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
    }
}

fn decode_message(message: pb::PeerMessage) -> Result<RaftMessage, EnvelopeError> {
    Ok(RaftMessage {
        kind: u8::try_from(message.kind).map_err(|_| EnvelopeError::Kind(message.kind))?,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.into_iter().map(decode_entry).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: message.snapshot.map(decode_meta),
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
    })
}

fn encode_entry(entry: LogEntry) -> pb::PeerEntry {
    let LogEntry { index, term, conf_change, data } = entry;
    pb::PeerEntry { index, term, conf_change, data }
}

fn decode_entry(entry: pb::PeerEntry) -> LogEntry {
    let pb::PeerEntry { index, term, conf_change, data } = entry;
    LogEntry { index, term, conf_change, data }
}

fn encode_meta(meta: SnapshotMeta) -> pb::PeerSnapshotMeta {
    let Membership { changes, confirmed, highest, seats, nodes } = meta.members;
    let place = |Place { id, incarnation, votes }| pb::PeerPlace {
        id: id.0,
        incarnation: incarnation.0,
        votes,
    };
    let nodes = nodes.into_iter().map(place).collect();
    let members = pb::PeerMembers { changes, confirmed, highest: highest.0, seats, nodes };
    pb::PeerSnapshotMeta { index: meta.index, term: meta.term, members: Some(members) }
}

fn decode_meta(meta: pb::PeerSnapshotMeta) -> SnapshotMeta {
    let pb::PeerMembers { changes, confirmed, highest, seats, nodes } =
        meta.members.unwrap_or_default();
    let place = |pb::PeerPlace { id, incarnation, votes }| Place {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
        votes,
    };
    let nodes = nodes.into_iter().map(place).collect();
    let members = Membership { changes, confirmed, highest: NodeId(highest), seats, nodes };
    SnapshotMeta { index: meta.index, term: meta.term, members }
}

fn numbers(ids: Vec<NodeId>) -> Vec<u64> {
    ids.into_iter().map(|id| id.0).collect()
}

fn nodes(numbers: Vec<u64>) -> Vec<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use bytes::Bytes;
    use prost::Message;

    use super::*;

    #[track_caller]
    fn assert_round_trip(body: EnvelopeBody) {
        let envelope = Envelope {
            group: GroupId(1),
            cluster: Some(ClusterId(u64::MAX)),
            from: (NodeId(2), Incarnation(7)),
            to: NodeId(3),
            body,
            vitals: Some(Box::new(Vitals {
                wall: Timestamp::from_micros(-7),
                seq: 1 << 40,
                echo: Some((u64::MAX, Duration::from_micros(11))),
                checkpoints: alloc::vec![DigestCheckpoint {
                    index: 8,
                    level: 1,
                    digest: u128::MAX - 5
                }],
                sync: Duration::from_micros(13),
                grpc: "a:7100".into(),
                history: Some(0),
            })),
        };
        let bytes = encode_envelope(envelope.clone()).encode_to_vec();
        let message = pb::PeerEnvelope::decode(bytes.as_slice()).expect("it was just encoded");
        assert_eq!(decode_envelope(message), Ok(envelope));
    }

    #[test]
    fn every_body_round_trips() {
        assert_round_trip(EnvelopeBody::Introduce {
            voters: vec![NodeId(1), NodeId(2)],
            wants_reply: true,
        });
        assert_round_trip(EnvelopeBody::Reject { reason: "an empty disk".into() });
        let levels = FeatureLevels { min: 2, max: 3 };
        assert_round_trip(EnvelopeBody::HistoryWanted { change: 7 });
        assert_round_trip(EnvelopeBody::Announce(NodeInfo {
            grpc: "a:7100".into(),
            http: "".into(),
            levels,
        }));
        assert_round_trip(EnvelopeBody::Snapshot(SnapshotChunk {
            index: 9,
            term: 3,
            offset: 1 << 40,
            data: Bytes::from_static(b"piece"),
            last: true,
        }));
        assert_round_trip(EnvelopeBody::Founders {
            founders: vec![(NodeId(1), Incarnation(u64::MAX))],
        });
        assert_round_trip(EnvelopeBody::Removed { changes: 7 });
        let members = Membership {
            changes: 4,
            confirmed: 3,
            highest: NodeId(6),
            seats: 5,
            nodes: vec![Place { id: NodeId(1), incarnation: Incarnation(u64::MAX), votes: true }],
        };
        assert_round_trip(EnvelopeBody::Raft(vec![
            RaftMessage::default(),
            RaftMessage {
                kind: 18,
                term: 1,
                log_term: 2,
                index: 3,
                entries: vec![LogEntry {
                    index: 4,
                    term: 2,
                    conf_change: true,
                    data: Bytes::from_static(b"entry"),
                }],
                commit: 5,
                commit_term: 6,
                snapshot: Some(SnapshotMeta { index: 7, term: 8, members }),
                request_snapshot: 9,
                reject: true,
                reject_hint: 10,
                context: Bytes::from_static(b"context"),
                priority: -11,
            },
        ]));
    }

    #[test]
    fn message_from_a_newer_release_is_refused() {
        let empty = pb::PeerEnvelope::default();
        assert_eq!(decode_envelope(empty), Err(EnvelopeError::Unknown));
        let raft = pb::PeerRaft {
            messages: vec![pb::PeerMessage { kind: 256, ..pb::PeerMessage::default() }],
        };
        let newer =
            pb::PeerEnvelope { body: Some(Wire::Raft(raft)), ..pb::PeerEnvelope::default() };
        assert_eq!(decode_envelope(newer), Err(EnvelopeError::Kind(256)));
    }
}
