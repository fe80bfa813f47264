//! One simulated node process: opens the disk, starts the relay and runs the production node.

use std::sync::Arc;

use dtask_core::id::NodeId;
use dtask_core::node::{Addresses, Node, NodeConfig};
use dtask_core::rng::Rng;
use dtask_server::edge::authn::Authenticator;
use dtask_server::history::HistoryHandle;
use dtask_server::host::event_loop::StopReason;
use dtask_server::host::inbox::inbox;
use dtask_server::http::origin::AllowedHosts;
use dtask_server::serve::lifecycle::{NodeParts, run_node};
use dtask_server::threads::Spawners;

use super::clock::SkewedClock;
use super::cluster::SimCluster;
use super::observed::ObservedNode;
use super::reader::SimReader;
use super::{cluster, coverage, disk, relay, tokens};
use crate::check::Violation;

/// Runs the node at `place` until it shuts down, halts or its disk fails.
pub async fn run_scheduler(cluster: Arc<SimCluster>, place: usize) {
    let witness = cluster.monitor.clone();
    let number = witness.books().nodes[place].starts;
    let mut rng = Rng::new(cluster.draw.seed).fork(&format!("node {place} life {number}"));
    let (handle, inbox) = inbox();
    let opened = disk::open(
        &cluster.disks[place],
        place,
        &cluster.draw,
        &mut rng,
        cluster.sabotage,
        (witness.clone(), handle.clone()),
    );
    let opened = match opened {
        Ok(opened) => opened,
        Err(violation) => return witness.books().record_verdict(Err(violation)),
    };
    witness.books().node_starts(place, &opened.recovered);
    let config = config(&cluster, place, &mut rng, opened.recovered.incarnation);
    let streams = cluster.streams.clone();
    let (public, own) = (cluster::grpc(place), cluster::inner_grpc(place));
    tokio::spawn(relay::serve(public, own, streams, cluster.sabotage));
    let history = match HistoryHandle::start(cluster.database.writer(), handle.clone()) {
        Ok(history) => history,
        Err(error) => {
            return witness.books().record_verdict(Err(Violation::new("L7", error.to_string())));
        }
    };
    let authenticator = Authenticator::unauthenticated();
    tokio::spawn(tokens::check_tokens(
        witness.clone(),
        place,
        handle.clone(),
        authenticator.clone(),
    ));
    let ended = run_node(
        NodeParts {
            id: NodeId(place as u64 + 1),
            machine: ObservedNode::new(Node::new(config, opened.recovered), place, witness.clone()),
            clock: SkewedClock::of(&cluster.draw, place),
            disk: opened.disk,
            durable: opened.durable,
            history,
            read: Some(Arc::new(SimReader(cluster.database.clone()))),
            handle,
            inbox,
            authenticator,
            grpc: own,
            http: cluster::http(place),
            names: AllowedHosts::default(),
            threads: Spawners::default(),
        },
        cluster.stopping(place),
    )
    .await;
    let mut books = witness.books();
    match ended {
        StopReason::ShutDown => books.seen.hit(coverage::STOPPED),
        StopReason::DiskFailed => {}
        StopReason::Halted(reason) => books.record_verdict(Err(Violation::new("L7", reason))),
    }
    books.node_ends(place, "ends");
}

fn config(
    cluster: &SimCluster,
    place: usize,
    rng: &mut Rng,
    incarnation: dtask_core::id::Incarnation,
) -> NodeConfig {
    let id = |place: usize| NodeId(place as u64 + 1);
    let voters = cluster.draw.node_places().map(id).collect();
    let address = |place: usize| cluster::grpc(place).to_string().into();
    NodeConfig {
        addresses: Addresses {
            grpc: address(place),
            http: cluster::http(place).to_string().into(),
        },
        peers: cluster.draw.node_places().map(|place| (id(place), address(place))).collect(),
        snapshot_log_bytes_min: cluster.draw.snapshot_log_bytes,
        ..NodeConfig::new(id(place), voters, incarnation, rng.next_u64())
    }
}
