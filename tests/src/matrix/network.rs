//! Fault cases for network partitions between namespaces, in both directions or in one.

use anyhow::{Context as _, Result};

use super::{CaseSetup, FaultCase, Testbed};
use crate::netns::NetNamespaces;

pub(super) const CASES: &[FaultCase] = &[
    FaultCase {
        name: "cut-leader",
        description: "the leader's link is cut for 8 s",
        short: true,
        plan: CaseSetup::NAMESPACES,
        gap_max: 12,
        inject: cut_leader,
    },
    FaultCase {
        name: "cut-follower",
        description: "a follower's link is cut for 8 s",
        short: false,
        plan: CaseSetup::NAMESPACES,
        gap_max: 8,
        inject: cut_follower,
    },
    FaultCase {
        name: "cut-all",
        description: "every node's link is cut for 8 s: nobody has a majority",
        short: false,
        plan: CaseSetup::NAMESPACES,
        gap_max: 20,
        inject: cut_all,
    },
    FaultCase {
        name: "cut-worker",
        description: "a worker's link is cut for 20 s, longer than its lease",
        short: false,
        plan: CaseSetup::NAMESPACES,
        gap_max: 8,
        inject: cut_worker,
    },
    FaultCase {
        name: "mute-leader",
        description: "nothing that the leader sends reaches the other nodes for 8 s; it hears them",
        short: true,
        plan: CaseSetup::NAMESPACES,
        gap_max: 12,
        inject: mute_leader,
    },
    FaultCase {
        name: "deaf-leader",
        description: "the leader hears no other node for 8 s; they hear it",
        short: false,
        plan: CaseSetup::NAMESPACES,
        gap_max: 12,
        inject: deaf_leader,
    },
];

/// The number of the first worker's namespace.
const WORKER: usize = 4;

fn spaces(field: &Testbed) -> Result<&NetNamespaces> {
    field.namespaces.as_ref().context("the plan has namespaces")
}

fn cut(field: &mut Testbed, places: &[usize], seconds: f64) -> Result<()> {
    field.mark_fault();
    places.iter().try_for_each(|place| spaces(field)?.cut(*place))?;
    field.sleep(seconds);
    places.iter().try_for_each(|place| spaces(field)?.join(*place))?;
    field.sleep(4.0);
    Ok(())
}

fn cut_leader(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    cut(field, &[leader], 8.0)
}

fn cut_follower(field: &mut Testbed) -> Result<()> {
    let follower = field.cluster.follower()?;
    cut(field, &[follower], 8.0)
}

fn cut_all(field: &mut Testbed) -> Result<()> {
    let all: Vec<usize> = field.cluster.ids().collect();
    cut(field, &all, 8.0)
}

fn cut_worker(field: &mut Testbed) -> Result<()> {
    cut(field, &[WORKER], 20.0)
}

fn mute_leader(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    let others = field.cluster.ids().filter(|id| *id != leader);
    one_way(field, &others.map(|other| (leader, other)).collect::<Vec<_>>())
}

fn deaf_leader(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    let others = field.cluster.ids().filter(|id| *id != leader);
    one_way(field, &others.map(|other| (other, leader)).collect::<Vec<_>>())
}

fn one_way(field: &mut Testbed, routes: &[(usize, usize)]) -> Result<()> {
    field.mark_fault();
    routes.iter().try_for_each(|(from, to)| spaces(field)?.silence(*from, *to))?;
    field.sleep(8.0);
    routes.iter().try_for_each(|(from, to)| spaces(field)?.unsilence(*from, *to))?;
    field.sleep(4.0);
    Ok(())
}
