//! The script of each scope. A script is ordinary code whose choices and phases are enumerated.

use std::sync::LazyLock;
use std::time::Duration;

use dtask_core::api::{MembershipRequest, Mutation, Reply, Request};
use dtask_core::consensus::{HardState, LogEntry};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::limits::LEASE_TTL_MIN;
use dtask_core::log::Persist;
use dtask_core::member::FeatureLevels;
use dtask_core::spec::{Backoff, TaskDraft};
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_core::worker::HandlerExit;

use super::checks::TASK;
use super::cluster::{Cluster, KIND, founders, node_id};
use super::explorer::{Explorer, Flow, fold};
use super::network::Process;
use super::phases::Early::{Deviates, Never, Races};
use super::storage::Storage;
use super::upgrade::UpgradedLog;
use crate::check::members::MemberRole;
use crate::check::{Verdict, hold};
use crate::recording::Recording;

/// Enough time for 2 elections.
const ELECTION: Duration = Duration::from_secs(2);

fn submit_of(payload_bytes: usize) -> Request {
    let draft = TaskDraft {
        id: TASK,
        kind: KIND,
        payload: vec![b'x'; payload_bytes].into(),
        max_retries: Some(2),
        backoff: Some(Backoff::Fixed),
        backoff_base_ms: Some(100),
        ..TaskDraft::default()
    };
    Request::Submit(vec![draft.check().expect("the task is valid")])
}

fn cancel_of(id: &str) -> Request {
    Request::Mutate(Mutation::Cancel { id: id.into(), run: None, request: None, retry: false })
}

/// One request for each path to a ReadIndex round. A leader needs one to call an id unknown.
fn reads() -> Vec<Request> {
    let (id, stale) = (TASK, false);
    vec![
        Request::Task { id: id.into(), stale },
        Request::Tasks { ids: None, filter: Box::default(), cursor: 0, limit: 1, stale },
        Request::Attempts { id: id.into(), with_output: None, stale },
        Request::Queues { only: None, stale },
        Request::Settings { stale },
        Request::Barrier,
        cancel_of("unknown"),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Nothing,
    LeaderPauses,
    LeaderTransfers,
    LeaderCrashes,
    ReaderRestarts,
    AllRestart,
}

impl Cluster<'_> {
    /// The node that a client would take for the leader.
    fn target(&self) -> usize {
        self.elected().unwrap_or_default()
    }

    fn inject(&mut self, fault: Fault, leader: usize, reader: usize) -> Verdict {
        match fault {
            Fault::Nothing => {}
            Fault::LeaderPauses => {
                self.explorer.note(|| format!("node {} pauses", leader + 1));
                self.network.paused = Some(Process::Node(leader));
            }
            Fault::LeaderTransfers => self.ask(leader, vec![Request::Transfer { to: None }])?,
            Fault::LeaderCrashes => self.crash(leader),
            Fault::ReaderRestarts | Fault::AllRestart => {
                let all = fault == Fault::AllRestart;
                (0..3).filter(|who| all || *who == reader).for_each(|who| self.crash(who));
                self.restart()?;
            }
        }
        Ok(())
    }

    fn resume(&mut self) {
        self.explorer.note(|| "pauses and partitions end".into());
        (self.network.paused, self.network.is_worker_isolated) = (None, false);
    }

    /// Starts the worker, and submits the task once the worker is registered.
    fn submit_to_worker(&mut self) -> Verdict {
        self.start_worker(self.target())?;
        self.skip(Duration::ZERO)?;
        self.ask(self.target(), vec![submit_of(1)])
    }

    fn has_task_finished(&self) -> bool {
        self.checks.status().is_some_and(TaskStatus::is_terminal)
    }
}

/// A read across a change of leader (S19).
pub(super) fn read(explorer: &mut Explorer) -> Flow {
    let mut cluster = Cluster::formed(explorer, 3)?;
    let (old, reader) = (cluster.target(), cluster.explorer.choose("reader", &[1, 2, 3]) - 1);
    if cluster.explorer.choose("the write precedes the fault", &[false, true]) {
        // The new leader has the write, but may not know yet that it is committed.
        let fault =
            cluster.explorer.choose("fault", &[Fault::LeaderCrashes, Fault::LeaderTransfers]);
        cluster.ask(old, vec![submit_of(1)])?;
        cluster.explore(Deviates, Duration::ZERO, |it| it.pending.is_empty())?;
        cluster.inject(fault, old, reader)?;
        cluster.explore(Deviates, ELECTION, |it| it.elected().is_some_and(|new| new != old))?;
        cluster.restart()?;
    } else {
        // Responses for an earlier read can still be in flight when the write commits.
        let faults =
            [Fault::LeaderPauses, Fault::LeaderTransfers, Fault::ReaderRestarts, Fault::Nothing];
        let fault = cluster.explorer.choose("fault", &faults);
        cluster.ask(reader, reads())?;
        cluster.settle(Deviates)?;
        cluster.inject(fault, old, reader)?;
        let may_stay = matches!(fault, Fault::ReaderRestarts | Fault::Nothing);
        let has_leader = |it: &Cluster| it.leader().is_some_and(|new| may_stay || new != old);
        cluster.explore(Deviates, ELECTION, has_leader)?;
        if let Some(leader) = cluster.leader().filter(|_| has_leader(&cluster)) {
            cluster.ask(leader, vec![submit_of(1)])?;
            cluster.explore(Deviates, Duration::ZERO, |it| it.checks.status().is_some())?;
        }
        cluster.resume();
        if fault == Fault::LeaderPauses && reader != old {
            // A late response for another node's read must not confirm the deposed leader's own.
            cluster.ask(old, vec![Request::Barrier])?;
        }
    }
    cluster.ask(reader, reads())?;
    cluster.settle(Never)?;
    cluster.finish(|_| true)?;
    // A node that only rejects reads would pass so far.
    let served = cluster.checks.reads_served;
    cluster.ask(reader, vec![Request::Barrier])?;
    Ok(cluster.prepare(|it| it.checks.reads_served > served)?)
}

/// A submit and its resend across a crash (S4, S7, S9).
pub(super) fn submit(explorer: &mut Explorer) -> Flow {
    let mut cluster = Cluster::formed(explorer, 3)?;
    let old = cluster.target();
    cluster.call(old, submit_of(1))?;
    cluster.settle(Races)?;
    let fault = cluster.explorer.choose("fault", &[Fault::LeaderCrashes, Fault::AllRestart]);
    cluster.inject(fault, old, old)?;
    let deletes: &[bool] = if fault == Fault::LeaderCrashes { &[false, true] } else { &[false] };
    if cluster.explorer.choose("a delete precedes the resend", deletes) {
        cluster.network.stalled.clear();
        cluster.network.paused = Some(Process::Client);
        cluster.prepare(|it| it.leader().is_some())?;
        let delete = Mutation::Delete { id: TASK.into(), cancel: true, past: None };
        cluster.ask(cluster.target(), vec![Request::Mutate(delete)])?;
    } else {
        cluster.explore(Never, ELECTION, |it| it.call.is_none())?;
    }
    cluster.finish(|_| true)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delay {
    /// The handler succeeds while the worker is cut off.
    ResultIsCutOff,
    /// The handler runs until the worker stops it for lack of a renewal.
    RenewalIsCutOff,
    /// The worker moves to a new leader, while the old one is paused for longer than the lease.
    LeaderPauses,
}

/// The expiry of a lease against a late result or renewal (S11, S12, S42, S68).
pub(super) fn lease(explorer: &mut Explorer) -> Flow {
    let mut cluster = Cluster::formed(explorer, 3)?;
    cluster.submit_to_worker()?;
    cluster.skip(Duration::ZERO)?;
    cluster.do_handlers_succeed = true;
    let delays = [Delay::ResultIsCutOff, Delay::RenewalIsCutOff, Delay::LeaderPauses];
    let (delay, old) = (cluster.explorer.choose("delay", &delays), cluster.target());
    let success = || HandlerExit::success("result".into());
    let margin = Duration::from_millis(250);
    if delay == Delay::LeaderPauses {
        cluster.inject(Fault::LeaderPauses, old, old)?;
        cluster.skip(LEASE_TTL_MIN + margin)?;
        cluster.end_handler(success());
    } else {
        cluster.network.is_worker_isolated = true;
        if delay == Delay::ResultIsCutOff {
            cluster.end_handler(success());
        }
        cluster.skip(LEASE_TTL_MIN - margin)?;
        cluster.explore(Races, margin, |_| false)?;
    }
    cluster.resume();
    cluster.settle(Never)?;
    cluster.finish(|it| it.checks.status() == Some(TaskStatus::Succeeded))?;
    Ok(if delay == Delay::LeaderPauses { s68_no_lease_expired(&cluster) } else { Ok(()) }?)
}

fn s68_no_lease_expired(cluster: &Cluster) -> Verdict {
    let attempts = cluster.checks.chain.ledger().attempts().count();
    hold!("S68", attempts == 1, "the task has {attempts} attempts, although its worker was up");
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum First {
    Cancel,
    Exit,
    /// The cancel races with the start of the attempt.
    Submit,
}

/// A cancel against the start or the completion of an attempt (S13, S17, S67).
pub(super) fn cancel(explorer: &mut Explorer) -> Flow {
    let mut cluster = Cluster::formed(explorer, 3)?;
    let leader = cluster.target();
    cluster.submit_to_worker()?;
    let first = cluster.explorer.choose("first", &[First::Cancel, First::Exit, First::Submit]);
    let mut exit = HandlerExit::failure("error", true);
    if first != First::Submit {
        cluster.skip(Duration::ZERO)?;
        exit.succeeded = cluster.explorer.choose("the handler succeeds", &[false, true]);
    }
    match first {
        First::Cancel => cluster.call(leader, cancel_of(TASK))?,
        First::Exit => cluster.end_handler(exit.clone()),
        First::Submit => {}
    }
    cluster.settle(Races)?;
    match first {
        First::Cancel => cluster.end_handler(exit),
        First::Exit | First::Submit => cluster.call(leader, cancel_of(TASK))?,
    }
    cluster.settle(Never)?;
    cluster.finish(|it| it.has_task_finished() || matches!(it.reply, Some(Reply::NotLive { .. })))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    RemoveFollower,
    RemoveLeader,
    Join,
    Promote,
}

/// A change of membership against a submit and a crash (S1, S5, S23, L10). A removed node is
/// switched off as soon as its removal is acknowledged.
pub(super) fn membership(explorer: &mut Explorer) -> Flow {
    use Change::{Join, Promote, RemoveFollower, RemoveLeader};
    let change = explorer.choose("change", &[RemoveFollower, RemoveLeader, Join, Promote]);
    let grows = matches!(change, Join | Promote);
    let voters = if grows { 2 } else { explorer.choose("voters", &[3, 2]) };
    let mut cluster = Cluster::formed(explorer, voters)?;
    let leader = cluster.target();
    let request = match change {
        RemoveFollower => MembershipRequest::Remove { node: node_id((leader + 1) % voters) },
        RemoveLeader => MembershipRequest::Remove { node: node_id(leader) },
        Join | Promote => MembershipRequest::Join {
            incarnation: Incarnation(3),
            previous_id: NodeId(0),
            member: cluster.config(2).member(0).into(),
        },
    };
    cluster.call(leader, Request::Members(request))?;
    let members = |it: &Cluster| it.checks.chain.members().now();
    let is_promoted = |it: &Cluster| members(it).role(2) == Some(MemberRole::Voter);
    if change == Promote {
        cluster.prepare(|it| it.call.is_none())?;
        cluster.skip(Duration::from_secs(1))?;
        let has_proposed = |it: &Cluster| {
            it.node(leader)
                .is_some_and(|node| node.consensus().last_index() > it.checks.chain.len())
        };
        cluster.prepare(has_proposed)?;
    }
    cluster.ask(leader, vec![submit_of(1)])?;
    let is_done = |it: &Cluster| match change {
        Promote => is_promoted(it) && members(it).is_confirmed(),
        RemoveFollower | RemoveLeader | Join => it.call.is_none(),
    };
    cluster.explore(Deviates, ELECTION, is_done)?;
    let fault = cluster.explorer.choose("fault", &[Fault::LeaderCrashes, Fault::AllRestart]);
    cluster.inject(fault, cluster.target(), leader)?;
    cluster.finish(|it| change != Promote || is_promoted(it))
}

/// A torn write at recovery (S4, S25), in a cluster or on a log by itself.
pub(super) fn torn_write(explorer: &mut Explorer) -> Flow {
    if !explorer.choose("in a cluster", &[false, true]) {
        return torn_twice(explorer);
    }
    let mut cluster = Cluster::formed(explorer, 3)?;
    cluster.call(cluster.target(), submit_of(1_200))?;
    cluster.settle(Races)?;
    let who = cluster.explorer.choose("node", &[1, 2, 3]) - 1;
    cluster.hosts[who].storage.tear_write(cluster.explorer);
    cluster.kill(who);
    cluster.finish(|it| it.checks.status().is_some())
}

/// Tears a batch of 2 records, and then the recovery or the next batch. A batch may replace an
/// entry or begin a new segment.
fn torn_twice(explorer: &mut Explorer) -> Flow {
    let record = |n, term, index, bytes| {
        let data = vec![b'a' + n as u8; bytes].into();
        let entries = vec![LogEntry { index, term, conf_change: false, data }];
        Persist { n, hard_state: HardState { term, vote: 1, commit: 0 }, entries, metadata: None }
    };
    let mut log = Storage::new(NodeId(1), &founders(3))?;
    log.open()?;
    log.write(record(1, 1, 1, explorer.choose("bytes before", &[100, 2_400, 3_000, 3_600])));
    log.sync();
    let index = explorer.choose("first index", &[2, 1]);
    log.write(record(2, 2, index, 500));
    log.write(record(3, 2, index + 1, 500));
    log.tear_write(explorer);
    explorer.visit(fold(1, log.crashes))?;
    if explorer.choose("recovery is torn", &[false, true]) {
        log.tear_open(explorer)?;
    } else {
        let next = log.open()?.entries.len() as u64 + 1;
        log.write(record(4, 3, next, 420));
        log.write(record(5, 3, next + 1, 500));
        log.tear_write(explorer);
    }
    explorer.visit(fold(2, log.crashes))?;
    let next = log.open()?.entries.len() as u64 + 1;
    log.write(record(6, 4, next, 8));
    log.sync();
    log.lose_power();
    log.open()?;
    Ok(())
}

/// Short runs with 3 different tails, in which no node needs another node's snapshot. Each is listed
/// with its level and the time of its last entry.
static RECORDINGS: LazyLock<[(Recording, u32, Timestamp); 3]> = LazyLock::new(|| {
    let files: [&[u8]; 3] = [
        include_bytes!("../../recordings/level1/short.zlib"),
        include_bytes!("../../recordings/level2/short.zlib"),
        include_bytes!("../../recordings/level3/short.zlib"),
    ];
    files.map(Recording::decode).map(|recording| {
        let last = recording.replay(0, |_, _| {});
        (recording, last.level(), last.at())
    })
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exception {
    Nothing,
    /// The node starts only when the others serve.
    Absent,
    /// The node runs a binary that knows no level above the cluster's.
    OldBinary,
    /// Both other nodes run that binary.
    OnlyUpgraded,
}

/// The first start of this release on the disks of a crashed cluster below the floor (S5, S6, S133,
/// L1). The leader or all nodes crash at any step.
pub(super) fn upgrade(explorer: &mut Explorer) -> Flow {
    use Exception::{Absent, Nothing, OldBinary, OnlyUpgraded};
    let (recording, level, at) = &RECORDINGS[explorer.choose("recording", &[1, 2, 3]) - 1];
    let exception = explorer.choose("exception", &[Nothing, Absent, OldBinary, OnlyUpgraded]);
    let node = if exception == Nothing { 0 } else { explorer.choose("node", &[1, 2, 3]) - 1 };
    let mut cluster = Cluster::new(explorer, 3)?;
    // Leases and timers have fallen due during the stop.
    cluster.now.wall = *at + Duration::from_secs(60);
    cluster.checks.upgraded = Some(UpgradedLog::new(recording));
    for (who, host) in cluster.hosts.iter_mut().enumerate() {
        host.storage = Storage::recorded(node_id(who), &recording.disks[who])?;
        host.is_switched_off = exception == Absent && who == node;
        let is_old = exception == if who == node { OldBinary } else { OnlyUpgraded };
        cluster.checks.max_levels[who] = is_old.then_some(*level);
    }
    cluster.restart()?;
    if exception == OnlyUpgraded {
        // S133 fails if any leader raises the level meanwhile.
        cluster.skip(4 * ELECTION)?;
    } else {
        cluster.explore(Races, 2 * ELECTION, |it| it.leader().is_some())?;
        let requests = || [reads(), vec![submit_of(1), Request::Cluster]].concat();
        (0..3).try_for_each(|who| cluster.ask(who, requests()))?;
        let fault = cluster.explorer.choose("fault", &[Fault::LeaderCrashes, Fault::AllRestart]);
        cluster.inject(fault, cluster.target(), node)?;
        cluster.restart()?;
        cluster.prepare(|it| it.leader().is_some())?;
        cluster.checks.upgraded.iter().try_for_each(UpgradedLog::s5_nothing_committed_is_lost)?;
    }
    // The operator upgrades and starts the remaining nodes.
    for who in 0..3 {
        if cluster.checks.max_levels[who].take().is_some() {
            cluster.crash(who);
        }
        cluster.hosts[who].is_switched_off = false;
    }
    let level_of = |it: &Cluster| it.checks.upgraded.as_ref().map(|log| log.state.level());
    cluster.finish(|it| level_of(it) == Some(FeatureLevels::SUPPORTED.max))
}
