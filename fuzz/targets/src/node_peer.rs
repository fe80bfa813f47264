//! Fuzzes one node of 3 with arbitrary Raft messages, introductions and snapshot chunks from
//! members and strangers. The node may refuse them or halt with a reason, but must not panic.

use std::time::Duration;

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::api::Request;
use dtask_core::consensus::{
    DigestCheckpoint, Envelope, EnvelopeBody, LogEntry, Place, RaftMessage, SnapshotChunk,
    SnapshotMeta, Vitals,
};
use dtask_core::id::{ClusterId, GroupId, Incarnation, IndexKey, NodeId, Ticket};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::state::State;
use dtask_core::time::Timestamp;
use dtask_core::wire::peer::decode_envelope;
use dtask_proto::v1;
use prost::Message as _;

use crate::host::{FuzzHost, clock};
use crate::snapshot::encode_snapshot;

/// The most steps that one input runs.
const STEPS_MAX: usize = 60;

/// Forms a cluster with 2 simulated peers, then runs the steps that the input selects.
pub(crate) fn run(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let mut harness = PeerHarness::new();
    for _ in 0..STEPS_MAX {
        if u.is_empty() || harness.step(&mut u).is_err() || harness.host.driver.is_none() {
            break;
        }
    }
    if let Some(node) = harness.host.node() {
        node.state().check_consistency().expect("consistent whatever peers say");
    }
}

struct PeerHarness {
    host: FuzzHost,
    micros: u64,
    cluster: Option<ClusterId>,
    rng: Rng,
}

impl PeerHarness {
    fn new() -> Self {
        let mut host = FuzzHost::new(1, 3);
        host.start().expect("an empty disk");
        let mut harness = Self { host, micros: 0, cluster: None, rng: Rng::new(3) };
        harness.turn(vec![Input::Wake]);
        for id in [2, 3] {
            let voters = (1..=3).map(NodeId).collect();
            let body = EnvelopeBody::Introduce { voters, wants_reply: false };
            let envelope = harness.envelope(id, body);
            harness.turn(vec![Input::Peer(Box::new(envelope))]);
        }
        for _ in 0..3 {
            harness.sync();
        }
        harness.cluster = harness.host.node().and_then(|node| node.consensus().cluster_id());
        assert!(harness.cluster.is_some(), "three introductions form a cluster");
        harness
    }

    fn envelope(&self, from: u64, body: EnvelopeBody) -> Envelope {
        Envelope {
            group: GroupId(1),
            cluster: self.cluster,
            from: (NodeId(from), Incarnation(from * 100 + 1)),
            to: NodeId(1),
            body,
            vitals: None,
        }
    }

    fn turn(&mut self, inputs: Vec<Input>) {
        let before = self.host.node().map_or(0, |node| node.state().applied_index());
        self.host.turn(clock(self.micros), inputs);
        let after = self.host.node().map_or(u64::MAX, |node| node.state().applied_index());
        assert!(after >= before, "the applied index went backwards");
    }

    fn sync(&mut self) {
        let inputs = self.host.sync();
        self.turn(inputs);
    }

    fn step(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        match u.int_in_range(0..=11)? {
            0 => {
                self.micros += u64::from(u16::arbitrary(u)?) * 50;
                self.turn(vec![Input::Wake]);
            }
            1 | 2 => self.sync(),
            3 => {
                let count = usize::from(u8::arbitrary(u)?).min(u.len());
                let message = v1::PeerEnvelope::decode(u.bytes(count)?);
                if let Some(envelope) = message.ok().and_then(|m| decode_envelope(m).ok()) {
                    self.turn(vec![Input::Peer(Box::new(envelope))]);
                }
            }
            4 => {
                let request = Request::Barrier;
                self.turn(vec![Input::Request {
                    ticket: Ticket(1),
                    request,
                    by: Default::default(),
                }]);
            }
            5 => {
                let power = bool::arbitrary(u)?;
                self.host.crash(power.then_some(&mut self.rng));
                self.host.start().expect("the disk kept its promises");
                self.turn(vec![Input::Wake]);
            }
            6 => self.snapshot(u)?,
            _ => {
                let mut messages = Vec::new();
                for _ in 0..u.int_in_range(1..=2)? {
                    messages.push(self.message(u)?);
                }
                let mut envelope =
                    self.envelope(u.int_in_range(2..=3)?, EnvelopeBody::Raft(messages));
                match u8::arbitrary(u)? {
                    255 => envelope.from.1 = Incarnation(u64::arbitrary(u)?),
                    200..=254 => envelope.vitals = Some(Box::new(self.vitals(u)?)),
                    0..=199 => {}
                }
                self.turn(vec![Input::Peer(Box::new(envelope))]);
            }
        }
        Ok(())
    }

    /// Usually a number close to `near`, and sometimes zero or any value.
    fn number(u: &mut Unstructured<'_>, near: u64) -> Result<u64> {
        Ok(match u8::arbitrary(u)? {
            0..=3 => u64::arbitrary(u)?,
            4..=20 => 0,
            offset => near.saturating_add(u64::from(offset) % 5).saturating_sub(2),
        })
    }

    /// Arbitrary vitals: a clock, digests and an fsync latency.
    fn vitals(&self, u: &mut Unstructured<'_>) -> Result<Vitals> {
        let near = clock(self.micros).wall.as_micros();
        let wall = if bool::arbitrary(u)? { near } else { i64::arbitrary(u)? };
        let long = |u: &mut Unstructured<'_>| -> Result<Duration> {
            Ok(Duration::from_micros(if bool::arbitrary(u)? { 1_000 } else { u64::arbitrary(u)? }))
        };
        let mut checkpoints = Vec::new();
        for _ in 0..u.int_in_range(0..=3)? {
            let index = u64::from(u8::arbitrary(u)? % 4) * 1_024;
            let level = u.int_in_range(0..=2)?;
            checkpoints.push(DigestCheckpoint {
                index,
                level,
                digest: u128::from(u8::arbitrary(u)?),
            });
        }
        let seq = Self::number(u, 5)?;
        let echo = if bool::arbitrary(u)? { Some((Self::number(u, 5)?, long(u)?)) } else { None };
        let wall = Timestamp::from_micros(wall);
        let history = Some(seq % 3);
        Ok(Vitals { wall, seq, echo, checkpoints, sync: long(u)?, grpc: "".into(), history })
    }

    fn message(&mut self, u: &mut Unstructured<'_>) -> Result<RaftMessage> {
        let consensus = self.host.node().expect("it is up").consensus();
        let (term, last) = (consensus.term(), consensus.last_index());
        let commit = consensus.commit_index();
        let index = Self::number(u, last)?;
        let log_term = Self::number(u, term)?;
        let mut entries = Vec::new();
        for place in 0..u.int_in_range(0..=3_u64)? {
            let len = u.int_in_range(0..=40_usize)?.min(u.len());
            let conf_change = u8::arbitrary(u)? > 250;
            let data = Bytes::copy_from_slice(u.bytes(len)?);
            let index = match u8::arbitrary(u)? {
                0 => Self::number(u, last)?,
                _ => index.saturating_add(1 + place),
            };
            entries.push(LogEntry { index, term: Self::number(u, term)?, conf_change, data });
        }
        let len = u.int_in_range(0..=8_usize)?.min(u.len());
        Ok(RaftMessage {
            kind: u.int_in_range(0..=20)?,
            term: Self::number(u, term)?,
            log_term,
            index,
            entries,
            commit: Self::number(u, commit)?,
            commit_term: Self::number(u, term)?,
            snapshot: if u.ratio(1, 8)? { Some(self.meta(u)?) } else { None },
            request_snapshot: Self::number(u, 0)?,
            reject: bool::arbitrary(u)?,
            reject_hint: Self::number(u, last)?,
            context: Bytes::copy_from_slice(u.bytes(len)?),
            priority: i64::from(i8::arbitrary(u)?),
        })
    }

    fn meta(&self, u: &mut Unstructured<'_>) -> Result<SnapshotMeta> {
        let consensus = self.host.node().expect("it is up").consensus();
        let mut members = consensus.members().clone();
        if u8::arbitrary(u)? > 200 {
            members.nodes.truncate(u.int_in_range(0..=3)?);
            let (id, incarnation) = (NodeId(u.int_in_range(0..=4)?), Incarnation(7));
            members.nodes.push(Place { id, incarnation, votes: bool::arbitrary(u)? });
            members.highest = NodeId(u.int_in_range(0..=9)?);
            members.confirmed = u.int_in_range(0..=2)?;
        }
        let index = Self::number(u, consensus.last_index())?;
        Ok(SnapshotMeta { index, term: Self::number(u, consensus.term())?, members })
    }

    /// Sends a valid or corrupt snapshot in chunks, followed by its Raft message.
    fn snapshot(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let meta = self.meta(u)?;
        let mut stream = encode_snapshot(&mut State::new(IndexKey([7; 16])), 4_096);
        if u8::arbitrary(u)? > 200 {
            let at = u.choose_index(stream.len())?;
            stream[at] = u8::arbitrary(u)?;
        }
        let len = stream.len() as u64;
        let mut offset = 0;
        for data in stream.chunks(100) {
            let end = offset + data.len() as u64;
            let piece = SnapshotChunk {
                index: meta.index,
                term: meta.term,
                offset,
                data: Bytes::copy_from_slice(data),
                last: end == len,
            };
            let envelope = self.envelope(2, EnvelopeBody::Snapshot(piece));
            self.turn(vec![Input::Peer(Box::new(envelope))]);
            offset = end;
        }
        self.sync();
        if self.host.driver.is_none() {
            return Ok(());
        }
        let mut message = self.message(u)?;
        message.kind = 7;
        message.snapshot = Some(meta);
        let envelope = self.envelope(2, EnvelopeBody::Raft(vec![message]));
        self.turn(vec![Input::Peer(Box::new(envelope))]);
        self.sync();
        Ok(())
    }
}
