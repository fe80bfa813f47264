//! Creates the machines of a run and starts a scheduler or a worker on each.

use std::sync::{Arc, Mutex};

use dtask_core::rng::Rng;
use madsim::runtime::Handle;
use tokio::sync::watch;

use super::cluster::{SimCluster, address};
use super::database::SimDatabase;
use super::disk::DiskContents;
use super::monitor::MonitorHandle;
use super::params::{RunParams, Sabotage};
use super::relay::OpenStreams;
use super::{scheduler, worker};

impl SimCluster {
    /// Creates all machines. The nodes and the regular workers start immediately.
    pub fn start(monitor: MonitorHandle, draw: Arc<RunParams>, sabotage: Sabotage) -> Arc<Self> {
        let handle = Handle::current();
        let base = handle.create_node().name("database").ip(address(3, 0)).build();
        let rng = Rng::new(draw.seed).fork("history");
        let history = draw.history.clone();
        let places = draw.nodes + draw.total_workers();
        let cluster = Arc::new(Self {
            database: SimDatabase::new(monitor.clone(), base, history, sabotage, rng),
            disks: draw.node_places().map(|_| DiskContents::default()).collect(),
            streams: OpenStreams::default(),
            stops: Mutex::new((0..places).map(|_| watch::channel(false).0).collect()),
            machines: Mutex::default(),
            monitor,
            sabotage,
            handle,
            draw,
        });
        for place in cluster.draw.node_places() {
            let own = cluster.clone();
            let life = move || scheduler::run_scheduler(own.clone(), place);
            let node = cluster.handle.create_node().name(format!("n{}", place + 1));
            cluster.add_machine(node.ip(address(0, place)).init(life).build());
        }
        for place in 0..cluster.draw.total_workers() {
            let own = cluster.clone();
            let spare = place >= cluster.draw.workers;
            let life = move || {
                let own = own.clone();
                async move {
                    if !spare || own.monitor.books().healed {
                        worker::life(own, place).await;
                    }
                }
            };
            let node = cluster.handle.create_node().name(format!("w{}", place + 1));
            cluster.add_machine(node.ip(address(1, place)).init(life).build());
        }
        cluster
    }
}
