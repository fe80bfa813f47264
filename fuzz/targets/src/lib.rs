//! The bodies of DTask's fuzz targets. Each is a plain function of bytes, so it runs both under
//! libFuzzer on nightly Rust and in `cargo test -p dtask-fuzz`, which replays the committed
//! corpora. docs/internals/fuzzing.md explains how to run and add one.

mod apply;
mod cluster;
mod commands;
mod conditions;
#[cfg(feature = "edges")]
mod config;
mod cron;
mod cron_oracle;
mod disk;
mod entries;
mod entry;
mod frames;
mod host;
#[cfg(feature = "edges")]
mod json;
mod log;
pub mod meter;
mod node_peer;
mod peer;
#[cfg(feature = "edges")]
mod requests;
mod restart;
pub mod seeds;
mod sessions;
mod snapshot;
mod worker;
mod world;

/// A fuzz target's name, description and entry point.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Names the binary, the corpus and the dictionary.
    pub name: &'static str,
    pub says: &'static str,
    /// Runs one input, and panics if it finds a bug.
    pub run: fn(&[u8]),
}

/// All fuzz targets. The replay, the fuzzer and the docs all use this one list.
pub const TARGETS: &[Target] = &[
    Target {
        name: "entry",
        says: "entries of the replicated log, their commands and profiles",
        run: entry::run,
    },
    Target { name: "log", says: "segments and records of a node's log", run: log::run },
    Target { name: "snapshot", says: "a snapshot's stream, in any pieces", run: snapshot::run },
    Target { name: "peer", says: "envelopes between nodes", run: peer::run },
    Target { name: "frames", says: "frames of a worker's session, both ways", run: frames::run },
    Target { name: "cron", says: "cron expressions, zones, durations, moments", run: cron::run },
    Target {
        name: "cron_oracle",
        says: "fire times against a walk minute by minute",
        run: cron_oracle::run,
    },
    Target { name: "apply", says: "arbitrary entries applied to a state", run: apply::run },
    Target { name: "restart", says: "a node's start from an arbitrary disk", run: restart::run },
    Target { name: "node_peer", says: "arbitrary peers' messages to a node", run: node_peer::run },
    Target { name: "worker", says: "arbitrary frames and moments for a worker", run: worker::run },
    Target { name: "sessions", says: "arbitrary workers' frames to a leader", run: sessions::run },
    Target { name: "cluster", says: "the schedule of a cluster of three", run: cluster::run },
    Target { name: "world", says: "faults and load of a World run", run: world::run },
    #[cfg(feature = "edges")]
    Target { name: "requests", says: "gRPC requests to domain values", run: requests::run },
    #[cfg(feature = "edges")]
    Target { name: "json", says: "HTTP bodies, queries and keys to domain values", run: json::run },
    #[cfg(feature = "edges")]
    Target { name: "config", says: "dtask.toml under the command line", run: config::run },
];

/// Runs the named target on one input. Panics if it finds a bug, or if there is no such target.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    (target.expect("the target is in the table").run)(data);
}
