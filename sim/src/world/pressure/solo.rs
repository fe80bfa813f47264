//! A leader and its state without Raft or checkers. Every proposal is applied at once, and time
//! advances only to the leader's own deadlines, so no Raft tick hides a missing one. A script can
//! also commit what another binary would have proposed, and inspect the leader's memory.

use std::time::Duration;

use dtask_core::api::{Mutation, Reply, Requester};
use dtask_core::effect::Effect;
use dtask_core::frame::{Assignment, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{ClusterId, IndexKey, NodeId, SessionId, Ticket};
use dtask_core::leader::requests::admission::{PendingMutation, Submission};
use dtask_core::leader::{EntryId, HistoryPacing, Leader, LeaderConfig};
use dtask_core::limits;
use dtask_core::machine::Outbox;
use dtask_core::member::{FeatureLevels, NodeInfo};
use dtask_core::spec::{AttemptOutcome, NewTask};
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::{Changes, Command, RaiseLevel, State};
use dtask_core::time::{Instant, Now, Timestamp};

use super::rig::report;
use crate::check::{Verdict, Violation, hold};

/// Midnight UTC, at which every script begins.
pub(super) const START: Timestamp = Timestamp::from_seconds(20_000 * 86_400);
/// The most turns at one time.
const TURNS_MAX: usize = 100;

pub(super) struct Solo {
    pub leader: Leader,
    pub state: State,
    pub now: Now,
    /// Every attempt that the leader has sent, with its time.
    pub starts: Vec<(Timestamp, Assignment)>,
    pub effects: Vec<Effect>,
    out: Outbox<Effect>,
}

fn new_leader(now: Now) -> Leader {
    let config = LeaderConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        member: NodeInfo::default(),
        heartbeat: limits::LEASE_HEARTBEAT,
        inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
        delivery_bytes_max: usize::MAX,
        outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
        finished_kept: 0,
        history_pacing: HistoryPacing::DEFAULT,
    };
    Leader::new(config, 1, now)
}

impl Solo {
    pub(super) fn start() -> Result<Self, Violation> {
        let (now, state) =
            (Now { mono: Instant::default(), wall: START }, State::new(IndexKey([1; 16])));
        let (starts, effects, out) = Default::default();
        let mut solo = Self { leader: new_leader(now), state, now, starts, effects, out };
        let (node, levels) = (NodeId(1), FeatureLevels::SUPPORTED);
        solo.commit(|it| it.push(&Command::SetAddresses { node, grpc: "n1:1", http: "", levels }))?;
        for to in solo.state.level() + 1..=levels.max {
            let raise = RaiseLevel { to, release: "", members: vec![node] };
            solo.commit(|it| it.push(&Command::RaiseLevel(raise)))?;
        }
        solo.elect().map(|()| solo)
    }

    /// Replaces the leader with a new one.
    pub(super) fn elect(&mut self) -> Verdict {
        self.leader = new_leader(self.now);
        self.leader.wake(self.now, &self.state, &mut self.out);
        self.settle()
    }

    /// Applies an entry that this leader has not proposed.
    pub(super) fn commit(&mut self, fill: impl FnOnce(&mut EntryBuilder) -> u32) -> Verdict {
        let mut entry = EntryBuilder::new(self.state.level(), self.now.wall);
        fill(&mut entry);
        self.apply(&entry.finish())
    }

    /// Removes the finished tasks and runs from memory, as if history had stored them.
    pub(super) fn evict(&mut self) -> Verdict {
        let (stored, changes) = (self.state.stored(), self.state.changes());
        (stored..changes).step_by(500).try_for_each(|from| {
            let through = changes.min(from + 500);
            self.commit(|it| it.push(&Command::HistoryStored { epoch: 1, through }))
        })
    }

    pub(super) fn submit(&mut self, tasks: impl IntoIterator<Item = NewTask>) -> Verdict {
        let submission = Submission { tasks: Vec::from_iter(tasks), retry: false };
        self.leader.submit(Ticket(0), submission, Requester::default(), &self.state, &mut self.out);
        self.settle()
    }

    /// Sends a mutation, and returns its reply.
    pub(super) fn mutate(&mut self, mutation: Mutation) -> Result<Reply, Violation> {
        let pending = PendingMutation { ticket: Ticket(0), mutation, confirmed: true, by: None };
        self.leader.mutate(pending.clone(), &self.state, &mut self.out);
        let before = self.effects.len();
        self.settle()?;
        let reply = self.effects.drain(before..).find_map(|effect| match effect {
            Effect::Reply { reply, .. } => Some(reply),
            _ => None,
        });
        reply.ok_or_else(|| Violation::new("L15", format!("{pending:?} gets no reply")))
    }

    /// Opens the session that has the number of the worker's instance. A second call closes it.
    pub(super) fn greet(&mut self, hello: Hello) -> Verdict {
        self.send(SessionId(hello.instance.0), WorkerFrame::Hello(hello))
    }

    pub(super) fn send(&mut self, session: SessionId, frame: WorkerFrame) -> Verdict {
        self.leader.on_confirmed_frame(self.now, session, frame, &self.state, &mut self.out);
        self.settle()
    }

    /// Reports the success of an attempt.
    pub(super) fn finish(&mut self, attempt: &Assignment) -> Verdict {
        let Some(open) = self.state.open_attempt(attempt.token) else { return Ok(()) };
        let reports = vec![report(attempt.token, AttemptOutcome::Succeeded)];
        self.send(SessionId(open.instance.0), WorkerFrame::Reports(reports))
    }

    /// Lets time pass without a turn, as in a paused process.
    pub(super) fn skip(&mut self, span: Duration) {
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall + span };
    }

    /// Lets time pass, with a turn at each deadline.
    pub(super) fn run_for(&mut self, span: Duration) -> Verdict {
        let (end, mut at_once) = (self.now.mono + span, 0);
        while let Some(deadline) = self.leader.next_deadline(self.now, &self.state)
            && let sleep = deadline.sleep_from(self.now)
            && self.now.mono + sleep <= end
        {
            at_once = if sleep.is_zero() { at_once + 1 } else { 0 };
            hold!("B4", at_once < TURNS_MAX, "the leader spins on {deadline:?}");
            self.skip(sleep);
            self.settle()?;
        }
        self.skip(end.since(self.now.mono));
        Ok(())
    }

    /// Runs turns until the leader has nothing more to propose.
    fn settle(&mut self) -> Verdict {
        for _ in 0..TURNS_MAX {
            let applied = self.state.applied_index();
            self.leader.plan(self.now, &self.state, &mut Vec::new(), &mut self.out);
            while let Some(data) = self.leader.next_proposal() {
                self.leader.on_proposed(1, self.state.applied_index() + 1);
                self.apply(&data)?;
            }
            self.leader.end_turn(self.now, &self.state, &mut self.out);
            for effect in self.out.drain() {
                match effect {
                    Effect::ToWorker { frame: LeaderFrame::Open(attempts), .. } => {
                        self.starts.extend(attempts.into_iter().map(|it| (self.now.wall, it)));
                    }
                    effect => self.effects.push(effect),
                }
            }
            if self.state.applied_index() == applied {
                return Ok(());
            }
        }
        Err(Violation::new("B4", "the leader does not stop proposing"))
    }

    fn apply(&mut self, data: &[u8]) -> Verdict {
        let (index, mut changes) = (self.state.applied_index() + 1, Changes::default());
        let is_applied = self.state.apply(index, data, &mut changes).is_ok();
        hold!("S24", is_applied, "entry {index} exceeds the feature level");
        let entry = EntryId { term: 1, index };
        self.leader.on_applied(self.now, entry, &self.state, &changes, &mut self.out);
        Ok(())
    }
}
