//! L15: a node that runs answers what it is asked within a bound, whatever goes on around it, so
//! that a caller who never gives up does not wait for nothing. Some callers here never do.

use std::collections::BTreeMap;

use dtask_core::ask::Request;
use dtask_core::id::{RunNumber, Ticket};
use dtask_core::spec::Schedule;

use super::World;
use super::client::Purpose;
use super::event::Event;
use super::trace::Probe;
use crate::check::ledger::Ledger;
use crate::check::{Verdict, hold};

/// L15's bound of a read, and of a wait once what it waits for is over: three seconds of patience
/// with the others, by a clock that may be slow, and room for a turn.
const READ_MICROS: u64 = 4_000_000;
/// L15's bound of a change: it may wait for some slow syncs, and for a leader to find that it is
/// none.
const CHANGE_MICROS: u64 = 20_000_000;
/// Mean time between questions of the caller who never gives up.
const THINK_MICROS: u64 = 1_500_000;

/// Questions that nodes have not answered.
#[derive(Debug, Default)]
pub struct Patience {
    asked: BTreeMap<(usize, Ticket), Asked>,
}

#[derive(Debug)]
struct Asked {
    since: u64,
    what: What,
}

#[derive(Debug)]
enum What {
    Read,
    Change,
    /// For the end of a task's run, or of the task.
    End {
        id: Box<str>,
        run: Option<RunNumber>,
        /// The log's length when the end was first seen in it, and the moment.
        over: Option<(u64, u64)>,
    },
}

impl What {
    fn id(&self) -> Option<&str> {
        match self {
            Self::End { id, .. } => Some(id),
            Self::Read | Self::Change => None,
        }
    }
}

impl Patience {
    /// A node is asked.
    pub fn asked(&mut self, at: u64, node: usize, ticket: Ticket, request: &Request) {
        let what = match request {
            Request::Wait { id, run } => What::End { id: id.clone(), run: *run, over: None },
            Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Queues { .. }
            | Request::Workers
            | Request::Troubles
            | Request::Settings { .. }
            | Request::Cluster
            | Request::Barrier => What::Read,
            Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Cancel { .. }
            | Request::Claim { .. }
            | Request::Trigger { .. }
            | Request::Delete { .. }
            | Request::Update { .. }
            | Request::Pause { .. }
            | Request::Resume { .. }
            | Request::Backfill { .. }
            | Request::Valve { .. }
            | Request::SkipAhead
            | Request::UpdateSettings(_)
            | Request::Dismiss { .. }
            | Request::Limit { .. }
            | Request::Transfer { .. }
            | Request::Pass { .. } => What::Change,
            // They wait until those who stay can go on, or for a disk.
            Request::Members(_) | Request::Backup | Request::Follow { .. } => return,
        };
        self.asked.insert((node, ticket), Asked { since: at, what });
    }

    /// A node answers, or its caller has gone.
    pub fn over(&mut self, node: usize, ticket: Ticket) {
        self.asked.remove(&(node, ticket));
    }

    /// A node dies, and with it what it was asked.
    pub fn dies(&mut self, node: usize) {
        self.asked.retain(|(other, _), _| *other != node);
    }

    /// A node was frozen until now.
    pub fn thaws(&mut self, at: u64, node: usize) {
        for (_, asked) in self.asked.iter_mut().filter(|((other, _), _)| *other == node) {
            asked.since = at;
            if let What::End { over: Some((_, since)), .. } = &mut asked.what {
                *since = at;
            }
        }
    }
}

impl World {
    /// L15, looked at in both phases.
    pub(super) fn l15_who_is_asked_answers(&mut self) -> Verdict {
        let commits = self.a_majority_keeps_up();
        let (at, ledger, len) = (self.at, self.chain.ledger(), self.chain.len());
        for ((node, ticket), asked) in &mut self.patience.asked {
            let host = &self.nodes[*node];
            if host.paused_until > at {
                continue;
            }
            let (since, bound) = match &mut asked.what {
                What::Read => (asked.since, READ_MICROS),
                // One is dead and another is sent a large snapshot: nothing can be agreed.
                What::Change if !commits => {
                    asked.since = at;
                    continue;
                }
                What::Change => (asked.since, CHANGE_MICROS),
                What::End { id, run, over } => {
                    // The id may have been deleted and submitted anew before the node looked.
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
                "node {} has not answered question {ticket} for {} us: {:?}; the log says {:?}",
                node + 1,
                at - since,
                asked.what,
                asked.what.id().map(|id| ledger.find(id))
            );
        }
        Ok(())
    }

    /// The caller who never gives up asks something.
    pub(super) fn patient_caller_asks(&mut self) {
        let who = self.clients.len() - 1;
        let others = self.config.load.clients as u64;
        let rng = &mut self.clients[who].rng;
        let think = super::config::around(rng, THINK_MICROS);
        let (other, pick, what) = (rng.below(others) as usize, rng.next_u64(), rng.below(10));
        let run = rng.chance(1, 3).then(|| RunNumber(1 + rng.below(3) as u32));
        self.agenda.push(self.at + 1 + think, Event::ClientStep(who));
        let known = &self.clients[other].known;
        let id = known.get(pick as usize % known.len().max(1)).map(|task| task.id.clone());
        let request = match (what, id) {
            (0..=4, Some(id)) => Request::Wait { id, run },
            (5, Some(id)) => Request::Task { id, stale: false },
            (6, Some(id)) => Request::Attempts { id, whole: None, stale: false },
            (7, _) => Request::Barrier,
            (8, _) => {
                let (ids, filter) = (None, Box::default());
                Request::Tasks { ids, filter, cursor: 0, limit: 10, stale: false }
            }
            (9, _) => {
                let task = self.draw_task(who, Schedule::Now);
                self.largest_submit = self.largest_submit.max(task.id.len() + task.payload.len());
                self.promises.invoked(&task);
                Request::Submit(vec![task])
            }
            _ => Request::Workers,
        };
        self.probes.hit(Probe::PatientCaller);
        self.ask(who, request, Purpose::Patient, 0);
    }
}

/// Whether there is nothing more to wait for, by the log. An id that was deleted and submitted anew
/// names several tasks, and the caller may wait for one that is still stopping.
fn has_ended(ledger: &Ledger, id: &str, run: Option<RunNumber>) -> bool {
    let over =
        |(serial, done)| done || run.is_some_and(|run| ledger.has_ended(serial, run) == Some(true));
    ledger.find(id).is_some_and(|(serial, task)| over((serial, task.done.is_some())))
        && ledger
            .records()
            .filter(|(_, task)| *task.id == *id)
            .all(|(serial, task)| over((serial, task.done.is_some())))
}
