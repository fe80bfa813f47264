//! L11: the cluster status that a node reports follows from what has reached it.

use std::time::Duration;

use dtask_core::api::{ClusterView, NodeView};
use dtask_core::consensus::RaftRole;
use dtask_core::id::NodeId;
use dtask_core::member::LEVEL_FLOOR;
use dtask_core::time::Instant;

use super::history::HistoryWriter;
use super::peers::{FRESH, Peer, Peers, SYNC_MAX};
use super::{NodeTurn, Timeline, millis};
use crate::check::{Verdict, Violation, hold};

#[derive(Debug, Default)]
pub(super) struct Status {
    checked_at: Instant,
    /// The applied index during the current leadership, by the clock and by the run time.
    applied: (Timeline<Instant>, Timeline<Duration>),
}

impl Status {
    /// Checks the status if `is_wanted`, and at least once a second. Returns it if so.
    pub(super) fn check_turn(
        &mut self,
        turn: &NodeTurn<'_>,
        is_wanted: bool,
        peers: &Peers,
        history: &HistoryWriter,
    ) -> Result<Option<ClusterView>, Violation> {
        let (now, applied) = (turn.now.mono, turn.node.state().applied_index());
        if turn.node.is_leading() {
            self.applied.0.record(now, applied);
            self.applied.1.record(turn.ran, applied);
        } else {
            self.applied = Default::default();
        }
        if !is_wanted && now.since(self.checked_at) < millis(1_000) {
            return Ok(None);
        }
        self.checked_at = now;
        let view = turn.node.cluster_view();
        history.check_status(turn, &view)?;

        let (waited, last) = (peers.syncs.waited(now), peers.syncs.last);
        let hangs = Some(waited).filter(|waited| *waited >= FRESH);
        let next = last.into_iter().skip(1).chain([waited]).min();
        let sync = hangs.or(last.into_iter().min().max(next)).filter(|it| *it > SYNC_MAX);
        let reported = view.slow_sync_ms;
        hold!(
            "L11",
            reported == sync.map(|it| it.as_millis() as u64),
            "a sync of {reported:?} ms is reported, not {sync:?}"
        );
        // A learner never campaigns, so it names no leader that has fallen silent.
        let members = turn.node.consensus().members();
        let is_voter = members.voters().any(|id| id == view.node);
        let silence = turn.role.leader.and_then(|id| peers.known.get(&id)?.silence(turn.now));
        let leader = turn.role.leader.filter(|_| is_voter || silence.is_none_or(|it| it <= FRESH));
        // P15.4: below the floor, only the list of nodes shows Raft's leader.
        let named = leader.filter(|_| turn.node.state().level() >= LEVEL_FLOOR);
        hold!("L11", view.leader == named, "the leader is {named:?}, not {:?}", view.leader);
        let lists_all =
            members.nodes.is_empty() || members.ids().eq(view.nodes.iter().map(|it| it.id));
        hold!("L11", lists_all, "{:?} are listed for {members:?}", view.nodes);
        view.nodes.iter().try_for_each(|it| self.check_member(turn, peers, (&view, leader), it))?;
        Ok(Some(view))
    }

    fn check_member(
        &self,
        turn: &NodeTurn<'_>,
        peers: &Peers,
        (view, leader): (&ClusterView, Option<NodeId>),
        member: &NodeView,
    ) -> Verdict {
        let (now, id, unknown) = (turn.now, member.id, Peer::default());
        let (is_own, peer) = (id == view.node, peers.known.get(&id).unwrap_or(&unknown));
        let role = match view.members.get(id) {
            _ if leader == Some(id) => RaftRole::Leader,
            _ if is_own => turn.role.role,
            Some(place) if !place.votes => RaftRole::Learner,
            _ => RaftRole::Follower,
        };
        let configured = turn.config.peers.iter().find(|(peer, _)| *peer == id).map(|it| &*it.1);
        let logged = turn.node.state().addresses(id).map(|(grpc, _)| grpc);
        let grpc = logged.or(is_own.then_some(&turn.config.addresses.grpc)).or(configured);
        let mut offsets: Vec<i64> = peers.offsets(now).chain([0]).collect();
        offsets.sort_unstable();
        let offset = if is_own { Some(0) } else { peer.offset(now) };
        let offset = offset.map(|it| (it - offsets[(offsets.len() - 1) / 2]) / 1_000);
        // A node forgets silent peers that are not members yet.
        let recent = |silence: Option<u64>| silence.filter(|ms| millis(*ms) < FRESH);
        let silence = peer.silence(now).map(|it| it.as_millis() as u64);
        hold!(
            "L11",
            (member.role, &*member.grpc, member.clock_offset_ms, recent(member.silent_ms))
                == (role, grpc.unwrap_or_default(), offset, recent(silence))
                && !(member.diverged && turn.world.is_sound),
            "{member:?} should be a {role:?} at {grpc:?}, {offset:?} ms ahead and silent for \
             {silence:?} ms"
        );
        if is_own || turn.role.role != RaftRole::Leader {
            let is_blank = member.alive == is_own.then_some(true) && !member.behind;
            hold!("L11", is_blank, "node {} cannot know {member:?}", view.node);
            return Ok(());
        }
        let matched = if peer.acknowledged.0 == view.term { peer.acknowledged.1 } else { 0 };
        let is_responsive =
            peer.silence(now).is_some_and(|it| it <= millis(1_000)) && peer.offset(now).is_some();
        let has_answered = peer.answered_at.is_some_and(|at| now.mono.since(at) < millis(450));
        let has_spoken = peer.spoke_at.is_some_and(|at| turn.ran - at < millis(700));
        let alive = Some(is_responsive || has_answered)..=Some(is_responsive || has_spoken);
        let long_ago = turn.ran.checked_sub(2 * FRESH + millis(300));
        let behind = long_ago.is_some_and(|then| matched < self.applied.1.at(then))
            ..=matched < self.applied.0.at(now.mono - FRESH);
        hold!(
            "L11",
            member.match_index == Some(matched)
                && alive.contains(&member.alive)
                && behind.contains(&member.behind),
            "{member:?} has acknowledged entry {matched}; alive: {alive:?}, behind: {behind:?}"
        );
        Ok(())
    }
}
