//! The simulated operator. It injects faults during the safety phase, and then *heals* a quorum of
//! nodes to start the liveness phase.

use dtask_core::api::Request;
use dtask_core::worker::Input as WorkerInput;

use super::World;
use super::config::{around, log_uniform};
use super::event::{OperatorAction, ProcessRef, SimEvent};
use super::names::{FRESH_KIND, pick};
use super::trace::Probe;
use super::worker::WorkerHost;

impl World {
    /// Schedules the first fault of each enabled class, and the healing.
    pub(super) fn start_operator(&mut self) {
        for fault in [
            OperatorAction::Crash,
            OperatorAction::Partition,
            OperatorAction::Pause,
            OperatorAction::ClockStep,
            OperatorAction::TimeJump,
            OperatorAction::Release,
            OperatorAction::Members,
            OperatorAction::Backup,
            OperatorAction::WorkerDeath,
            OperatorAction::WorkerReset,
            OperatorAction::WorkerPause,
            OperatorAction::WorkerDrain,
            OperatorAction::HistoryOutage,
            OperatorAction::HistoryRestore,
            OperatorAction::HistoryReplace,
        ] {
            self.schedule_fault(fault);
        }
        self.agenda.push(self.config.safety_micros, SimEvent::Fault(OperatorAction::Heal));
    }

    fn schedule_fault(&mut self, fault: OperatorAction) {
        let config = &self.config;
        let every = match fault {
            OperatorAction::Crash => config.process.crash_every,
            OperatorAction::Partition => config.net.partition_every,
            OperatorAction::Pause => config.process.pause_every,
            OperatorAction::ClockStep => config.clock.step_every,
            OperatorAction::TimeJump => config.clock.jump_every,
            OperatorAction::Release => self.releases.change_every,
            OperatorAction::Members => self.config.members.change_every,
            OperatorAction::Backup => self.config.backup_every,
            OperatorAction::WorkerDeath => config.worker.death_every,
            OperatorAction::WorkerReset => config.worker.reset_every,
            OperatorAction::WorkerPause => config.worker.pause_every,
            OperatorAction::WorkerDrain => config.worker.drain_every,
            OperatorAction::HistoryOutage => config.history.outage_every,
            OperatorAction::HistoryRestore => config.history.restore_every,
            OperatorAction::HistoryReplace => config.history.replace_every,
            OperatorAction::HistoryReset
            | OperatorAction::Restart(_)
            | OperatorAction::WorkerStart(_)
            | OperatorAction::Degrade
            | OperatorAction::Heal => 0,
        };
        if every > 0 {
            let at = self.at + 1 + around(&mut self.rng.operator, every);
            self.agenda.push(at, SimEvent::Fault(fault));
        }
    }

    /// Performs an action, and schedules the next one of its class.
    pub(super) fn fault(&mut self, fault: OperatorAction) {
        match fault {
            OperatorAction::Heal => return self.heal(),
            OperatorAction::Restart(who) => return self.node_start(who),
            OperatorAction::WorkerStart(who) => return self.worker_start(who),
            OperatorAction::Degrade => return self.degrade_node(),
            _ if self.healed => return,
            OperatorAction::HistoryReset => return self.history_reset(),
            OperatorAction::Backup => {
                self.schedule_fault(fault);
                return self.request_backup();
            }
            OperatorAction::Members => {
                self.schedule_fault(fault);
                return self.change_membership();
            }
            _ => self.schedule_fault(fault),
        }
        let nodes = self.nodes.len() as u64;
        let node = self.draw_node(nodes);
        let worker = (self.first_spare > 0)
            .then(|| self.rng.operator.below(self.first_spare as u64) as usize);
        match (fault, worker) {
            (OperatorAction::Crash, _) => self.crash(node),
            (OperatorAction::Partition, _) => self.partition(),
            (OperatorAction::Pause, _) => self.pause(node),
            (OperatorAction::ClockStep, _) => self.clock_step(node),
            (OperatorAction::TimeJump, _) => self.jump_time(),
            (OperatorAction::Release, _) => self.change_release(node),
            (OperatorAction::HistoryOutage, _) => {
                let long =
                    log_uniform(&mut self.rng.operator, 10_000, self.config.history.outage_max);
                self.history.down_until = self.history.down_until.max(self.at + long);
                self.note(0, "database outage", [long, 0, 0]);
            }
            (OperatorAction::HistoryRestore, _) => self.history_restore(),
            (OperatorAction::HistoryReplace, _) => self.history_replace(),
            (OperatorAction::WorkerDeath, Some(who)) => {
                self.kill_worker(who);
                let down = log_uniform(&mut self.rng.operator, 10_000, 20_000_000);
                self.agenda.push(self.at + down, SimEvent::Fault(OperatorAction::WorkerStart(who)));
            }
            (OperatorAction::WorkerReset, Some(who)) => self.link_break(who),
            (OperatorAction::WorkerPause, Some(who)) => {
                let long = log_uniform(&mut self.rng.operator, 100_000, 40_000_000);
                self.worker_pause(who, long);
            }
            (OperatorAction::WorkerDrain, Some(who)) => {
                let within = std::time::Duration::from_micros(self.rng.operator.below(20_000_000));
                // The drain is requested through the cluster, which may deliver it late or never,
                // or by a signal.
                if within.as_micros().is_multiple_of(2)
                    && let Some(node) = self.leader()
                {
                    let worker = self.workers[who].config.name.clone();
                    return self.send_probe(node, Request::Dismiss { worker });
                }
                self.note(101 + who as u32, "drains", [0, 0, 0]);
                self.outputs.cut_all_of(who);
                self.worker_feed(who, WorkerInput::Drain { within });
            }
            _ => {}
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.leads_since.is_some())
    }

    /// Draws a node. Half of the time it is the leader.
    fn draw_node(&mut self, nodes: u64) -> usize {
        match self.leader() {
            Some(leader) if self.rng.operator.chance(1, 2) => leader,
            _ => self.rng.operator.below(nodes) as usize,
        }
    }

    fn crash(&mut self, node: usize) {
        if self.config.process.power_loss && self.rng.operator.chance(1, 5) {
            self.probes.hit(Probe::PowerLoss);
            for node in 0..self.nodes.len() {
                self.crash_and_restart(node);
            }
        } else if self.config.process.between_effects && self.rng.operator.chance(1, 2) {
            let effects = self.rng.operator.below(30) as u32;
            self.nodes[node].crash_after = Some(effects);
        } else {
            self.crash_and_restart(node);
        }
    }

    /// Crashes a node and schedules its restart.
    pub(super) fn crash_and_restart(&mut self, node: usize) {
        if !self.nodes[node].is_up() {
            return;
        }
        let power = self.config.disk.lossy && self.rng.operator.chance(3, 4);
        let vouched = self.nodes[node].log.marked_prefix();
        self.node_crash(node, power);
        self.maybe_flip_bit(node, vouched);
        let down =
            log_uniform(&mut self.rng.operator, 1_000, self.config.process.down_max.max(2_000));
        self.agenda.push(self.at + down, SimEvent::Fault(OperatorAction::Restart(node)));
    }

    fn partition(&mut self) {
        let long = log_uniform(&mut self.rng.operator, 100_000, self.config.net.partition_max);
        let until = self.at + long;
        let one_way = self.config.net.one_way && self.rng.operator.chance(1, 2);
        let places = self.nodes.len() + self.workers.len() + 1;
        // One side of the partition is a single node or a random subset of all machines.
        let side: Vec<bool> = if self.rng.operator.chance(1, 2) {
            let lonely = self.draw_node(self.nodes.len() as u64);
            (0..places).map(|place| place == lonely).collect()
        } else {
            (0..places).map(|_| self.rng.operator.chance(1, 2)).collect()
        };
        if one_way {
            self.probes.hit(Probe::OneWay);
        }
        // A firewall can reject connections instead of dropping their packets.
        let rejects = self.node_faults.rng.chance(1, 3);
        for from in 0..places {
            for to in 0..places {
                if side[from] && !side[to] {
                    if rejects && from.max(to) < self.nodes.len() {
                        self.reset_link(from, to);
                        self.reset_link(to, from);
                    }
                    self.net.cut(from, to, until);
                    if !one_way {
                        self.net.cut(to, from, until);
                    }
                }
            }
        }
        self.note(0, "partition", [long, u64::from(one_way), 0]);
        // The failed switch also carried the database connections. The old leader reconnects,
        // possibly alongside a successor that it does not know of yet.
        if self.config.history.resets {
            let at = self.at + 1 + self.rng.operator.below(1_000_000);
            self.agenda.push(at, SimEvent::Fault(OperatorAction::HistoryReset));
        }
    }

    fn pause(&mut self, node: usize) {
        if !self.nodes[node].is_up() {
            return;
        }
        let long = log_uniform(&mut self.rng.operator, 10_000, self.config.process.pause_max);
        let until = self.at + long;
        let host = &mut self.nodes[node];
        host.paused_until = host.paused_until.max(until);
        if host.leads_since.is_some() {
            self.probes.hit(Probe::LeaderPaused);
        }
        let life = ProcessRef { who: node, incarnation: self.nodes[node].incarnation };
        self.agenda.push(self.nodes[node].paused_until, SimEvent::NodeResume(life));
        self.note(node as u32 + 1, "pauses", [long, 0, 0]);
    }

    fn worker_pause(&mut self, who: usize, long: u64) {
        let until = self.at + long;
        let host = &mut self.workers[who];
        if host.driver.is_none() {
            return;
        }
        host.paused_until = host.paused_until.max(until);
        let life = ProcessRef { who, incarnation: host.incarnation };
        self.agenda.push(host.paused_until, SimEvent::WorkerResume(life));
        self.note(101 + who as u32, "pauses", [long, 0, 0]);
    }

    fn clock_step(&mut self, node: usize) {
        let size = log_uniform(&mut self.rng.operator, 1_000, self.config.clock.step_max) as i64;
        let micros = if self.rng.operator.chance(1, 2) { size } else { -size };
        self.nodes[node].clock.step(micros);
        if self.nodes[node].leads_since.is_some() {
            self.probes.hit(Probe::ClockStepLeader);
        }
        self.note(node as u32 + 1, "clock steps", [micros as u64, 0, 0]);
    }

    /// Skips most of one of the product's long periods, so that it expires while clients are active:
    /// a queue's grace period, a broadcast's queue timeout, the notification window or the
    /// deduplication window.
    fn jump_time(&mut self) {
        let rng = &mut self.rng.operator;
        let micros = pick(rng, &[60, 300, 600, 600, 3_600]) * 1_000_000 - rng.below(15_000_000);
        self.nodes.iter_mut().for_each(|node| node.clock.step(micros as i64));
        self.note(0, "time jumps", [micros, 0, 0]);
        self.steer_after_fault(None);
    }

    /// Ends the safety phase. A random quorum (the *core*) is healed and must converge. The other
    /// nodes stay down.
    fn heal(&mut self) {
        self.healed = true;
        self.healed_at = self.at;
        self.heal_time = self.chain.ledger().at();
        self.note(0, "heals", [0, 0, 0]);
        let mut nodes: Vec<usize> =
            (0..self.config.nodes).filter(|&node| !self.nodes[node].is_corrupt).collect();
        let quorum = self.config.nodes / 2 + 1;
        let spare = (self.config.nodes - quorum) as u64;
        let core = quorum + self.rng.operator.below(spare + 1) as usize;
        // P4.1: a node that has not met every voter cannot continue without them. That stall is not
        // a bug, so all nodes are healed in that case.
        let formed = self.nodes.iter().all(|node| node.image.is_formed());
        let trims = formed && !self.has_membership_changes();
        while trims && nodes.len() > core {
            let out = self.rng.operator.below(nodes.len() as u64) as usize;
            let out = nodes.swap_remove(out);
            self.node_crash(out, false);
            // Drops the node's pending events.
            self.nodes[out].incarnation += 1;
        }
        nodes.sort_unstable();
        self.core = nodes;
        if self.has_membership_changes() {
            self.members_heal();
        }
        self.net.heal();
        // P9.5: accepted tasks must run without history, even for longer than L3's time limit.
        self.history.down_until = match self.config.history.outage_after_heal {
            0 => 0,
            long => self.at + long,
        };
        self.config.history.ack_lost_permille = 0;
        self.config.history.fail_permille = 0;
        self.config.history.slow_permille = 0;
        self.config.piece_bytes = self.config.piece_bytes.max(16_384);
        // L1: a leader may have to wait for a follower's disk.
        if self.config.disk.file_bytes_per_second > 0 {
            self.config.disk.file_bytes_per_second = 10_000_000;
        }
        self.config.disk.slow_per_10k = 0;
        self.config.disk.fail_per_10k = 0;
        self.config.disk.full_per_10k = 0;
        for place in 0..self.nodes.len() {
            self.nodes[place].crash_after = None;
            self.nodes[place].clock.heal();
            self.thaw_node(place);
        }
        for place in self.core.clone() {
            self.node_start(place);
        }
        self.heal_workers();
        self.start_liveness();
        self.plan_degradation();
    }

    fn thaw_node(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        if host.paused_until > self.at {
            host.paused_until = 0;
            let life = ProcessRef { who, incarnation: host.incarnation };
            self.agenda.push(self.at, SimEvent::NodeResume(life));
            // L15 may be checked before the node handles that event.
            self.response_times.on_resume(self.at, who);
        }
    }

    /// Restarts or resumes every worker, and starts the 2 spare workers if they are needed.
    fn heal_workers(&mut self) {
        self.without_spares = self.workers_suffice();
        let until = if self.without_spares { self.first_spare } else { self.workers.len() };
        for who in 0..until {
            let host = &mut self.workers[who];
            host.clock.heal();
            if host.paused_until > self.at {
                host.paused_until = 0;
                let life = ProcessRef { who, incarnation: host.incarnation };
                self.agenda.push(self.at, SimEvent::WorkerResume(life));
            }
            if who >= self.first_spare {
                // One spare worker runs the clients' remaining tasks, and the other only fresh
                // tasks.
                let kinds = if who == self.first_spare {
                    &self.config.names.kinds[..]
                } else {
                    &[FRESH_KIND]
                };
                let fresh = WorkerHost::spare(who, &self.config, &self.rng.client, kinds);
                self.workers[who] = fresh;
            }
            self.worker_start(who);
        }
    }
}
