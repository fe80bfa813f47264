//! L15: a running node replies to every request within a time limit, whatever faults surround it.
//! One client has no timeouts, so a lost reply would block it forever.

use std::collections::BTreeMap;

use dtask_core::api::{Mutation, Request};
use dtask_core::id::{RunNumber, Ticket};
use dtask_core::spec::Schedule;

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::event::SimEvent;
use super::trace::Probe;
use crate::check::ledger::Ledger;
use crate::check::{Verdict, hold};

/// L15's time limit for a read, and for a wait after its task has finished. The node waits 3 s for
/// its peers by a clock that may be slow, and needs one more event-loop iteration.
const READ_MICROS: u64 = 4_000_000;
/// L15's time limit for a write, which may wait for several slow syncs and for a leader to notice
/// that it was deposed.
const CHANGE_MICROS: u64 = 20_000_000;
/// The mean time between requests of the client without timeouts.
const THINK_MICROS: u64 = 1_500_000;

/// The requests that nodes have received and not yet replied to.
#[derive(Debug, Default)]
pub struct PendingReplies {
    on_request: BTreeMap<(usize, Ticket), PendingReply>,
}

#[derive(Debug)]
struct PendingReply {
    since: u64,
    what: ReplyKind,
}

#[derive(Debug)]
enum ReplyKind {
    Read,
    Change,
    /// A wait for a task or one of its runs to finish.
    End {
        id: Box<str>,
        run: Option<RunNumber>,
        /// The log's length and the time when it first showed the end.
        over: Option<(u64, u64)>,
    },
}

impl ReplyKind {
    fn id(&self) -> Option<&str> {
        match self {
            Self::End { id, .. } => Some(id),
            Self::Read | Self::Change => None,
        }
    }
}

impl PendingReplies {
    pub fn on_request(&mut self, at: u64, node: usize, ticket: Ticket, request: &Request) {
        let what = match request {
            Request::Wait { id, run } => ReplyKind::End { id: id.clone(), run: *run, over: None },
            Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Queues { .. }
            | Request::Workers
            | Request::Troubles
            | Request::Settings { .. }
            | Request::Calendars { .. }
            | Request::Cluster
            | Request::Barrier => ReplyKind::Read,
            Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Mutate(
                Mutation::Cancel { .. }
                | Mutation::Claim { .. }
                | Mutation::Trigger { .. }
                | Mutation::Delete { .. }
                | Mutation::Update { .. }
                | Mutation::Pause { .. }
                | Mutation::Resume { .. }
                | Mutation::Backfill { .. }
                | Mutation::SetQueuePause { .. }
                | Mutation::SkipAhead
                | Mutation::Erase { .. }
                | Mutation::SendEvent(_)
                | Mutation::SetCalendar(_)
                | Mutation::UpdateSettings(_),
            )
            | Request::Dismiss { .. }
            | Request::Mutate(Mutation::SetQueueLimits { .. })
            | Request::Transfer { .. }
            | Request::Mutate(Mutation::SetTokenGrant { .. }) => ReplyKind::Change,
            // These can wait indefinitely for a quorum, a disk or output.
            Request::Members(_)
            | Request::Backup
            | Request::Follow { .. }
            | Request::Results(_) => return,
        };
        self.on_request.insert((node, ticket), PendingReply { since: at, what });
    }

    /// Removes a request that was replied to or abandoned, and returns since when the node had it.
    pub fn on_done(&mut self, node: usize, ticket: Ticket) -> Option<u64> {
        self.on_request.remove(&(node, ticket)).map(|it| it.since)
    }

    /// The node, the ticket and the arrival of each request that does not wait for a task, and
    /// whether it is a write.
    pub fn reads_and_writes(&self) -> impl Iterator<Item = (usize, Ticket, u64, bool)> {
        let pending = self.on_request.iter().filter(|(_, it)| it.what.id().is_none());
        pending.map(|(&(node, ticket), it)| {
            (node, ticket, it.since, matches!(it.what, ReplyKind::Change))
        })
    }

    /// Removes the requests of a node that died.
    pub fn on_crash(&mut self, node: usize) {
        self.on_request.retain(|(other, _), _| *other != node);
    }

    /// Restarts the time limits of a node that was paused until now.
    pub fn on_resume(&mut self, at: u64, node: usize) {
        for (_, asked) in self.on_request.iter_mut().filter(|((other, _), _)| *other == node) {
            asked.since = at;
            if let ReplyKind::End { over: Some((_, since)), .. } = &mut asked.what {
                *since = at;
            }
        }
    }
}

impl World {
    /// Checks L15, in both the safety and the liveness phase.
    pub(super) fn l15_requests_get_replies(&mut self) -> Verdict {
        let commits = self.majority_keeps_up();
        let (at, ledger, len) = (self.at, self.chain.ledger(), self.chain.len());
        for ((node, ticket), asked) in &mut self.response_times.on_request {
            let host = &self.nodes[*node];
            if host.paused_until > at {
                continue;
            }
            let (since, bound) = match &mut asked.what {
                ReplyKind::Read => (asked.since, READ_MICROS),
                // Nothing can commit, for example while one node is dead and another receives a
                // large snapshot.
                ReplyKind::Change if !commits => {
                    asked.since = at;
                    continue;
                }
                ReplyKind::Change => (asked.since, CHANGE_MICROS),
                ReplyKind::End { id, run, over } => {
                    // The id may have been deleted and resubmitted before the node saw the request.
                    *over = has_ended(ledger, id, *run).then(|| over.unwrap_or((len, at)));
                    match over {
                        Some((len, since)) if host.applied >= *len => (*since, READ_MICROS),
                        Some((_, since)) => {
                            *since = at;
                            continue;
                        }
                        None => continue,
                    }
                }
            };
            hold!(
                "L15",
                at - since <= bound,
                "node {} has not replied to request {ticket} for {} us: {:?}; the log says {:?}",
                node + 1,
                at - since,
                asked.what,
                asked.what.id().map(|id| ledger.find(id))
            );
        }
        Ok(())
    }

    /// Sends the next request of the client without timeouts.
    pub(super) fn step_client_without_timeout(&mut self) {
        let who = self.clients.len() - 1;
        let others = self.config.load.clients as u64;
        let rng = &mut self.clients[who].rng;
        let think = super::config::around(rng, THINK_MICROS);
        let (other, pick, what) = (rng.below(others) as usize, rng.next_u64(), rng.below(10));
        let run = rng.chance(1, 3).then(|| RunNumber(1 + rng.below(3) as u32));
        self.agenda.push(self.at + 1 + think, SimEvent::ClientStep(who));
        if what < 2 {
            return self.wait_on_every_node(who);
        }
        let known = &self.clients[other].known;
        let id = known.get(pick as usize % known.len().max(1)).map(|task| task.id.clone());
        let request = match (what, id) {
            (0..=4, Some(id)) => Request::Wait { id, run },
            (5, Some(id)) => Request::Task { id, stale: false },
            (6, Some(id)) => Request::Attempts { id, with_output: None, stale: false },
            (7, _) => Request::Barrier,
            (8, _) => {
                let (ids, filter) = (None, Box::default());
                Request::Tasks { ids, filter, cursor: 0, limit: 10, stale: false }
            }
            (9, _) => Request::Submit(vec![self.draw_task(who, Schedule::Now)]),
            _ => Request::Workers,
        };
        self.probes.hit(Probe::PatientCaller);
        self.send_request(who, request, Purpose::NoTimeout, 0);
    }

    /// Waits on every node for a running task. A node that then falls behind has a waiter whose
    /// task finishes in the part of the log that a snapshot replaces.
    fn wait_on_every_node(&mut self, who: usize) {
        let running = self.chain.ledger().unfinished().filter(|(_, run)| run.open.is_some());
        let Some(id) = running.last().map(|(_, run)| run.id.clone()) else { return };
        for node in 0..self.nodes.len() {
            let request = Request::Wait { id: id.clone(), run: None };
            self.call(ClientCall::new(who, Purpose::NoTimeout, request, node, self.at), None);
        }
    }
}

/// Whether the log shows that the wait is over. A deleted and resubmitted id names several tasks,
/// and the client may be waiting for one that is still stopping.
fn has_ended(ledger: &Ledger, id: &str, run: Option<RunNumber>) -> bool {
    let over = |(serial, done)| {
        done || run.is_some_and(|run| ledger.has_finished(serial, run) == Some(true))
    };
    ledger.find(id).is_some_and(|(serial, task)| over((serial, task.done.is_some())))
        && ledger
            .records()
            .filter(|(_, task)| *task.id == *id)
            .all(|(serial, task)| over((serial, task.done.is_some())))
}
