//! The logging options, and the subscriber that writes text or JSON lines to standard error.

use std::io::{self, IsTerminal as _};

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::failure::Failure;

/// The logging options of a long-running process.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Logging")]
pub(crate) struct LogOptions {
    /// Log level (error, warn, info or debug), or levels by module, such as
    /// info,dtask_server=debug
    #[arg(long, env = "DTASK_LOG", value_name = "FILTER", default_value = "info")]
    log: String,
    /// Format of the log lines on standard error
    #[arg(
        long,
        env = "DTASK_LOG_FORMAT",
        value_name = "FORMAT",
        value_enum,
        default_value = "text"
    )]
    log_format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Initializes logging.
///
/// # Errors
///
/// The log filter is invalid.
pub(crate) fn start(options: &LogOptions) -> Result<(), Failure> {
    start_at(&options.log, options.log_format)
}

/// Logs only broken invariants, for a command that has no logging options.
pub(crate) fn start_for_invariants() -> Result<(), Failure> {
    start_at("dtask_server::host::invariants=error", LogFormat::Text)
}

/// Starts logging with a filter in the syntax of `--log`. Fails if the filter is invalid.
pub(crate) fn start_at(filter: &str, format: LogFormat) -> Result<(), Failure> {
    let filter = parse(filter)?;
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_target(false)
        .with_ansi(io::stderr().is_terminal());
    let base = tracing_subscriber::registry().with(filter);
    // A second start in one process (tests) keeps the first.
    let _first_stays = match format {
        LogFormat::Text => base.with(lines).try_init(),
        LogFormat::Json => base.with(lines.json()).try_init(),
    };
    Ok(())
}

/// The crates of the programs.
const CRATES: [&str; 9] = [
    "dtask_bench",
    "dtask_cli",
    "dtask_client",
    "dtask_core",
    "dtask_explain",
    "dtask_history",
    "dtask_proto",
    "dtask_server",
    "dtask_worker",
];

/// Refuses a module of DTask whose crate does not exist, because it would silently select nothing.
fn parse(filter: &str) -> Result<Targets, Failure> {
    let filter = filter.parse::<Targets>().map_err(|error| {
        Failure::usage(format!("--log: {error}"))
            .hint("use a level such as info, or a list such as info,dtask_server=debug")
    })?;
    for (target, _) in filter.iter().filter(|(target, _)| target.starts_with("dtask_")) {
        let name = target.split(':').next().unwrap_or_default();
        // A target selects every module that starts with it.
        if !CRATES.iter().any(|known| known.starts_with(name)) {
            return Err(Failure::usage(format!("--log: there is no module `{target}`"))
                .hint("most lines come from dtask_server, dtask_history and dtask_worker"));
        }
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_of_an_unknown_dtask_crate_is_refused() {
        for filter in ["debug", "info,dtask_server::host=debug,h2=warn", "dtask=debug"] {
            assert!(parse(filter).is_ok(), "{filter}");
        }
        let error = parse("info,dtask_runtime::history=debug").expect_err("no crate").to_string();
        assert!(error.contains("`dtask_runtime::history`"), "{error}");
        assert!(error.contains("dtask_history"), "{error}");
    }
}
