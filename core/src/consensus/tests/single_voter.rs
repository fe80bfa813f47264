//! Tests a single voter with a learner. Such a voter needs no reply between its election and its
//! first append.

use alloc::vec;
use alloc::vec::Vec;

use raft::eraftpb::MessageType;

use crate::consensus::{
    ConfChangeEntry, Consensus, ConsensusConfig, EnvelopeBody, Membership, MembershipChange,
    Recovered, SnapshotMeta, Turn, bootstrap,
};
use crate::id::{GroupId, Incarnation, NodeId};
use crate::time::{Instant, Now, Timestamp};

const US: NodeId = NodeId(1);
const LEARNER: NodeId = NodeId(2);

fn sole_voter() -> Consensus {
    let voters = vec![(US, Incarnation(11))];
    let admitted =
        ConfChangeEntry { base_version: 0, change: MembershipChange::AddLearner(Incarnation(12)) };
    let members = Membership::from_founders(&voters).after(admitted).expect("it is new");
    let recovered = Recovered {
        incarnation: Incarnation(11),
        boot_count: 1,
        formed: Some((bootstrap::cluster_id(&voters), voters)),
        meta: Some(SnapshotMeta { members, ..SnapshotMeta::default() }),
        ..Recovered::default()
    };
    let config = ConsensusConfig::new(GroupId(1), US, vec![US], Incarnation(11), 7);
    Consensus::new(config, &recovered)
}

/// Drains at every tick, and returns the first turn that persists something.
fn until_it_writes(node: &mut Consensus, from: u64) -> (Turn, Now) {
    for tick in from..from + 60 {
        let mono = Instant::from_micros(tick * 50_000);
        let now = Now { mono, wall: Timestamp::from_micros(0) };
        let mut turn = Turn::default();
        node.drain(now, &mut turn);
        if !turn.persists.is_empty() {
            return (turn, now);
        }
    }
    panic!("a sole voter elects itself");
}

fn appends(turn: &Turn) -> Vec<NodeId> {
    let messages = turn.sends.iter().flat_map(|envelope| match &envelope.body {
        EnvelopeBody::Raft(messages) => messages.iter().map(|it| (it.kind, envelope.to)).collect(),
        _ => Vec::new(),
    });
    messages.filter(|(kind, _)| *kind == MessageType::MsgAppend as u8).map(|(_, to)| to).collect()
}

/// P3.3: in one turn the node votes for itself, becomes leader and has an entry for the learner. If
/// it sent that before its term and vote were durable, then after a crash it could lead the same
/// term again with another entry at the same index.
#[test]
fn single_voter_appends_only_after_its_vote_is_durable() {
    let mut node = sole_voter();
    let (turn, now) = until_it_writes(&mut node, 1);
    let last = turn.persists.last().expect("it writes");
    assert_eq!((last.hard_state.term, last.hard_state.vote), (1, US.0));
    assert_eq!(appends(&turn), []);
    // Once the vote is durable, the entry may be sent before its own fsync.
    node.persisted(now, last.n);
    let mut after = Turn::default();
    node.drain(now, &mut after);
    assert_eq!(appends(&after), [LEARNER]);
}
