//! The phases of a run. The safety phase injects faults. After they end, the cluster must elect a
//! leader (L1), run fresh tasks (L2), finish due work (L3), write all history (L4) and converge
//! (L5, S6).

use std::sync::Arc;
use std::time::Duration;

use dtask_core::rng::Rng;
use dtask_proto::v1;
use futures_util::future::join_all;

use super::clock::at;
use super::cluster::SimCluster;
use super::load::{self, SharedReplyChecker};
use super::monitor::{Monitor, MonitorHandle};
use super::params::{RunParams, Sabotage};
use super::request::{self, ClientReply, ClientRequest};
use super::{faults, specs};
use crate::check::history::s18_history_is_exact;
use crate::check::{Verdict, Violation, hold};

/// The limit for L1, in microseconds like the others. It covers the longest retransmission delay of
/// madsim.
const LEADER_TIMEOUT: u64 = 30_000_000;
/// The time limit for L2.
const FRESH_TIMEOUT: u64 = 40_000_000;
/// The number of fresh tasks that L2 requires.
const FRESH_TASKS: usize = 10;
/// The time limit for L4 and L5.
const CATCH_UP_TIMEOUT: u64 = 90_000_000;
/// The time limit for L3: leases, timeouts and all retries, doubled because replicated time may run
/// at half speed.
const DUE_TIMEOUT: u64 = 400_000_000;
/// How often conditions are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many polls to wait for an empty history backlog after all goals are reached.
const BACKLOG_POLLS: u32 = 200;
/// The number of acknowledged tasks that are read back at the end.
const READ_BACK: usize = 30;

/// Runs both phases, or stops at the first violation. Returns the simulated time.
pub async fn run(witness: MonitorHandle, draw: Arc<RunParams>, sabotage: Sabotage) -> u64 {
    let cluster = SimCluster::start(witness.clone(), draw.clone(), sabotage);
    let own = cluster.clone();
    cluster.client_machine(move || clients(own.clone()));
    faults::begin(&cluster);
    while at() < draw.safety && witness.books().failure.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if witness.books().failure.is_none() {
        let keeper = faults::heal(&cluster);
        let verdict = converge(&cluster).await;
        keeper.abort();
        witness.books().record_verdict(verdict);
    }
    let ended = at();
    cluster.end();
    // Killed tasks are dropped at their next poll, which must happen inside the simulation.
    tokio::time::sleep(POLL_INTERVAL).await;
    ended
}

/// The main task of the clients' machine: generates load, submits the fresh tasks and reads back.
async fn clients(cluster: Arc<SimCluster>) {
    let reported = SharedReplyChecker::default();
    let witness = cluster.monitor.clone();
    for who in 0..cluster.draw.load.clients {
        madsim::task::spawn_local(load::client(cluster.clone(), reported.clone(), who));
    }
    madsim::task::spawn_local(super::pushes::client(cluster.clone(), reported.clone()));
    for feature in &cluster.draw.features {
        madsim::task::spawn_local(feature.run_client(cluster.clone(), reported.clone()));
    }
    let latest = loop {
        if let Some(latest) = witness.books().fresh_until {
            break latest;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let all = (0..FRESH_TASKS).map(|number| fresh(&cluster, &reported, number, latest));
    for verdict in join_all(all).await {
        let mut books = witness.books();
        books.fresh_done += usize::from(verdict.is_ok());
        books.record_verdict(verdict);
    }
    while !witness.books().read_back {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    read_back(&cluster, &reported).await;
    // An idle node takes no step, and so would not be audited.
    for place in cluster.draw.node_places() {
        request::by_grpc(place, &ClientRequest::Get("fresh-0".to_owned())).await;
    }
    witness.books().read = true;
    std::future::pending::<()>().await;
}

async fn converge(cluster: &Arc<SimCluster>) -> Verdict {
    let witness = &cluster.monitor;
    let healed = at();
    let heal_time = witness.books().chain.ledger().at();
    until(witness, healed + LEADER_TIMEOUT, |books| books.current_leader().is_some())
        .await
        .map_err(|()| Violation::new("L1", "no leader after the healing"))?;
    let led = at();
    let lag_goal = witness.books().chain.changes();
    let apply_goal = witness.books().chain.len();
    witness.books().fresh_until = Some(led + FRESH_TIMEOUT);
    until(witness, led + 2 * FRESH_TIMEOUT, |books| books.fresh_done == FRESH_TASKS)
        .await
        .map_err(|()| Violation::new("L2", "fresh tasks are not answered"))?;
    until(witness, healed + CATCH_UP_TIMEOUT, |books| books.history.through() >= lag_goal)
        .await
        .map_err(|()| Violation::new("L4", format!("history does not reach change {lag_goal}")))?;
    until(witness, healed + CATCH_UP_TIMEOUT, |books| {
        books.nodes.iter().all(|it| it.applied >= apply_goal)
    })
    .await
    .map_err(|()| Violation::new("L5", format!("not all have applied entry {apply_goal}")))?;
    let due =
        until(witness, healed + DUE_TIMEOUT, |books| books.chain.overdue(heal_time).is_none());
    if due.await.is_err() {
        let detail = witness.books().chain.overdue(heal_time).unwrap_or_default();
        return Err(Violation::new("L3", detail));
    }
    let features = &cluster.draw.features;
    until(witness, healed + DUE_TIMEOUT, |books| books.features.finished.len() == features.len())
        .await
        .map_err(|()| {
            let finished = &witness.books().features.finished;
            Violation::new("L3", format!("of {features:?}, only {finished:?} have finished"))
        })?;
    for _ in 0..BACKLOG_POLLS {
        let behind = {
            let books = witness.books();
            books.history.through() < books.chain.changes()
        };
        if !behind {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    {
        let mut books = witness.books();
        (books.read_back, books.audit) = (true, true);
    }
    until(witness, at() + CATCH_UP_TIMEOUT, |books| books.read)
        .await
        .map_err(|()| Violation::new("L2", "what was accepted is not read in time"))?;
    let audited = until(witness, at() + LEADER_TIMEOUT, |books| {
        books.nodes.iter().all(|node| node.audit.is_some())
    });
    audited.await.map_err(|()| Violation::new("L5", "a node takes no step"))?;
    final_checks(&witness.books())
}

/// Waits until `holds` is true. Fails after the time `latest`, or after any violation.
async fn until(
    witness: &MonitorHandle,
    latest: u64,
    holds: impl Fn(&Monitor) -> bool,
) -> Result<(), ()> {
    loop {
        {
            let books = witness.books();
            if holds(&books) {
                return Ok(());
            }
            if at() > latest || books.failure.is_some() {
                return Err(());
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks L2: a fresh task is accepted, runs and is reported as successful.
async fn fresh(
    cluster: &Arc<SimCluster>,
    reported: &SharedReplyChecker,
    number: usize,
    latest: u64,
) -> Verdict {
    let mut rng = Rng::new(cluster.draw.seed).fork(&format!("fresh {number}"));
    let spec = specs::fresh(number);
    let id = spec.id.clone();
    let mut question = ClientRequest::Submit(Box::new(spec));
    loop {
        match load::send_once(cluster, reported, 90, &mut rng, &question).await {
            ClientReply::Accepted(results) if results.iter().all(Result::is_ok) => {
                question = ClientRequest::Wait(id.clone(), 5_000);
            }
            ClientReply::Waited(true, task) if task.status == v1::TaskStatus::Succeeded as i32 => {
                return Ok(());
            }
            _ => {}
        }
        if cluster.monitor.books().failure.is_some() {
            return Ok(());
        }
        let record = {
            let books = cluster.monitor.books();
            books.chain.ledger().find(&id).map(|(serial, record)| format!("{serial} {record:?}"))
        };
        hold!("L2", at() <= latest, "{id} has not run within the bound: {record:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks S7 and S19 by reading acknowledged tasks through random interfaces.
async fn read_back(cluster: &Arc<SimCluster>, reported: &SharedReplyChecker) {
    let mut rng = Rng::new(cluster.draw.seed).fork("read back");
    let ids: Vec<String> = {
        let edge = reported.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        edge.accepted().take(READ_BACK).cloned().collect()
    };
    for id in ids {
        load::send_once(cluster, reported, 91, &mut rng, &ClientRequest::Get(id)).await;
    }
}

/// The checks at the end of a run: S6, S7, S10 and S18.
fn final_checks(books: &Monitor) -> Verdict {
    let (ledger, state) = (books.chain.ledger(), books.chain.state());
    books.promises.s7_nothing_acknowledged_is_lost(
        ledger,
        |id| state.find(id).is_some(),
        |id| books.history.task(id).is_some(),
    )?;
    s18_history_is_exact(&books.chain, &books.history)?;
    for (place, node) in books.nodes.iter().enumerate() {
        if let Some(Err(error)) = &node.audit {
            return Err(Violation::new("S6", format!("node {}: {error}", place + 1)));
        }
    }
    books.chain.s10_everything_unfinished_is_awaited()
}
