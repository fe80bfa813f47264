//! Injects the faults of the safety phase. Each class of fault has a task that injects it at random
//! times, until [`heal`] is called.

use std::sync::Arc;
use std::time::Duration;

use dtask_core::rng::Rng;
use madsim::net::NetSim;
use madsim::task::JoinHandle;

use super::clock::at;
use super::cluster::SimCluster;
use super::coverage;
use crate::world::config::{around, log_uniform};

/// After a link has been clogged this long, its streams fail as they would on a keep-alive timeout.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Starts a task for each class of fault that the seed has enabled.
pub fn begin(cluster: &Arc<SimCluster>) {
    let draw = cluster.draw.clone();
    if draw.net.loss_permille > 0 {
        cluster.monitor.books().seen.hit(coverage::LOSS);
    }
    let process = &draw.process;
    inject_every(cluster, "kill", process.kill_every, kill_node);
    inject_every(cluster, "stop", process.stop_every, stop_node);
    inject_every(cluster, "pause", process.pause_every, pause_node);
    inject_every(cluster, "clog", draw.net.clog_every, clog);
    inject_every(cluster, "cut", draw.net.cut_every, cut);
    inject_every(cluster, "worker kill", draw.worker.kill_every, kill_worker);
    inject_every(cluster, "worker drain", draw.worker.drain_every, drain_worker);
    inject_every(cluster, "worker pause", draw.worker.pause_every, pause_worker);
    inject_every(cluster, "outage", draw.history.outage_every, outage);
    inject_every(cluster, "revive", 1_500_000, revive);
}

/// Calls `strike` at random intervals with a mean of `mean` microseconds. A mean of 0 disables it.
fn inject_every<F>(
    cluster: &Arc<SimCluster>,
    label: &str,
    mean: u64,
    strike: impl Fn(Arc<SimCluster>, Rng) -> F + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    if mean == 0 {
        return;
    }
    let cluster = cluster.clone();
    let mut rng = Rng::new(cluster.draw.seed).fork(label);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_micros(around(&mut rng, mean))).await;
            if cluster.monitor.books().healed {
                return;
            }
            let own = rng.fork("strike");
            rng.next_u64();
            strike(cluster.clone(), own).await;
        }
    });
}

async fn kill_node(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.nodes as u64) as usize;
    let power = cluster.draw.process.power && rng.chance(1, 2);
    cluster.kill_node(place, power, &mut rng);
    let down = log_uniform(&mut rng, 50_000, cluster.draw.process.down_max);
    tokio::time::sleep(Duration::from_micros(down)).await;
    cluster.start_node(place, &mut rng);
}

async fn stop_node(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.nodes as u64) as usize;
    cluster.stop(place);
}

/// Restarts the processes that have exited, for example after a shutdown or a disk failure.
async fn revive(cluster: Arc<SimCluster>, mut rng: Rng) {
    for place in cluster.draw.node_places() {
        cluster.start_node(place, &mut rng);
    }
    for place in 0..cluster.draw.workers {
        cluster.start_worker(place);
    }
}

async fn pause_node(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.nodes as u64) as usize;
    let long = log_uniform(&mut rng, 50_000, cluster.draw.process.pause_max);
    {
        let mut books = cluster.monitor.books();
        books.seen.hit(coverage::PAUSED);
        books.note(place as u32 + 1, "is paused", [long, 0, 0]);
    }
    cluster.pause(place, true);
    tokio::time::sleep(Duration::from_micros(long)).await;
    cluster.pause(place, false);
    cluster.monitor.books().note(place as u32 + 1, "resumes", [0, 0, 0]);
}

/// Clogs the link between a node and any other machine, in one or both directions.
async fn clog(cluster: Arc<SimCluster>, mut rng: Rng) {
    let places = (cluster.draw.nodes + cluster.draw.total_workers() + 1) as u64;
    let one = rng.below(cluster.draw.nodes as u64) as usize;
    let other = if rng.chance(1, 2) {
        rng.below(cluster.draw.nodes as u64) as usize
    } else {
        rng.below(places) as usize
    };
    if one == other {
        return;
    }
    let long = Duration::from_micros(log_uniform(&mut rng, 100_000, cluster.draw.net.clog_max));
    let both = rng.chance(1, 2);
    let (first, second) = (cluster.machine(one), cluster.machine(other));
    let (from, to) = if rng.chance(1, 2) { (first, second) } else { (second, first) };
    let net = NetSim::current();
    {
        let mut books = cluster.monitor.books();
        books.seen.hit(if both { coverage::CLOGGED } else { coverage::CLOGGED_ONE_WAY });
        books.note(0, "clogs a link", [one as u64, other as u64, u64::from(both)]);
    }
    net.clog_link(from, to);
    if both {
        net.clog_link(to, from);
    }
    tokio::time::sleep(long.min(KEEP_ALIVE_TIMEOUT)).await;
    if long > KEEP_ALIVE_TIMEOUT {
        let ends = [one, other].map(|place| cluster.ip(place));
        cluster.streams.cut_between(ends[0], ends[1]);
        tokio::time::sleep(long - KEEP_ALIVE_TIMEOUT).await;
    }
    net.unclog_link(from, to);
    net.unclog_link(to, from);
}

async fn cut(cluster: Arc<SimCluster>, mut rng: Rng) {
    cluster.streams.cut_one(&cluster.monitor, &mut rng);
}

async fn kill_worker(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.workers as u64) as usize;
    cluster.kill_worker(place);
    let down = log_uniform(&mut rng, 50_000, 5_000_000);
    tokio::time::sleep(Duration::from_micros(down)).await;
    cluster.start_worker(place);
}

async fn drain_worker(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.workers as u64) as usize;
    cluster.stop(cluster.draw.nodes + place);
}

async fn pause_worker(cluster: Arc<SimCluster>, mut rng: Rng) {
    let place = rng.below(cluster.draw.workers as u64) as usize;
    let long = log_uniform(&mut rng, 100_000, cluster.draw.worker.pause_max);
    cluster.pause_worker(place, true);
    // The pause ends early when the faults end.
    let until = at() + long;
    while at() < until && !cluster.monitor.books().healed {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.pause_worker(place, false);
}

async fn outage(cluster: Arc<SimCluster>, mut rng: Rng) {
    let long = log_uniform(&mut rng, 100_000, cluster.draw.history.outage_max);
    let mut books = cluster.monitor.books();
    books.history.down_until = at() + long;
    books.note(0, "database goes away", [long, 0, 0]);
}

/// Ends all faults. Returns a task that keeps restarting stopped processes until it is aborted.
pub fn heal(cluster: &Arc<SimCluster>) -> JoinHandle<()> {
    let net = NetSim::current();
    net.update_config(|config| config.packet_loss_rate = 0.0);
    let places = cluster.draw.nodes + cluster.draw.total_workers() + 1;
    for one in 0..places {
        for other in 0..places {
            if one != other {
                net.unclog_link(cluster.machine(one), cluster.machine(other));
            }
        }
    }
    {
        let mut books = cluster.monitor.books();
        books.healed = true;
        books.history.down_until = 0;
        books.note(0, "heals", [0, 0, 0]);
    }
    for place in cluster.draw.node_places() {
        cluster.pause(place, false);
    }
    for place in 0..cluster.draw.total_workers() {
        cluster.pause_worker(place, false);
    }
    tokio::spawn(keep_up(cluster.clone()))
}

/// Restarts processes that are down, including those that finish an earlier shutdown or drain only
/// later.
async fn keep_up(cluster: Arc<SimCluster>) {
    let mut rng = Rng::new(cluster.draw.seed).fork("heal");
    loop {
        for place in cluster.draw.node_places() {
            cluster.start_node(place, &mut rng);
        }
        for place in 0..cluster.draw.total_workers() {
            cluster.start_worker(place);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
