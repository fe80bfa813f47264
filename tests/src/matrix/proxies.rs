//! Fault cases for proxied connections: latency, low bandwidth, loss, stalls and resets.

use std::time::Duration;

use anyhow::Result;

use super::{CaseSetup, FaultCase, Testbed};
use crate::proxy::{Proxy, ProxyDirection};

pub(super) const CASES: &[FaultCase] = &[
    FaultCase {
        name: "wire-slow",
        description: "40 to 60 ms each way on every line for 8 s",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 6,
        inject: slow,
    },
    FaultCase {
        name: "wire-narrow",
        description: "128 KiB/s on every line for 8 s",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 8,
        inject: narrow,
    },
    FaultCase {
        name: "wire-loss",
        description: "2 % of the chunks come 200 ms late, and what follows them, for 8 s",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 8,
        inject: lossy,
    },
    FaultCase {
        name: "wire-reset",
        description: "every connection is reset in mid-stream, every 300 ms for 8 s",
        short: true,
        plan: CaseSetup::PROXIES,
        // On a busy machine no session outlasts the 8 s of resets. A worker then backs off for up to
        // 2 s, and waits up to 3 s for a new leader's welcome.
        gap_max: 13,
        inject: reset,
    },
    FaultCase {
        name: "wire-half-open",
        description: "the leader's end of every connection is gone and the other end is not told",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 12,
        inject: half_open,
    },
    FaultCase {
        name: "wire-stall",
        description: "every line of the leader stalls for 8 s; connections stay",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 14,
        inject: stall,
    },
    FaultCase {
        name: "wire-one-way",
        description: "what the leader says to the other nodes stalls for 8 s; their words arrive",
        short: false,
        plan: CaseSetup::PROXIES,
        gap_max: 12,
        inject: one_way,
    },
];

fn all(field: &mut Testbed, fault: impl Fn(&Proxy)) {
    field.mark_fault();
    field.proxies.values().for_each(fault);
    field.sleep(8.0);
    field.proxies.values().for_each(Proxy::heal);
    field.sleep(2.0);
}

fn slow(field: &mut Testbed) -> Result<()> {
    all(field, |wire| wire.delay(Duration::from_millis(40), Duration::from_millis(20)));
    Ok(())
}

fn narrow(field: &mut Testbed) -> Result<()> {
    all(field, |wire| wire.limit_bandwidth(128 << 10));
    Ok(())
}

fn lossy(field: &mut Testbed) -> Result<()> {
    all(field, |wire| wire.lose(20));
    Ok(())
}

fn reset(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for _ in 0..26 {
        field.proxies.values().for_each(Proxy::reset);
        field.sleep(0.3);
    }
    // The gap is measured until the workload ends, which must be later than its limit.
    field.sleep(5.0);
    Ok(())
}

fn half_open(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let leader = field.cluster.leader()?;
        field.mark_fault();
        let to_leader = field.proxies.iter().filter(|((_, to), _)| *to == leader);
        to_leader.for_each(|(_, wire)| wire.half_open());
        field.sleep(5.0);
    }
    Ok(())
}

fn stall(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    let of_leader: Vec<_> =
        field.proxies.keys().copied().filter(|(from, to)| [*from, *to].contains(&leader)).collect();
    field.mark_fault();
    for wire in of_leader.iter().filter_map(|key| field.proxies.get(key)) {
        wire.silence(ProxyDirection::ToServer, true);
        wire.silence(ProxyDirection::ToClient, true);
    }
    field.sleep(8.0);
    field.proxies.values().for_each(Proxy::heal);
    field.sleep(4.0);
    Ok(())
}

fn one_way(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    field.mark_fault();
    for ((from, to), wire) in &field.proxies {
        // A node sends on the connections that it opened, and gets only HTTP/2 control frames back
        // on them.
        if *from == leader {
            wire.silence(ProxyDirection::ToServer, true);
        } else if *from != 0 && *to == leader {
            wire.silence(ProxyDirection::ToClient, true);
        }
    }
    field.sleep(8.0);
    field.proxies.values().for_each(Proxy::heal);
    field.sleep(4.0);
    Ok(())
}
