//! Several principals compete for a leader's budget: bulk loads of small and large tasks, single
//! requests from new and known connections, and mutations that bypass the queue (P8.4, L21).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::fair_queue::Principal;
use dtask_core::id::Ticket;
use dtask_core::rng::Rng;
use dtask_core::spec::{NewTask, TaskDraft};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Command, LimitsPatch, MissedFires, Patch};
use dtask_core::time::Timestamp;

use super::Rig;
use super::rig::task;
use crate::check::leader::admission::{ProposedEntry, ReferenceAdmission};
use crate::check::{Verdict, hold};
use crate::world::config::log_uniform;
use crate::world::names::pick;

/// The tasks that one run submits, about.
const TASKS: u64 = 1_500;
const TURN: Duration = Duration::from_millis(2);
/// The turns in which the leader must work off its backlog, even at one slice for each commit.
const DRAIN_TURNS: u64 = 10_000;
/// The retry delay for an overload, which a few commits end.
const RETRY_MS: u64 = 100;
/// The task that mutations refer to.
const TARGET: &str = "target";

struct Clients<'a> {
    rng: &'a mut Rng,
    /// A time at which no task falls due during the run.
    later: Timestamp,
    quantum: u64,
    tasks: u64,
    connections: u64,
}

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let inflight_bytes = log_uniform(rng, 100_000, 4_000_000) as usize;
    let mut rig = Rig::start(|config| config.inflight_bytes_max = inflight_bytes)?;
    let later = rig.now.wall + Duration::from_secs(86_400);
    let mut reference = ReferenceAdmission::new(inflight_bytes);
    let target = task(TARGET, TaskDraft { at: Some(later), ..TaskDraft::default() });
    let (by, request) = (Principal::Reserved, Request::Submit(vec![target]));
    reference.admit(&by, &request);
    rig.request(by, request);
    for _ in 0..2 {
        rig.turn(TURN)?;
        reference.l21_turn_is_fair(rig.chain.len(), &proposed_entries(&rig))?;
    }

    rig.sync_turns = rng.below(3);
    let mut clients =
        Clients { rng, later, quantum: reference.quantum(), tasks: 0, connections: 0 };
    let (mut unanswered, mut draining) = (BTreeSet::new(), 0);
    while clients.tasks < TASKS || reference.is_busy() {
        let mut refused = BTreeSet::new();
        for (by, request) in clients.draw_requests() {
            let is_admitted = reference.admit(&by, &request);
            let ticket = rig.request(by, request);
            if is_admitted { &mut unanswered } else { &mut refused }.insert(ticket);
        }
        rig.turn(TURN)?;
        l21_only_excess_is_refused(&rig.replies, &refused)?;
        unanswered.retain(|ticket| !rig.replies.contains_key(ticket));
        reference.l21_turn_is_fair(rig.chain.len(), &proposed_entries(&rig))?;
        draining += u64::from(clients.tasks >= TASKS);
        if draining > DRAIN_TURNS {
            break;
        }
    }
    hold!("L21", unanswered.is_empty(), "the requests {unanswered:?} get no reply");
    Ok(())
}

/// L21: exactly the requests for which the leader has no room are refused, with a short delay.
fn l21_only_excess_is_refused(
    replies: &BTreeMap<Ticket, Reply>,
    expected: &BTreeSet<Ticket>,
) -> Verdict {
    for ticket in replies.keys().chain(expected) {
        let reply = replies.get(ticket);
        let delay = match reply {
            Some(Reply::Rejected(Rejection::Full { retry_after_ms, .. })) => Some(*retry_after_ms),
            _ => None,
        };
        let is_excess = expected.contains(ticket);
        hold!("L21", delay == is_excess.then_some(RETRY_MS), "{reply:?}, in excess: {is_excess}");
    }
    Ok(())
}

fn proposed_entries(rig: &Rig) -> Vec<ProposedEntry> {
    let name = |command| match command {
        Command::Create(create) => Some(create.id.into()),
        Command::Claim { request: name, .. }
        | Command::SetQueuePause { queue: name, .. }
        | Command::Limit { queue: name, .. } => Some(name.into()),
        Command::Cancel { .. } | Command::Pause { .. } | Command::Resume { .. } => {
            Some(TARGET.into())
        }
        _ => None,
    };
    let entries = rig.proposed.iter().filter_map(|entry| {
        let names = EntryRef::parse(&entry.data).ok()?.commands().flatten().filter_map(name);
        Some(ProposedEntry { index: entry.index, bytes: entry.data.len(), names: names.collect() })
    });
    entries.collect()
}

impl Clients<'_> {
    /// Draws the requests of one turn.
    fn draw_requests(&mut self) -> Vec<(Principal, Request)> {
        let mut requests = Vec::new();
        if self.tasks >= TASKS {
            return requests;
        }
        if self.rng.chance(1, 12) {
            // From a few slices to the whole budget.
            let tasks = log_uniform(self.rng, 2, 4 * self.quantum);
            for _ in 0..self.rng.range(1, 5) {
                requests.push((self.known_principal(), self.submit(tasks)));
            }
        }
        if self.rng.chance(1, 40) {
            for _ in 0..self.rng.below(20) {
                let tasks = 1 + self.rng.below(self.quantum / 8);
                requests.push((self.new_principal(), self.submit(tasks)));
            }
        }
        if self.rng.chance(1, 4) {
            let by =
                if self.rng.chance(1, 2) { self.new_principal() } else { self.known_principal() };
            let tasks = self.rng.range(1, 4);
            let is_submit = self.rng.chance(1, 2);
            requests.push((by, if is_submit { self.submit(tasks) } else { self.mutation() }));
        }
        requests
    }

    fn known_principal(&mut self) -> Principal {
        match self.rng.below(5) {
            0 => Principal::Namespace("team".into()),
            1 => Principal::Namespace("team2".into()),
            2 => Principal::Token("team".into()),
            number => Principal::Connection(u64::MAX - number),
        }
    }

    const fn new_principal(&mut self) -> Principal {
        self.connections += 1;
        Principal::Connection(self.connections)
    }

    fn submit(&mut self, count: u64) -> Request {
        let bytes_max = pick(self.rng, &[1, 1, 1, 1, 1, 600, 600, 20_000]);
        let (has_cron, later) = (self.rng.chance(1, 8), Some(self.later));
        let draw = |_| -> NewTask {
            self.tasks += 1;
            let payload = Bytes::from(vec![b'p'; self.rng.below(bytes_max) as usize]);
            let draft = match has_cron && self.rng.chance(1, 8) {
                true => TaskDraft { cron: Some("0 0 1 1 *"), ..TaskDraft::default() },
                false => TaskDraft { at: later, ..TaskDraft::default() },
            };
            task(&format!("t{}", self.tasks), TaskDraft { payload, ..draft })
        };
        Request::Submit((0..count).map(draw).collect())
    }

    fn mutation(&mut self) -> Request {
        let (id, name) = (TARGET.into(), format!("n{}", self.rng.next_u64()).into());
        let new = LimitsPatch { concurrency: Patch::Clear, ..LimitsPatch::default() };
        Request::Mutate(match self.rng.below(10) {
            0..3 => Mutation::Claim { request: name, content: 0 },
            3..6 => Mutation::Resume { id, missed: MissedFires::Skip, past: None },
            6 => Mutation::Cancel { id, run: None, request: None, retry: false },
            7 => Mutation::Pause { id, note: "".into() },
            8 => Mutation::SetQueuePause { queue: name, pause: None },
            _ => Mutation::SetQueueLimits { queue: name, new },
        })
    }
}
