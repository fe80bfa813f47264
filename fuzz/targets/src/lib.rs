//! The bodies of DTask's fuzz targets. Each is a plain function of bytes, so it runs both under
//! libFuzzer on nightly Rust and in `cargo test -p dtask-fuzz`, which replays the committed
//! corpora. docs/internals/fuzzing.md explains how to run and add one.

mod apply;
#[cfg(feature = "edges")]
mod calendar_files;
#[cfg(feature = "edges")]
mod calendar_models;
mod calendars;
#[cfg(feature = "edges")]
mod certificate;
mod cluster;
mod commands;
mod conditions;
#[cfg(feature = "edges")]
mod config;
mod cron;
mod cron_oracle;
mod disk;
#[cfg(feature = "edges")]
mod durable_calls;
mod entries;
mod entry;
#[cfg(feature = "edges")]
mod forecast;
mod frames;
mod host;
#[cfg(feature = "edges")]
mod http2;
#[cfg(feature = "edges")]
mod import;
mod journals;
#[cfg(feature = "edges")]
mod json;
mod log;
pub mod meter;
mod node_peer;
mod peer;
#[cfg(feature = "edges")]
mod postgres;
mod replay;
#[cfg(feature = "edges")]
mod requests;
mod restart;
#[cfg(feature = "edges")]
mod search;
pub mod seeds;
mod sessions;
#[cfg(feature = "edges")]
mod sign_on;
#[cfg(feature = "edges")]
mod small_parsers;
mod snapshot;
#[cfg(feature = "edges")]
mod task_file;
mod worker;
mod world;

/// A fuzz target's name, description and entry point.
#[derive(Clone, Copy, Debug)]
pub struct FuzzTarget {
    /// Names the binary, the corpus and the dictionary.
    pub name: &'static str,
    pub description: &'static str,
    /// Runs one input, and panics if it finds a bug.
    pub run: fn(&[u8]),
}

/// All fuzz targets. The replay, the fuzzer and the docs all use this one list.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget {
        name: "entry",
        description: "entries of the replicated log, their commands and profiles",
        run: entry::run,
    },
    FuzzTarget { name: "log", description: "segments and records of a node's log", run: log::run },
    FuzzTarget {
        name: "snapshot",
        description: "a snapshot's stream, in any pieces",
        run: snapshot::run,
    },
    FuzzTarget { name: "peer", description: "envelopes between nodes", run: peer::run },
    FuzzTarget {
        name: "frames",
        description: "frames of a worker's session, both ways",
        run: frames::run,
    },
    FuzzTarget {
        name: "cron",
        description: "cron expressions, zones, durations, moments",
        run: cron::run,
    },
    FuzzTarget {
        name: "cron_oracle",
        description: "fire times against a walk minute by minute",
        run: cron_oracle::run,
    },
    FuzzTarget {
        name: "apply",
        description: "arbitrary entries applied to a state",
        run: apply::run,
    },
    FuzzTarget {
        name: "restart",
        description: "a node's start from an arbitrary disk",
        run: restart::run,
    },
    FuzzTarget {
        name: "replay",
        description: "dtask replay on a damaged data directory",
        run: replay::run,
    },
    FuzzTarget {
        name: "node_peer",
        description: "arbitrary peers' messages to a node",
        run: node_peer::run,
    },
    FuzzTarget {
        name: "worker",
        description: "arbitrary frames and moments for a worker",
        run: worker::run,
    },
    FuzzTarget {
        name: "sessions",
        description: "arbitrary workers' frames to a leader",
        run: sessions::run,
    },
    FuzzTarget {
        name: "cluster",
        description: "the schedule of a cluster of three",
        run: cluster::run,
    },
    FuzzTarget { name: "world", description: "faults and load of a World run", run: world::run },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "requests",
        description: "gRPC requests to domain values",
        run: requests::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "json",
        description: "HTTP bodies, queries and keys to domain values",
        run: json::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "config",
        description: "dtask.toml under the command line",
        run: config::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "import",
        description: "crontabs, Dkron jobs, Kubernetes CronJobs and calendars",
        run: import::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "task_file",
        description: "task files in YAML and JSON",
        run: task_file::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "forecast",
        description: "forecast models and a short trial of each",
        run: forecast::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "postgres",
        description: "PostgreSQL URLs, password files and logins",
        run: postgres::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "certificate",
        description: "a PostgreSQL server's certificate",
        run: certificate::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "http2",
        description: "HTTP/2 frames and gRPC length prefixes",
        run: http2::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "small_parsers",
        description: "secret masks, URL prefixes, headers, page tokens and backup headers",
        run: small_parsers::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "sign_on",
        description: "JWTs, key sets, discovery documents, callbacks and --sso files",
        run: sign_on::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "calendar_files",
        description: "calendar files, iCalendar files and lists of dates",
        run: calendar_files::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "durable_calls",
        description: "the calls, names and output of durable services and scripts",
        run: durable_calls::run,
    },
    #[cfg(feature = "edges")]
    FuzzTarget {
        name: "search",
        description: "search filters, error groups and the tokens of bulk actions",
        run: search::run,
    },
];

/// Runs the named target on one input. Panics if it finds a bug, or if there is no such target.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    (target.expect("the target is in the table").run)(data);
}
