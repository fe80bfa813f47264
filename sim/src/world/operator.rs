//! The simulated operator. It injects faults during the safety phase, and then *heals* a quorum of
//! nodes to start the liveness phase.

use dtask_core::ask::Request;
use dtask_core::worker::Input as WorkerInput;

use super::World;
use super::config::{around, log_uniform};
use super::event::{Event, Fault, Life};
use super::names::{FRESH_KIND, pick};
use super::trace::Probe;
use super::worker::WorkerHost;

impl World {
    /// Schedules the first fault of each enabled class, and the healing.
    pub(super) fn operator_begins(&mut self) {
        for fault in [
            Fault::Crash,
            Fault::Partition,
            Fault::Pause,
            Fault::ClockStep,
            Fault::TimeJump,
            Fault::Program,
            Fault::Members,
            Fault::Backup,
            Fault::WorkerDeath,
            Fault::WorkerReset,
            Fault::WorkerPause,
            Fault::WorkerDrain,
            Fault::HistoryOutage,
            Fault::HistoryRestore,
            Fault::HistoryReplace,
        ] {
            self.again_later(fault);
        }
        self.agenda.push(self.config.safety_micros, Event::Fault(Fault::Heal));
    }

    fn again_later(&mut self, fault: Fault) {
        let config = &self.config;
        let every = match fault {
            Fault::Crash => config.process.crash_every,
            Fault::Partition => config.net.partition_every,
            Fault::Pause => config.process.pause_every,
            Fault::ClockStep => config.clock.step_every,
            Fault::TimeJump => config.clock.jump_every,
            Fault::Program => self.programs.change_every,
            Fault::Members => self.config.members.change_every,
            Fault::Backup => self.config.backup_every,
            Fault::WorkerDeath => config.worker.death_every,
            Fault::WorkerReset => config.worker.reset_every,
            Fault::WorkerPause => config.worker.pause_every,
            Fault::WorkerDrain => config.worker.drain_every,
            Fault::HistoryOutage => config.history.outage_every,
            Fault::HistoryRestore => config.history.restore_every,
            Fault::HistoryReplace => config.history.replace_every,
            Fault::HistoryReset
            | Fault::Restart(_)
            | Fault::WorkerStart(_)
            | Fault::Odd
            | Fault::Heal => 0,
        };
        if every > 0 {
            let at = self.at + 1 + around(&mut self.rng.operator, every);
            self.agenda.push(at, Event::Fault(fault));
        }
    }

    /// Performs an action, and schedules the next one of its class.
    pub(super) fn fault(&mut self, fault: Fault) {
        match fault {
            Fault::Heal => return self.heal(),
            Fault::Restart(who) => return self.node_start(who),
            Fault::WorkerStart(who) => return self.worker_start(who),
            Fault::Odd => return self.odd_strikes(),
            _ if self.healed => return,
            Fault::HistoryReset => return self.history_reset(),
            Fault::Backup => {
                self.again_later(fault);
                return self.backup_is_wanted();
            }
            Fault::Members => {
                self.again_later(fault);
                return self.members_change();
            }
            _ => self.again_later(fault),
        }
        let nodes = self.nodes.len() as u64;
        let node = self.draw_node(nodes);
        let worker = (self.spare > 0).then(|| self.rng.operator.below(self.spare as u64) as usize);
        match (fault, worker) {
            (Fault::Crash, _) => self.crash(node),
            (Fault::Partition, _) => self.partition(),
            (Fault::Pause, _) => self.pause(node),
            (Fault::ClockStep, _) => self.clock_step(node),
            (Fault::TimeJump, _) => self.jump_time(),
            (Fault::Program, _) => self.change_program(node),
            (Fault::HistoryOutage, _) => {
                let long =
                    log_uniform(&mut self.rng.operator, 10_000, self.config.history.outage_max);
                self.history.down_until = self.history.down_until.max(self.at + long);
                self.note(0, "database outage", [long, 0, 0]);
            }
            (Fault::HistoryRestore, _) => self.history_restore(),
            (Fault::HistoryReplace, _) => self.history_replace(),
            (Fault::WorkerDeath, Some(who)) => {
                self.worker_die(who);
                let down = log_uniform(&mut self.rng.operator, 10_000, 20_000_000);
                self.agenda.push(self.at + down, Event::Fault(Fault::WorkerStart(who)));
            }
            (Fault::WorkerReset, Some(who)) => self.link_break(who),
            (Fault::WorkerPause, Some(who)) => {
                let long = log_uniform(&mut self.rng.operator, 100_000, 40_000_000);
                self.worker_pause(who, long);
            }
            (Fault::WorkerDrain, Some(who)) => {
                let within = std::time::Duration::from_micros(self.rng.operator.below(20_000_000));
                // The drain is requested through the cluster, which may deliver it late or never,
                // or by a signal.
                if within.as_micros().is_multiple_of(2)
                    && let Some(node) = self.leading()
                {
                    let worker = self.workers[who].config.name.clone();
                    return self.aside(node, Request::Dismiss { worker });
                }
                self.note(101 + who as u32, "drains", [0, 0, 0]);
                self.outputs.cut_all_of(who);
                self.worker_feed(who, WorkerInput::Drain { within });
            }
            _ => {}
        }
    }

    pub(super) fn leading(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.leads_since.is_some())
    }

    /// Draws a node. Half of the time it is the leader.
    fn draw_node(&mut self, nodes: u64) -> usize {
        match self.leading() {
            Some(leader) if self.rng.operator.chance(1, 2) => leader,
            _ => self.rng.operator.below(nodes) as usize,
        }
    }

    fn crash(&mut self, node: usize) {
        if self.config.process.power_loss && self.rng.operator.chance(1, 5) {
            self.probes.hit(Probe::PowerLoss);
            for node in 0..self.nodes.len() {
                self.strike(node);
            }
        } else if self.config.process.between_effects && self.rng.operator.chance(1, 2) {
            let effects = self.rng.operator.below(30) as u32;
            self.nodes[node].fuse = Some(effects);
        } else {
            self.strike(node);
        }
    }

    /// Crashes a node and schedules its restart.
    pub(super) fn strike(&mut self, node: usize) {
        if !self.nodes[node].is_up() {
            return;
        }
        let power = self.config.disk.lossy && self.rng.operator.chance(3, 4);
        let vouched = self.nodes[node].log.vouched();
        self.node_crash(node, power);
        self.rot(node, vouched);
        let down =
            log_uniform(&mut self.rng.operator, 1_000, self.config.process.down_max.max(2_000));
        self.agenda.push(self.at + down, Event::Fault(Fault::Restart(node)));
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
        for from in 0..places {
            for to in 0..places {
                if side[from] && !side[to] {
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
            self.agenda.push(at, Event::Fault(Fault::HistoryReset));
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
        let life = Life { who: node, life: self.nodes[node].life };
        self.agenda.push(self.nodes[node].paused_until, Event::NodeResume(life));
        self.note(node as u32 + 1, "pauses", [long, 0, 0]);
    }

    fn worker_pause(&mut self, who: usize, long: u64) {
        let until = self.at + long;
        let host = &mut self.workers[who];
        if host.driver.is_none() {
            return;
        }
        host.paused_until = host.paused_until.max(until);
        let life = Life { who, life: host.life };
        self.agenda.push(host.paused_until, Event::WorkerResume(life));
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
            (0..self.config.nodes).filter(|&node| !self.nodes[node].rotten).collect();
        let quorum = self.config.nodes / 2 + 1;
        let spare = (self.config.nodes - quorum) as u64;
        let core = quorum + self.rng.operator.below(spare + 1) as usize;
        // P4.1: a node that has not met every voter cannot continue without them. That stall is not
        // a bug, so all nodes are healed in that case.
        let formed = self.nodes.iter().all(|node| node.image.is_formed());
        let trims = formed && !self.members_change_at_all();
        while trims && nodes.len() > core {
            let out = self.rng.operator.below(nodes.len() as u64) as usize;
            let out = nodes.swap_remove(out);
            self.node_crash(out, false);
            // Drops the node's pending events.
            self.nodes[out].life += 1;
        }
        nodes.sort_unstable();
        self.core = nodes;
        if self.members_change_at_all() {
            self.members_heal();
        }
        self.net.heal();
        // P9.5: accepted tasks must run without history, even for longer than L3's time limit.
        self.history.down_until = match self.config.history.stays_away {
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
            self.nodes[place].fuse = None;
            self.nodes[place].clock.heal();
            self.thaw_node(place);
        }
        for place in self.core.clone() {
            self.node_start(place);
        }
        self.heal_workers();
        self.liveness_begins();
        self.plan_odd();
    }

    fn thaw_node(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        if host.paused_until > self.at {
            host.paused_until = 0;
            let life = Life { who, life: host.life };
            self.agenda.push(self.at, Event::NodeResume(life));
            // L15 may be checked before the node handles that event.
            self.patience.thaws(self.at, who);
        }
    }

    /// Restarts or resumes every worker, and starts the 2 spare workers if they are needed.
    fn heal_workers(&mut self) {
        self.alone = self.workers_suffice();
        let until = if self.alone { self.spare } else { self.workers.len() };
        for who in 0..until {
            let host = &mut self.workers[who];
            host.clock.heal();
            if host.paused_until > self.at {
                host.paused_until = 0;
                let life = Life { who, life: host.life };
                self.agenda.push(self.at, Event::WorkerResume(life));
            }
            if who >= self.spare {
                // One spare worker runs the clients' remaining tasks, and the other only fresh
                // tasks.
                let kinds =
                    if who == self.spare { &self.config.names.kinds[..] } else { &[FRESH_KIND] };
                let fresh = WorkerHost::fresh(who, &self.config, &self.rng.client, kinds);
                self.workers[who] = fresh;
            }
            self.worker_start(who);
        }
    }
}
