//! How soon a leader is replaced (L27, L31), and that it is not replaced without need (L28).
//!
//! The main simulation cannot tell which of its many faults caused an election. Each seed therefore
//! ends with single faults in a healthy [`Cluster`] on a local network.

mod cluster;
mod databases;

use dtask_core::rng::Rng;

use self::cluster::{Cluster, Layout};
use super::names::pick;
use crate::check::{Verdict, Violation, hold};

/// A duration, in milliseconds like all others here, that outlasts every run.
const FOREVER: u64 = u64::MAX / 2;
/// L27's limit after the death of a process, for 3 voters and for 5.
const DEATH_MAX: [u64; 2] = [250, 330];
/// What L31 adds to those limits, because ticks are rarer than reports of refused connections.
const RESTART_EXTRA: u64 = 50;
/// L27's limit for 3 voters with a round trip of up to 34 ms.
const DISTANT_DEATH_MAX: u64 = 450;
/// L27's limits after a silent loss. The first is the minimum election timeout, less the age of the
/// last heartbeat and a tick. The second allows for several split votes.
const SILENCE: std::ops::RangeInclusive<u64> = 350..=6_000;
/// The longest time that a reloading proxy refuses connections.
const RELOAD_MAX: u64 = 110;
/// The longest outage that may pass without an election.
const OUTAGE_MAX: u64 = 500;

/// A fault after which the leader is still alive. Each number is a duration.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    /// A proxy carries all connections of the leader.
    Reload(u64),
    /// A proxy carries the connections of all nodes.
    SharedProxy(u64),
    /// The link between the leader and a follower breaks permanently.
    BrokenLink { follower: usize },
    /// The same, just as the leader's machine is too busy to run it.
    BusyLeader { follower: usize, stall: u64 },
}

pub(super) fn run(seed: u64) -> Verdict {
    let rng = &mut Rng::new(seed).fork("elections");
    let size = pick(rng, &[3, 3, 5]);
    let delays = (0..size).map(|_| (rng.range(1, 3), rng.range(1, 5))).collect();
    let submit_every = pick(rng, &[None, Some(13), Some(29)]);
    let layout = Layout { seed, delays, refusal_takes: 0, submit_every };
    // For 2 s, a new process may wait for the others' clocks before it campaigns (P6.2). The fault
    // then meets any phase of the heartbeats.
    let calm = 1_600 + rng.below(100);
    if rng.chance(1, 4) {
        let delay = rng.range(8, 17);
        let delays = vec![(delay, 2); 3];
        let distant = Layout { delays, refusal_takes: 2 * delay, ..layout.clone() };
        l27_dead_leader_is_replaced(&distant, calm, DISTANT_DEATH_MAX)?;
    } else if rng.chance(1, 4) {
        l27_silent_leader_takes_the_timeout(&layout, calm)?;
    } else if seed.is_multiple_of(3) {
        let limit = DEATH_MAX[usize::from(size > 3)] + RESTART_EXTRA;
        l31_restarted_leader_is_replaced(&layout, calm, rng.range(1, 200), limit)?;
    } else {
        l27_dead_leader_is_replaced(&layout, calm, DEATH_MAX[usize::from(size > 3)])?;
    }
    let follower = rng.below(size - 1) as usize;
    let disturbance = match seed % 4 {
        0 => Disturbance::Reload(rng.range(0, RELOAD_MAX)),
        1 => Disturbance::SharedProxy(rng.range(0, OUTAGE_MAX)),
        2 => Disturbance::BrokenLink { follower },
        _ => Disturbance::BusyLeader { follower, stall: rng.range(0, OUTAGE_MAX) },
    };
    l28_live_leader_is_kept(&layout, calm, disturbance)?;
    databases::s149_new_database_needs_a_majority(&layout, rng)?;
    databases::s149_absent_voter_keeps_its_last_vote(&layout, rng)
}

/// Starts a cluster, and lets it run with a leader for `calm`.
fn start(layout: &Layout, calm: u64, hints: bool) -> Result<(Cluster, usize), Violation> {
    let mut cluster = Cluster::new(layout.clone(), hints);
    cluster.run_until_leader(10_000);
    cluster.run(calm);
    let leader = cluster.leader();
    hold!("L1", leader.is_some(), "a new cluster has no leader: {layout:?}");
    Ok((cluster, leader.unwrap_or(0)))
}

fn l27_silent_leader_takes_the_timeout(layout: &Layout, calm: u64) -> Verdict {
    let (mut cluster, leader) = start(layout, calm, true)?;
    cluster.freeze(leader, FOREVER);
    let took = cluster.run_until_leader(*SILENCE.end() + 1);
    hold!("L27", SILENCE.contains(&took), "a silent leader is replaced in {took} ms");
    Ok(())
}

/// L27: one quick election follows the death of the leader's process.
fn l27_dead_leader_is_replaced(layout: &Layout, calm: u64, limit: u64) -> Verdict {
    let (mut cluster, leader) = start(layout, calm, true)?;
    let term = cluster.term();
    cluster.freeze(leader, FOREVER);
    cluster.others(leader).into_iter().for_each(|other| cluster.refuse(leader, other, FOREVER));
    let took = cluster.run_until_leader(*SILENCE.end());
    let elections = cluster.term() - term;
    hold!(
        "L27",
        took <= limit && elections == 1,
        "replacing a dead leader takes {took} ms and {elections} elections: {layout:?}"
    );
    Ok(())
}

/// L31: a leader that is running again after `outage` is replaced almost as soon as a dead one.
fn l31_restarted_leader_is_replaced(
    layout: &Layout,
    calm: u64,
    outage: u64,
    limit: u64,
) -> Verdict {
    let (mut cluster, leader) = start(layout, calm, true)?;
    let term = cluster.term();
    cluster.restart(leader, outage);
    let took = cluster.run_until_leader(*SILENCE.end());
    let elections = cluster.term() - term;
    hold!(
        "L31",
        took <= limit && elections == 1,
        "replacing a leader that restarts after {outage} ms takes {took} ms and {elections} \
         elections: {layout:?}"
    );
    Ok(())
}

/// L28: reports of refused connections cause no election that timeouts alone would not cause.
fn l28_live_leader_is_kept(layout: &Layout, calm: u64, disturbance: Disturbance) -> Verdict {
    let term_after = |hints| -> Result<u64, Violation> {
        let (mut cluster, leader) = start(layout, calm, hints)?;
        disturbance.inject(&mut cluster, leader);
        cluster.run(1_500);
        Ok(cluster.term())
    };
    let (with, without) = (term_after(true)?, term_after(false)?);
    hold!(
        "L28",
        with <= without,
        "{disturbance:?} leads to term {with}, not {without}: {layout:?}"
    );
    Ok(())
}

impl Disturbance {
    fn inject(self, cluster: &mut Cluster, leader: usize) {
        let followers = cluster.others(leader);
        match self {
            Self::Reload(millis) => {
                followers.iter().for_each(|&other| cluster.refuse(leader, other, millis));
            }
            Self::SharedProxy(millis) => {
                // Last, the leader's links come back.
                Self::Reload(millis + 40).inject(cluster, leader);
                for (place, &one) in followers.iter().enumerate() {
                    followers[..place].iter().for_each(|&other| cluster.refuse(one, other, millis));
                }
            }
            Self::BrokenLink { follower } => cluster.refuse(leader, followers[follower], FOREVER),
            Self::BusyLeader { follower, stall } => {
                Self::BrokenLink { follower }.inject(cluster, leader);
                cluster.freeze(leader, stall);
            }
        }
    }
}
