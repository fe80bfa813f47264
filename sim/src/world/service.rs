//! L26: while a quorum is healthy and connected, its nodes serve requests and its workers get work.
//!
//! L15 accepts any reply that comes in time, even an error. This check decides from the injected
//! faults alone which nodes *must* serve, and accepts only success from them. A fault in a follower
//! therefore excuses no other node, and a fault in the leader excuses them only for a failover.
//!
//! It applies after the healing, and throughout the profiles whose faults all have a known start
//! and end. Random message loss and slow syncs have neither.

use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::id::Ticket;

use super::World;
use super::degraded::DegradationKind;
use super::event::SimEvent;
use super::idle_period::IdlePeriod;
use super::net::Endpoint;
use super::profile::FaultProfile;
use super::trace::Probe;
use crate::check::members::MemberRole;
use crate::check::{Verdict, hold};

/// The time for a failover, or for a node to catch up once its fault has ended.
const SETTLE_MICROS: u64 = 5_000_000;
/// How long a slow sync that began before the healing can still take.
const SLOW_SYNC_MICROS: u64 = 5_000_000;
/// The time in which a node that must serve replies to a read or a write.
const REPLY_MICROS: u64 = 1_000_000;
/// The time in which a healthy worker finds the leader of a cluster that must serve.
const CONNECT_MICROS: u64 = 10_000_000;
/// The interval of the checks.
const CHECK_MICROS: u64 = 250_000;
/// After the healing, every node is asked in one of this many checks.
const CHECKS_PER_PROBE: u64 = 8;

/// What the check remembers of a node's or a worker's machine. All values are times.
#[derive(Clone, Copy, Debug, Default)]
struct Machine {
    /// The process that was seen last. Another one means that there was a restart.
    incarnation: u32,
    /// When it was last seen with a fault.
    faulty_at: u64,
    /// When the node last led with a majority in reach.
    led_at: Option<u64>,
    /// When the last duplicate arrives of the messages that the node sent as the leader.
    duplicates_until: u64,
    /// Since when the node has had to serve.
    serves_since: Option<u64>,
    /// When the node last held writes back because its budget was used up (P8.4).
    overloaded_at: u64,
    /// Since when the worker has lacked a session that it must have.
    absent_since: Option<u64>,
}

/// The state of the L26 check.
#[derive(Debug)]
pub(super) struct Service {
    /// Indexed by [`Endpoint`].
    machines: Vec<Machine>,
    observed_at: u64,
    /// When an operator last moved the leadership or changed the members, which excuses all nodes.
    disturbed_at: u64,
    /// The voters and the learners at the last observation.
    members: [Vec<usize>; 2],
}

impl Service {
    pub(super) fn new(machines: usize) -> Self {
        let machines = vec![Machine::default(); machines];
        Self { machines, observed_at: 0, disturbed_at: 0, members: Default::default() }
    }

    pub(super) const fn on_request(&mut self, at: u64, request: &Request) {
        if matches!(request, Request::Transfer { .. } | Request::Members(_)) {
            self.disturbed_at = at;
        }
    }

    pub(super) fn on_elected(&mut self, at: u64, node: usize) {
        self.machines[node].led_at = Some(at);
    }

    pub(super) fn on_duplicate_from_leader(&mut self, arrives_at: u64, node: usize) {
        let until = &mut self.machines[node].duplicates_until;
        *until = arrives_at.max(*until);
    }

    /// Records an injected break of the connection on which `node` receives a snapshot.
    pub(super) fn on_cut_transfer(&mut self, at: u64, node: usize) {
        self.machines[node].faulty_at = at;
    }

    pub(super) fn on_overload(&mut self, at: u64, node: usize) {
        self.machines[node].overloaded_at = at;
    }

    /// Whether `node` has had to serve ever since `time`.
    fn has_had_to_serve(&self, node: usize, time: u64) -> bool {
        self.machines[node].serves_since.is_some_and(|since| since <= time)
    }
}

impl World {
    /// Runs the periodic checks of L26, and schedules the next ones.
    pub(super) fn check_service(&mut self) -> Verdict {
        if self.over {
            return Ok(());
        }
        self.agenda.push(self.at + CHECK_MICROS, SimEvent::Service);
        let serving = self.observe_service();
        for (node, ticket, since, is_write) in self.response_times.reads_and_writes() {
            // Under overload, a write waits for its principal's share. L21 and L15 limit that.
            let held_until = if is_write { self.service.machines[node].overloaded_at } else { 0 };
            let waited = self.at - since.max(held_until);
            hold!(
                "L26",
                waited <= REPLY_MICROS || !self.service.has_had_to_serve(node, since),
                "node {} of a healthy quorum has not replied to request {ticket} for {waited} us",
                node + 1
            );
        }
        let leader = serving.iter().copied().find(|&node| self.nodes[node].leads_since.is_some());
        hold!(
            "L26",
            serving.is_empty() || leader.is_some(),
            "the healthy nodes {:?} have no leader",
            Vec::from_iter(serving.iter().map(|node| node + 1))
        );
        self.l26_workers_find_the_leader(leader)?;
        if !self.healed {
            return self.l6_no_slot_stays_idle(leader);
        }
        // The clients have stopped. The idle period needs a cluster without requests.
        let is_probe_due = (self.at / CHECK_MICROS).is_multiple_of(CHECKS_PER_PROBE);
        if is_probe_due && self.idle_period == IdlePeriod::Before {
            for node in serving {
                // The node serves the first itself, and forwards the second.
                self.send_probe(node, Request::Barrier);
                self.send_probe(node, Request::Workers);
            }
        }
        Ok(())
    }

    /// L26: a node that has had to serve since a request arrived does not answer that the cluster
    /// is unavailable. A follower names the leader, to which its host forwards the request.
    pub(super) fn l26_request_is_served(
        &mut self,
        (node, ticket): (usize, Ticket),
        arrived_at: u64,
        reply: &Reply,
    ) -> Verdict {
        if !self.service.has_had_to_serve(node, arrived_at) {
            return Ok(());
        }
        let Some(call) = self.calls.get_mut(ticket) else { return Ok(()) };
        let is_served = match reply {
            Reply::Rejected(Rejection::NoLeader | Rejection::OutcomeUnknown) => false,
            Reply::Rejected(Rejection::NotLeader { leader }) => {
                let named = leader.as_ref().and_then(|(id, _)| self.nodes.get(id.0 as usize - 1));
                named.is_some_and(|named| named.leads_since.is_some())
            }
            // A mutation is told to try again if it races with another change of its task.
            Reply::Rejected(Rejection::Unavailable { .. }) => {
                matches!(call.request, Request::Mutate(_))
            }
            _ => true,
        };
        if is_served {
            let is_whole = self.service.members[0]
                .iter()
                .all(|&voter| self.service.has_had_to_serve(voter, self.at));
            self.probes.hit(if is_whole { Probe::Served } else { Probe::ServedDespiteFault });
            return Ok(());
        }
        // A fault may have begun since the last check.
        self.observe_service();
        hold!(
            "L26",
            !self.service.has_had_to_serve(node, arrived_at),
            "node {} of a healthy quorum answers request {ticket} with {reply:?}",
            node + 1
        );
        Ok(())
    }

    /// L26: a healthy worker gets a session with the leader. L6 then requires it to get work.
    fn l26_workers_find_the_leader(&mut self, leader: Option<usize>) -> Verdict {
        for (who, worker) in self.workers.iter().enumerate() {
            let place = self.nodes.len() + who;
            let is_absent = leader.is_some_and(|leader| {
                let mut connected = self.nodes[leader].offers.connected();
                self.service.machines[place].faulty_at < self.at
                    && self.blocked_until(place, leader) < self.at
                    && !connected.any(|(instance, _)| instance == worker.config.instance)
            });
            let since = &mut self.service.machines[place].absent_since;
            *since = is_absent.then(|| since.unwrap_or(self.at));
            let waited = since.map_or(0, |since| self.at - since);
            hold!(
                "L26",
                waited <= CONNECT_MICROS,
                "the healthy worker {} has had no session with a healthy leader for {waited} us",
                worker.config.name
            );
        }
        Ok(())
    }

    /// Records the faults since the last call, and returns the nodes that must serve now.
    fn observe_service(&mut self) -> Vec<usize> {
        let (at, last) = (self.at, std::mem::replace(&mut self.service.observed_at, self.at));
        let table = self.chain.members().now();
        let members = [MemberRole::Voter, MemberRole::Learner].map(|it| table.all(it).collect());
        if members != self.service.members {
            (self.service.members, self.service.disturbed_at) = (members, at);
        }
        for place in 0..self.service.machines.len() {
            let (incarnation, is_faulty) = match self.nodes.get(place) {
                Some(node) => (node.incarnation, self.had_fault(place, last)),
                None => {
                    let worker = &self.workers[place - self.nodes.len()];
                    (worker.incarnation, worker.driver.is_none() || worker.paused_until > last)
                }
            };
            let machine = &mut self.service.machines[place];
            if std::mem::replace(&mut machine.incarnation, incarnation) != incarnation || is_faulty
            {
                machine.faulty_at = at;
            }
        }
        for (place, node) in self.nodes.iter().enumerate() {
            let is_in_reach = |voter: usize| self.blocked_until(place, voter) <= at;
            if node.leads_since.is_some() && node.paused_until <= at && self.is_quorum(is_in_reach)
            {
                self.service.machines[place].led_at = Some(at);
            }
        }
        // Late duplicates of a lost leader's messages keep its followers from electing another.
        let latest = self.service.machines.iter_mut().max_by_key(|it| it.led_at);
        if let Some(leader) = latest.filter(|it| it.duplicates_until > last) {
            leader.led_at = Some(at);
        }
        let serving = self.healthy_quorum().unwrap_or_default();
        for (place, machine) in self.service.machines.iter_mut().enumerate() {
            machine.serves_since =
                serving.contains(&place).then(|| machine.serves_since.unwrap_or(at));
        }
        serving
    }

    /// Whether a node's process, disk, clock or state has had a fault since `time`.
    fn had_fault(&self, who: usize, time: u64) -> bool {
        let node = &self.nodes[who];
        let is_degraded = self.degradation.is_some_and(|it| match (it.kind, it.injected) {
            (DegradationKind::Stall, _) | (_, None) => false,
            (DegradationKind::Split, Some(_)) => true,
            (_, Some((degraded, _))) => degraded == who,
        });
        // A founder needs all others, not only a quorum, until it has formed (P4.1).
        !node.is_up()
            || !node.image.is_formed()
            || is_degraded
            || node.log.slow_micros > 0
            || node.faults.is_shutting_down()
            || node.paused_until.max(node.faults.stalled_until) > time
    }

    /// The members that have been healthy and connected with each other for [`SETTLE_MICROS`], if
    /// they include a quorum and no other node has led during that time.
    fn healthy_quorum(&self) -> Option<Vec<usize>> {
        let faults_known_from = match self.config.profile {
            _ if self.over => return None,
            FaultProfile::Service | FaultProfile::Calm if !self.healed => 0,
            // The healing stops nodes, and forgets when partitions would have ended.
            _ if self.healed => self.healed_at + SLOW_SYNC_MICROS,
            _ => return None,
        };
        let Service { machines, members, disturbed_at, .. } = &self.service;
        let is_long_ago = |time: u64| time + SETTLE_MICROS <= self.at;
        let is_linked = |one: usize, other: usize| is_long_ago(self.blocked_until(one, other));
        let is_healthy = |node: usize| is_long_ago(machines[node].faulty_at);
        let nodes = members.iter().flatten().copied().filter(|&node| {
            is_healthy(node) && self.is_quorum(|voter| is_healthy(voter) && is_linked(node, voter))
        });
        let nodes = Vec::from_iter(nodes);
        let has_kept_its_leader = (0..self.nodes.len())
            .all(|node| nodes.contains(&node) || machines[node].led_at.is_none_or(is_long_ago));
        let is_healthy = is_long_ago(faults_known_from.max(*disturbed_at))
            && has_kept_its_leader
            && self.is_quorum(|voter| nodes.contains(&voter))
            && nodes.iter().all(|&one| nodes.iter().all(|&other| is_linked(one, other)));
        is_healthy.then_some(nodes)
    }

    fn is_quorum(&self, includes: impl Fn(usize) -> bool) -> bool {
        let voters = &self.service.members[0];
        2 * voters.iter().filter(|&&voter| includes(voter)).count() > voters.len()
    }

    /// When the latest partition between two machines ends or has ended, in either direction.
    fn blocked_until(&self, one: Endpoint, other: Endpoint) -> u64 {
        self.net.blocked_until(one, other).max(self.net.blocked_until(other, one))
    }
}
