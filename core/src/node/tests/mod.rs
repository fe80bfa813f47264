//! Tests of a single node, whose peers and host are played by the test.

mod fairness;
mod floor;
mod samples;
mod snapshots;
mod turn;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Input, Node, NodeConfig};
use crate::api::{Mutation, Rejection, Reply, Request};
use crate::consensus::{Envelope, EnvelopeBody, Membership, RaftMessage, SnapshotMeta};
use crate::effect::{Effect, HaltCause, LogEvent};
use crate::grant::{Role, TokenGrant};
use crate::id::{ClusterId, GroupId, Incarnation, NodeId, Ticket};
use crate::log::Recovered;
use crate::machine::{Machine as _, Outbox};
use crate::spec::{NewTask, TaskDraft};
use crate::state::command::entry::EntryBuilder;
use crate::state::{Changes, Command};
use crate::time::{Instant, Now, Timestamp};

const VOTERS: [(NodeId, Incarnation); 3] =
    [(NodeId(1), Incarnation(11)), (NodeId(2), Incarnation(12)), (NodeId(3), Incarnation(13))];
const CLUSTER: ClusterId = ClusterId(5);
/// raft-rs's number of `MsgSnapshot`.
const MSG_SNAPSHOT: u8 = 7;
const TERM: u64 = 1;

fn config() -> NodeConfig {
    NodeConfig::new(NodeId(1), VOTERS.map(|(id, _)| id).to_vec(), Incarnation(11), 1)
}

/// Node 1 with a manual clock. `new` makes it a follower in a cluster of 3.
struct TestNode {
    node: Node,
    now: Now,
}

fn task(id: &str, cron: Option<&str>) -> NewTask {
    TaskDraft { id, kind: "a", cron, ..TaskDraft::default() }.check().expect("the task is valid")
}

impl TestNode {
    fn new() -> Self {
        let formed = Some((CLUSTER, VOTERS.to_vec()));
        let disk = Recovered {
            boot_count: 1,
            incarnation: Incarnation(11),
            formed,
            ..Recovered::default()
        };
        let now = Now { mono: Instant::from_micros(1), wall: Timestamp::from_seconds(1_000) };
        Self { node: Node::new(config(), disk), now }
    }

    /// The leader of a single-node cluster.
    fn leading(change: impl FnOnce(&mut NodeConfig)) -> Self {
        let mut config = NodeConfig::new(NodeId(1), alloc::vec![NodeId(1)], Incarnation(11), 1);
        change(&mut config);
        let disk =
            Recovered { boot_count: 1, incarnation: Incarnation(11), ..Recovered::default() };
        let mut sole = Self { node: Node::new(config, disk), ..Self::new() };
        sole.turns(50);
        sole
    }

    /// Runs `count` turns, and acknowledges each write before the next turn.
    fn turns(&mut self, count: usize) -> Vec<Effect> {
        let mut all = Vec::new();
        for _ in 0..count {
            self.now.mono = self.now.mono + crate::limits::TICK;
            for effect in self.step(Input::Flush) {
                if let Effect::Persist(persist) = &effect {
                    self.step(Input::Persisted { n: persist.n });
                }
                all.push(effect);
            }
        }
        all
    }

    fn send_request(&mut self, ticket: u64, request: Request) -> Vec<Effect> {
        self.step(Input::Request { ticket: Ticket(ticket), request, by: Default::default() })
    }

    fn submit(&mut self, ticket: u64, id: &str) {
        self.send_request(ticket, Request::Submit(alloc::vec![task(id, None)]));
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut out = Outbox::new();
        self.node.step(self.now, input, &mut out);
        out.drain().collect()
    }

    fn receive(&mut self, body: EnvelopeBody) -> Vec<Effect> {
        let (group, cluster) = (GroupId(1), Some(CLUSTER));
        let envelope =
            Envelope { group, cluster, from: VOTERS[1], to: NodeId(1), body, vitals: None };
        self.step(Input::Peer(envelope.into()))
    }

    /// Delivers the leader's `MsgSnapshot` for `index`.
    fn receive_snapshot_message(&mut self, index: u64) {
        let members = Membership::from_founders(&VOTERS);
        let snapshot = Some(SnapshotMeta { index, term: TERM, members });
        let kind = MSG_SNAPSHOT;
        let word = RaftMessage { kind, term: TERM, snapshot, ..RaftMessage::default() };
        self.receive(EnvelopeBody::Raft([word].into()));
    }

    fn log_events(&mut self, input: Input) -> Vec<LogEvent> {
        let note = |effect| if let Effect::Note(note) = effect { Some(note) } else { None };
        self.step(input).into_iter().filter_map(note).collect()
    }
}

#[test]
fn diverged_node_serves_only_its_cluster_view() {
    let mut follower = TestNode::new();
    follower.node.diverge(7, &mut Outbox::new());
    let ask = |request| Input::Request { ticket: Ticket(1), request, by: Default::default() };
    let stale = follower.step(ask(Request::Queues { only: None, stale: true }));
    let refused = Reply::Rejected(Rejection::NoLeader);
    assert_eq!(stale, [Effect::Reply { ticket: Ticket(1), reply: refused }]);
    let [Effect::Reply { reply: Reply::Cluster(_), .. }] =
        &follower.step(ask(Request::Cluster))[..]
    else {
        panic!("expected the cluster view")
    };
}

#[test]
fn read_without_a_leader_times_out() {
    let mut follower = TestNode::new();
    let request = Request::Queues { only: None, stale: false };
    follower.step(Input::Request { ticket: Ticket(1), request, by: Default::default() });
    let refused = Effect::Reply { ticket: Ticket(1), reply: Reply::Rejected(Rejection::NoLeader) };
    follower.now.mono = follower.now.mono + Duration::from_millis(2_900);
    assert!(!follower.step(Input::Flush).contains(&refused));
    follower.now.mono = follower.now.mono + Duration::from_millis(100);
    assert!(follower.step(Input::Flush).contains(&refused));
}

#[test]
fn halted_node_emits_nothing() {
    let mut follower = TestNode::new();
    follower.receive_snapshot_message(5);
    let reason = "this node refuses to go on".into();
    follower.node.halt(HaltCause::Damage, reason, &mut Outbox::new());
    assert_eq!(follower.step(Input::Flush), []);
    assert_eq!(follower.node.next_deadline(), None);
}

/// An entry that revokes a token may be on the node's disk without being known as committed.
#[test]
fn new_leader_refuses_writes_until_grants_are_current() {
    let mut follower = TestNode::new();
    follower.node.state.raise_to_floor();
    follower.node.become_leader(follower.now, 2);
    let claim = Request::Mutate(Mutation::Claim { request: "r".into(), content: 1 });
    let ask =
        || Input::Request { ticket: Ticket(1), request: claim.clone(), by: Default::default() };
    assert_eq!(follower.step(ask()), [], "it waits until the leader wakes");
    let created_at = Timestamp::default();
    let (kinds, queues) = (Vec::new(), Vec::new());
    let pass = TokenGrant {
        hash: [1; 32],
        role: Role::Submit,
        kinds,
        queues,
        namespaced: false,
        created_at,
        expires_at: None,
        former: Vec::new(),
        children: false,
        session: None,
    };
    let mut entry = EntryBuilder::new(1, created_at);
    entry.push(&Command::SetGrant { name: "ci", grant: Some(Box::new(pass)) });
    follower
        .node
        .state
        .apply(1, &entry.finish(), &mut Changes::default())
        .expect("the level is supported");
    let refused = Effect::Reply { ticket: Ticket(1), reply: Reply::Rejected(Rejection::NoLeader) };
    assert_eq!(follower.step(ask()), [refused]);
}
