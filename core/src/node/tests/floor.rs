//! Tests of a node whose data is below the floor (P15.4).

use super::*;
use crate::consensus::{HardState, LogEntry};
use crate::member::{FeatureLevels, LEVEL_1, LEVEL_3, LEVEL_FLOOR};
use crate::state::command::entry::EntryRef;

const STOPPED_AT: Timestamp = Timestamp::from_seconds(1_000);

/// A single node that stopped at level 1, with an uncommitted entry, and starts an hour later.
fn after_a_stop() -> TestNode {
    let mut entry = EntryBuilder::new(LEVEL_1, STOPPED_AT);
    entry.push(&Command::SetQueuePause { queue: "mail", pause: Some("old") });
    let disk = Recovered {
        boot_count: 2,
        incarnation: VOTERS[0].1,
        formed: Some((CLUSTER, VOTERS[..1].to_vec())),
        hard_state: HardState { term: TERM, vote: 1, commit: 0 },
        entries: [LogEntry { index: 1, term: TERM, conf_change: false, data: entry.finish() }]
            .into(),
        ..Recovered::default()
    };
    let config = NodeConfig { voters: [NodeId(1)].into(), ..config() };
    let now = Now { mono: Instant::from_micros(1), wall: STOPPED_AT + Duration::from_secs(3_600) };
    TestNode { node: Node::new(config, disk), now }
}

#[test]
fn leader_raises_the_level_without_advancing_time_and_then_serves() {
    let mut sole = after_a_stop();
    let refused = [Effect::reject(Ticket(1), Rejection::NoLeader)];
    for _ in 0..50 {
        if sole.node.state().level() >= LEVEL_FLOOR {
            break;
        }
        let (submit, read) =
            (Request::Submit([task("a", None)].into()), Request::Settings { stale: true });
        assert_eq!(sole.send_request(1, submit), refused);
        assert_eq!(sole.send_request(1, read), refused);
        assert_eq!((sole.node.is_leading(), sole.node.cluster_view().leader), (false, None));
        sole.turns(1);
    }
    let state = sole.node.state();
    assert_eq!((state.level(), state.at()), (LEVEL_FLOOR, STOPPED_AT));
    assert!(sole.node.is_leading() && state.pause_of("mail").is_some());

    sole.submit(1, "a");
    sole.turns(3);
    assert_eq!(sole.node.state().level(), FeatureLevels::SUPPORTED.max);
    assert!(sole.node.state().find("a").is_some());
}

/// The raise that a leader of 3 voters proposes at level 1, if they have announced these levels.
fn raise_with(announced: &[u32]) -> Option<Vec<NodeId>> {
    let mut rig = TestNode::new();
    let mut entry = EntryBuilder::new(LEVEL_1, STOPPED_AT);
    for (id, max) in (1..).zip(announced) {
        let levels = FeatureLevels { min: LEVEL_1, max: *max };
        entry.push(&Command::SetAddresses { node: NodeId(id), grpc: "a:1", http: "", levels });
    }
    rig.node.become_leader(rig.now, TERM);
    let (data, term) = (entry.finish(), TERM);
    let Node { state, leader: Some(leader), .. } = &mut rig.node else { panic!("it leads") };
    let mut changes = Changes::default();
    state.apply(1, &data, &mut changes).expect("the level is supported");
    let applied = crate::leader::EntryId { term, index: 1 };
    leader.on_applied(rig.now, applied, state, &changes, &mut Outbox::new());
    leader.plan_floor(&VOTERS.map(|(id, _)| id), state);
    let data = leader.next_proposal()?;
    match EntryRef::parse(&data).expect("it is valid").commands().next() {
        Some(Ok(Command::RaiseLevel(raise))) => Some(raise.members),
        _ => None,
    }
}

#[test]
fn level_rises_to_the_floor_with_a_majority_that_supports_the_floor() {
    let new = FeatureLevels::SUPPORTED.max;
    assert_eq!(raise_with(&[new]), None);
    assert_eq!(raise_with(&[new, LEVEL_3, LEVEL_3]), None);
    assert_eq!(raise_with(&[new, new]), Some([NodeId(1), NodeId(2)].into()));
    assert_eq!(raise_with(&[new, LEVEL_3, new]), Some([NodeId(1), NodeId(3)].into()));
}
