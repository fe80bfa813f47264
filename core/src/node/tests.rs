//! One node by itself, told by hand what a cluster of three would tell it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::{Input, Node, NodeConfig, start};
use crate::ask::{Rejection, Reply, Request};
use crate::consensus::{Body, Envelope, Membership, RaftMessage, SnapshotMeta, SnapshotPiece};
use crate::effect::{Effect, Note};
use crate::id::{ClusterId, GroupId, Incarnation, NodeId, Ticket};
use crate::log::Recovered;
use crate::machine::{Machine as _, Outbox};
use crate::pass::{Pass, Role};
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

/// Node 1, which follows node 2.
struct Follower {
    node: Node,
    now: Now,
}

impl Follower {
    fn new() -> Self {
        let formed = Some((CLUSTER, VOTERS.to_vec()));
        let disk =
            Recovered { life: 1, incarnation: Incarnation(11), formed, ..Recovered::default() };
        let now = Now { mono: Instant::from_micros(1), wall: Timestamp::from_seconds(1_000) };
        Self { node: Node::new(config(), disk), now }
    }

    fn tell(&mut self, input: Input) -> Vec<Effect> {
        let mut out = Outbox::new();
        self.node.step(self.now, input, &mut out);
        out.drain().collect()
    }

    fn hear(&mut self, body: Body) -> Vec<Effect> {
        let (group, cluster) = (GroupId(1), Some(CLUSTER));
        let envelope =
            Envelope { group, cluster, from: VOTERS[1], to: NodeId(1), body, vitals: None };
        self.tell(Input::Peer(envelope.into()))
    }

    /// The leader says that the state at `index` is there.
    fn hear_of(&mut self, index: u64) {
        let members = Membership::founded(&VOTERS);
        let snapshot = Some(SnapshotMeta { index, term: TERM, members });
        let kind = MSG_SNAPSHOT;
        let word = RaftMessage { kind, term: TERM, snapshot, ..RaftMessage::default() };
        self.hear(Body::Raft([word].into()));
    }

    fn notes(&mut self, input: Input) -> Vec<Note> {
        let note = |effect| if let Effect::Note(note) = effect { Some(note) } else { None };
        self.tell(input).into_iter().filter_map(note).collect()
    }
}

/// The state after `index` empty entries, in two pieces.
fn snapshot(index: u64) -> [Body; 2] {
    let mut state = start::new_state(&config(), &VOTERS);
    for next in 1..=index {
        state.apply(next, &[], &mut Changes::default()).expect("it says nothing");
    }
    state.begin_snapshot();
    let all = state.step_snapshot(usize::MAX).expect("it walks");
    assert!(all.done);
    let half = all.data.len() / 2;
    let piece = |offset: usize, data: Bytes, last| {
        Body::Snapshot(SnapshotPiece { index, term: TERM, offset: offset as u64, data, last })
    };
    [piece(0, all.data.slice(..half), false), piece(half, all.data.slice(half..), true)]
}

#[test]
fn a_snapshot_is_installed_before_the_first_piece_of_the_next_one() {
    let mut follower = Follower::new();
    for piece in snapshot(5) {
        follower.hear(piece);
    }
    assert!(follower.tell(Input::Flush).contains(&Effect::SnapshotFinish { index: 5 }));
    follower.hear_of(5);
    // In one turn its file is in place, and the leader, which was not answered in time, begins again
    // with what it has by now.
    follower.tell(Input::SnapshotSaved { index: 5 });
    let [first, rest] = snapshot(9);
    follower.hear(first);
    assert!(follower.notes(Input::Flush).contains(&Note::SnapshotInstalled { index: 5 }));
    assert_eq!(follower.node.state().applied_index(), 5);
    follower.hear(rest);
    assert!(follower.tell(Input::Flush).contains(&Effect::SnapshotFinish { index: 9 }));
}

#[test]
fn a_damaged_snapshot_is_aborted_and_leaves_the_state() {
    let mut follower = Follower::new();
    let [first, _] = snapshot(5);
    let [_, rest] = snapshot(6);
    let Body::Snapshot(rest) = rest else { panic!("a piece") };
    follower.hear(first);
    follower.hear(Body::Snapshot(SnapshotPiece { index: 5, ..rest }));
    let effects = follower.tell(Input::Flush);
    assert!(effects.contains(&Effect::SnapshotAbort { index: 5 }), "{effects:?}");
    assert!(!effects.contains(&Effect::SnapshotFinish { index: 5 }), "{effects:?}");
    assert_eq!(follower.node.state().applied_index(), 0);
}

#[test]
fn a_node_whose_state_is_wrong_answers_only_what_is_asked_of_itself() {
    let mut follower = Follower::new();
    follower.node.diverge(7, &mut Outbox::new());
    let ask = |request| Input::Ask { ticket: Ticket(1), request, by: None };
    let stale = follower.tell(ask(Request::Queues { stale: true }));
    let refused = Reply::Rejected(Rejection::NoLeader);
    assert_eq!(stale, [Effect::Answer { ticket: Ticket(1), reply: refused }]);
    let [Effect::Answer { reply: Reply::Cluster(_), .. }] =
        &follower.tell(ask(Request::Cluster))[..]
    else {
        panic!("it tells how it is")
    };
}

#[test]
fn a_reader_without_a_leader_is_told_so_when_its_patience_ends() {
    let mut follower = Follower::new();
    let request = Request::Queues { stale: false };
    follower.tell(Input::Ask { ticket: Ticket(1), request, by: None });
    let refused = Effect::Answer { ticket: Ticket(1), reply: Reply::Rejected(Rejection::NoLeader) };
    follower.now.mono = follower.now.mono + Duration::from_millis(2_900);
    assert!(!follower.tell(Input::Flush).contains(&refused));
    follower.now.mono = follower.now.mono + Duration::from_millis(100);
    assert!(follower.tell(Input::Flush).contains(&refused));
}

#[test]
fn a_node_that_has_halted_says_nothing_more() {
    let mut follower = Follower::new();
    follower.hear_of(5);
    let reason = "this node refuses to go on".into();
    follower.node.halt(reason, &mut Outbox::new());
    assert_eq!(follower.tell(Input::Flush), []);
    assert_eq!(follower.node.next_deadline(), None);
}

/// The entry that took a pass back may be on its disk and not be known to be committed.
#[test]
fn a_leader_that_has_not_woken_takes_nothing_where_passes_are_asked_for() {
    let mut follower = Follower::new();
    follower.node.lead(follower.now, 2);
    let claim = Request::Claim { request: "r".into(), content: 1 };
    let ask = || Input::Ask { ticket: Ticket(1), request: claim.clone(), by: None };
    assert_eq!(follower.tell(ask()), [], "it waits until the leader wakes");
    let made_at = Timestamp::default();
    let (kinds, queues) = (Vec::new(), Vec::new());
    let pass = Pass {
        hash: [1; 32],
        role: Role::Submit,
        kinds,
        queues,
        inside: false,
        made_at,
        until: None,
    };
    let mut entry = EntryBuilder::new(1, made_at);
    entry.push(&Command::Pass { name: "ci", pass: Some(Box::new(pass)) });
    follower.node.state.apply(1, &entry.finish(), &mut Changes::default()).expect("it is ours");
    let refused = Effect::Answer { ticket: Ticket(1), reply: Reply::Rejected(Rejection::NoLeader) };
    assert_eq!(follower.tell(ask()), [refused]);
}

/// A cluster of one, which leads.
fn sole() -> Follower {
    let config = NodeConfig::new(NodeId(1), alloc::vec![NodeId(1)], Incarnation(11), 1);
    let disk = Recovered { life: 1, incarnation: Incarnation(11), ..Recovered::default() };
    let mut sole = Follower { node: Node::new(config, disk), ..Follower::new() };
    (0..50).for_each(|_| _ = turn(&mut sole));
    sole
}

/// One turn, whose writes are durable for the next: how many callers it answers, and whether it writes.
fn turn(sole: &mut Follower) -> (usize, bool) {
    sole.now.mono = sole.now.mono + crate::limits::TICK;
    let (mut answers, mut writes) = (0, false);
    for effect in sole.tell(Input::Flush) {
        answers += usize::from(matches!(effect, Effect::Answer { .. }));
        if let Effect::Persist(persist) = effect {
            sole.tell(Input::Persisted { n: persist.n });
            writes = true;
        }
    }
    (answers, writes)
}

fn task(id: &str, cron: Option<&str>) -> crate::spec::NewTask {
    let draft = crate::spec::Draft { id, kind: "a", cron, ..Default::default() };
    draft.check().expect("it is legal")
}

#[test]
fn changes_that_ask_a_calendar_take_several_turns_of_which_each_brings_the_next() {
    let mut sole = sole();
    let request = Request::Submit(alloc::vec![task("night", Some("0 0 * * *"))]);
    sole.tell(Input::Ask { ticket: Ticket(0), request, by: None });
    (0..3).for_each(|_| _ = turn(&mut sole));
    for ticket in (1..=80).map(Ticket) {
        let (from, to) = (Timestamp::default(), Timestamp::MAX);
        let range = Some(crate::ask::Stretch { from, to, parallel: 1, dry_run: true });
        let request = Request::Backfill { id: "night".into(), range, request: None, retry: false };
        sole.tell(Input::Ask { ticket, request, by: None });
    }
    let turns = [(); 3].map(|()| turn(&mut sole));
    assert_eq!((turns[0], turns[1], turns[2].0), ((32, true), (32, true), 16));
}

#[test]
fn a_batch_of_calendars_takes_several_turns_and_keeps_no_plain_task_waiting() {
    let mut sole = sole();
    let batch = (0..300).map(|n| task(&alloc::format!("{n}"), Some("* 2 * 3 0L; 0 0 * * *")));
    for (ticket, tasks) in [(1, batch.collect()), (2, alloc::vec![task("plain", None)])] {
        sole.tell(Input::Ask { ticket: Ticket(ticket), request: Request::Submit(tasks), by: None });
    }
    let live = [(); 7].map(|()| {
        turn(&mut sole);
        sole.node.state().live_tasks()
    });
    assert_eq!(live, [0, 65, 129, 193, 257, 301, 301]);
    let serial = |id: &str| sole.node.state().find(id).map(|task| task.serial);
    assert!((0..300).map(|n| serial(&alloc::format!("{n}"))).is_sorted());
}
