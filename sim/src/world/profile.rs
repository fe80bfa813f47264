//! The profiles that bias a seed's faults toward one area.

use std::fmt;
use std::str::FromStr;

/// The area on which a seed concentrates its faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FaultProfile {
    /// No bias: each fault class is enabled in half of the seeds.
    #[default]
    Swarm,
    /// Short partitions, and crashes just after a vote or an append was sent.
    Elections,
    /// Power losses, failed syncs, full disks.
    Disk,
    /// Frequent snapshots, and followers that fall behind.
    Snapshot,
    /// Workers that hang, die, disconnect or pause for long.
    Leases,
    /// Outages and restores of the history database, lost acknowledgments and small backlog limits.
    History,
    /// Many schedules and triggers.
    Cron,
    /// Clocks that step and drift.
    Clock,
    /// Durable functions and their events, under the faults of one of the profiles above.
    Durable,
    /// Rare faults of whole machines and links, between which the cluster must serve (L26).
    Service,
    /// No faults, for measurements.
    Calm,
}

impl FaultProfile {
    /// The profiles that have faults of their own.
    pub const WITH_FAULTS: [Self; 8] = [
        Self::Swarm,
        Self::Elections,
        Self::Disk,
        Self::Snapshot,
        Self::Leases,
        Self::History,
        Self::Cron,
        Self::Clock,
    ];

    /// The profile of [`Self::WITH_FAULTS`] whose turn it is at this seed.
    pub const fn in_rotation(seed: u64) -> Self {
        Self::WITH_FAULTS[(seed % Self::WITH_FAULTS.len() as u64) as usize]
    }

    /// The profile's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Elections => "elections",
            Self::Disk => "disk",
            Self::Snapshot => "snapshot",
            Self::Leases => "leases",
            Self::History => "history",
            Self::Cron => "cron",
            Self::Clock => "clock",
            Self::Durable => "durable",
            Self::Service => "service",
            Self::Calm => "calm",
        }
    }
}

impl FromStr for FaultProfile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::WITH_FAULTS
            .into_iter()
            .chain([Self::Durable, Self::Service, Self::Calm])
            .find(|profile| profile.name() == text)
            .ok_or_else(|| format!("unknown profile {text}: see `dtask-sim run --help`"))
    }
}

impl fmt::Display for FaultProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
