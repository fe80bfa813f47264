//! One node of the test cluster, with its volatile and durable state.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use raft::eraftpb::MessageType as Kind;

use crate::consensus::{
    Consensus, Envelope, EnvelopeBody, LogMetadata, Persist, ReadId, Recovered, validate,
};
use crate::id::Incarnation;

pub(super) struct RaftNode {
    pub(super) machine: Option<Consensus>,
    pub(super) boot_count: u64,
    pub(super) incarnation: Incarnation,
    pub(super) halted: Option<String>,
    /// The state that survives a crash.
    pub(super) durable: Recovered,
    pub(super) pending: Vec<Persist>,
    /// The applied entries, which serve as the state machine.
    pub(super) applied: Vec<(u64, Bytes)>,
    pub(super) files: BTreeMap<u64, (u64, Vec<(u64, Bytes)>)>,
    pub(super) incoming: Vec<u8>,
    pub(super) shadow: Option<(u64, Vec<(u64, Bytes)>)>,
    pub(super) reads: BTreeMap<ReadId, u64>,
    pub(super) woken_at: u64,
    pub(super) fsync_micros: u64,
    pub(super) installed: u64,
}

impl RaftNode {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            machine: None,
            boot_count: 0,
            incarnation,
            halted: None,
            durable: Recovered::default(),
            pending: Vec::new(),
            applied: Vec::new(),
            files: BTreeMap::new(),
            incoming: Vec::new(),
            shadow: None,
            reads: BTreeMap::new(),
            woken_at: 0,
            fsync_micros: 200,
            installed: 0,
        }
    }
}

/// Applies one durable record to the state that recovery would return.
pub(super) fn apply_record(durable: &mut Recovered, persist: &Persist) {
    match &persist.metadata {
        Some(LogMetadata::Formed { cluster, voters }) => {
            durable.formed = Some((*cluster, voters.clone()));
        }
        Some(LogMetadata::Compacted(meta)) => {
            let before = durable.meta.as_ref().map_or(0, |meta| meta.index);
            assert!(before <= meta.index, "the log is said to begin at an older snapshot again");
            durable.entries.retain(|entry| entry.index > meta.index);
            durable.meta = Some(meta.clone());
        }
        Some(LogMetadata::Reset(meta)) => {
            durable.entries.clear();
            durable.meta = Some(meta.clone());
        }
        None => {}
    }
    if let Some(first) = persist.entries.first() {
        durable.entries.retain(|entry| entry.index < first.index);
        durable.entries.extend(persist.entries.iter().cloned());
    }
    durable.hard_state = persist.hard_state;
}

pub(super) fn encode(state: &[(u64, Bytes)]) -> Vec<u8> {
    let mut out = vec![];
    for (index, data) in state {
        out.extend_from_slice(&index.to_le_bytes());
        out.extend_from_slice(&(data.len() as u64).to_le_bytes());
        out.extend_from_slice(data);
    }
    out
}

pub(super) fn decode(mut bytes: &[u8]) -> Vec<(u64, Bytes)> {
    let mut out = Vec::new();
    let word = |bytes: &mut &[u8]| {
        let (head, tail) = bytes.split_first_chunk::<8>().expect("whole");
        *bytes = tail;
        u64::from_le_bytes(*head)
    };
    while !bytes.is_empty() {
        let index = word(&mut bytes);
        let len = word(&mut bytes) as usize;
        let (data, tail) = bytes.split_at(len);
        bytes = tail;
        out.push((index, Bytes::copy_from_slice(data)));
    }
    out
}

/// S4: everything that a message claims would survive a crash of its sender at this instant.
pub(super) fn check_durability(durable: &Recovered, envelope: &Envelope) {
    let EnvelopeBody::Raft(messages) = &envelope.body else { return };
    let state = durable.hard_state;
    let last = durable
        .entries
        .last()
        .map_or_else(|| durable.meta.as_ref().map_or(0, |meta| meta.index), |entry| entry.index);
    for message in messages {
        let kind = validate::kind_of(message.kind).expect("a kind that travels");
        let claims_term = !matches!(
            kind,
            Kind::MsgRequestPreVote | Kind::MsgRequestPreVoteResponse | Kind::MsgReadIndex
        );
        assert!(!claims_term || message.term <= state.term, "term: {message:?}, {state:?}");
        if kind == Kind::MsgRequestVote && message.term == state.term {
            assert_eq!(state.vote, envelope.from.0.0, "a candidate's own vote");
        }
        if kind == Kind::MsgRequestVoteResponse && !message.reject && message.term == state.term {
            assert_eq!(state.vote, envelope.to.0, "a granted vote");
        }
        if kind == Kind::MsgAppendResponse && !message.reject {
            assert!(message.index <= last, "acknowledges {} of {last}", message.index);
        }
    }
}
