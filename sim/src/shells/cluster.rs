//! The simulated machines and their addresses, and the operations that kill, pause and restart
//! them.
//!
//! A *place* is the index of a machine: first the nodes, then the workers, then the clients.
//! Methods for workers count from the first worker.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use dtask_core::rng::Rng;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId as Machine;
use tokio::sync::watch;

use super::coverage;
use super::database::SimDatabase;
use super::disk::DiskContents;
use super::monitor::MonitorHandle;
use super::params::{RunParams, Sabotage};
use super::relay::OpenStreams;

/// The machines of a simulation run, and the state that its parts share.
pub struct SimCluster {
    pub draw: Arc<RunParams>,
    pub monitor: MonitorHandle,
    /// The bug that this run plants in the runtime, if any.
    pub sabotage: Sabotage,
    /// The disk of each node.
    pub disks: Vec<DiskContents>,
    pub database: SimDatabase,
    /// The open gRPC connections, which faults can cut.
    pub streams: OpenStreams,
    /// The shutdown signal of each node and worker, by place. Each start replaces it.
    pub stops: Mutex<Vec<watch::Sender<bool>>>,
    /// The madsim node of each place.
    pub machines: Mutex<Vec<Machine>>,
    pub(super) handle: Handle,
}

/// The gRPC address that clients, workers and peers use, at which the relay listens.
pub fn grpc(place: usize) -> SocketAddr {
    SocketAddr::new(address(0, place), 7171)
}

/// The address of a node's own gRPC server, behind the relay.
pub fn inner_grpc(place: usize) -> SocketAddr {
    SocketAddr::new(address(0, place), 7172)
}

pub fn http(place: usize) -> SocketAddr {
    SocketAddr::new(address(0, place), 7180)
}

pub(super) fn address(net: u8, place: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, net, u8::try_from(place + 1).unwrap_or(u8::MAX)))
}

impl SimCluster {
    pub(super) fn add_machine(&self, node: NodeHandle) {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner).push(node.id());
    }

    /// Creates the machine on which all clients run.
    pub fn client_machine<F: Future<Output = ()> + 'static>(
        &self,
        life: impl Fn() -> F + Send + Sync + 'static,
    ) {
        let node = self.handle.create_node().name("clients").ip(address(2, 0));
        self.add_machine(node.init(life).build());
    }

    pub fn machine(&self, place: usize) -> Machine {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)[place]
    }

    /// Creates the shutdown signal for a process that is starting at `place`.
    pub fn stopping(&self, place: usize) -> watch::Receiver<bool> {
        let (stop, stopping) = watch::channel(false);
        self.stops.lock().unwrap_or_else(PoisonError::into_inner)[place] = stop;
        stopping
    }

    /// Asks the process at `place` to shut down gracefully.
    pub fn stop(&self, place: usize) {
        self.stops.lock().unwrap_or_else(PoisonError::into_inner)[place].send_replace(true);
    }

    /// Kills a running node. With `power`, its disk may also lose unsynced writes.
    pub fn kill_node(&self, place: usize, power: bool, rng: &mut Rng) {
        if !self.monitor.books().nodes[place].up {
            return;
        }
        self.handle.resume(self.machine(place));
        self.handle.kill(self.machine(place));
        let lost = self.disks[place].crash(power, rng);
        let mut books = self.monitor.books();
        books.seen.hit(coverage::KILLED);
        if lost > 0 {
            books.seen.hit(coverage::POWER_LOST);
        }
        books.node_ends(place, "is killed");
    }

    /// Restarts a node if it is down.
    pub fn start_node(&self, place: usize, rng: &mut Rng) {
        if self.monitor.books().nodes[place].up {
            return;
        }
        // This removes the tasks and sockets that the previous process has left behind.
        self.handle.kill(self.machine(place));
        self.disks[place].crash(false, rng);
        self.handle.restart(self.machine(place));
    }

    /// Kills a running worker and its handlers.
    pub fn kill_worker(&self, place: usize) {
        if !self.monitor.books().workers[place].up {
            return;
        }
        let machine = self.machine(self.draw.nodes + place);
        self.handle.resume(machine);
        self.handle.kill(machine);
        let mut books = self.monitor.books();
        let worker = &mut books.workers[place];
        (worker.up, worker.paused) = (false, false);
        books.seen.hit(coverage::WORKER_VANISHED);
        books.note(101 + place as u32, "vanishes", [0, 0, 0]);
    }

    /// Restarts a worker if it is down.
    pub fn start_worker(&self, place: usize) {
        if self.monitor.books().workers[place].up {
            return;
        }
        let machine = self.machine(self.draw.nodes + place);
        self.handle.kill(machine);
        self.handle.restart(machine);
    }

    /// Pauses or resumes the process at `place`.
    pub fn pause(&self, place: usize, paused: bool) {
        match paused {
            true => self.handle.pause(self.machine(place)),
            false => self.handle.resume(self.machine(place)),
        }
    }

    /// Pauses or resumes a worker, and records that in the monitor.
    pub fn pause_worker(&self, place: usize, paused: bool) {
        {
            let mut books = self.monitor.books();
            let worker = &mut books.workers[place];
            if worker.paused == paused || (paused && !worker.up) {
                return;
            }
            worker.paused = paused;
            if paused {
                books.seen.hit(coverage::WORKER_PAUSED);
            } else {
                worker.resumed_at = Some(super::clock::at());
            }
            books.note(101 + place as u32, "is paused", [u64::from(paused), 0, 0]);
        }
        self.pause(self.draw.nodes + place, paused);
    }

    pub fn ip(&self, place: usize) -> IpAddr {
        match place.checked_sub(self.draw.nodes) {
            None => address(0, place),
            Some(worker) if worker < self.draw.total_workers() => address(1, worker),
            Some(_) => address(2, 0),
        }
    }

    /// Kills every process at the end of the run.
    pub fn end(&self) {
        for machine in self.machines.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            self.handle.resume(*machine);
            self.handle.kill(*machine);
        }
    }
}
