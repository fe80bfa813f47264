//! Runs the simulation for one seed and builds its report.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Runtime;

use super::coverage::EventCounts;
use super::monitor::MonitorHandle;
use super::params::{RunParams, Sabotage};
use super::phases;
use crate::check::Violation;

/// The result of running one seed.
#[derive(Clone, Debug)]
pub struct SeedOutcome {
    pub seed: u64,
    /// The violated invariant, if any.
    pub failure: Option<Violation>,
    /// The hash of the whole trace.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Simulated time, in microseconds.
    pub simulated: u64,
    /// The number of acknowledged submits.
    pub acknowledged: usize,
    pub seen: EventCounts,
    /// The end of the trace, the parameters and the command that reproduces the run.
    pub report: String,
}

/// A run that exceeds this simulated time is stuck.
const TIME_MAX: Duration = Duration::from_secs(1_000);
/// An unoptimized build has large stack frames, and overflows the default of 2 MiB.
const STACK_BYTES: usize = 32 << 20;

/// Runs a seed on a new thread, because the seed also determines the thread's hash map keys.
pub fn run_seed(seed: u64, sabotage: Sabotage, verbose: bool) -> SeedOutcome {
    let draw = Arc::new(RunParams::from_seed(seed));
    let witness = MonitorHandle::new(draw.clone(), verbose);
    let own = witness.clone();
    let drawn = draw.clone();
    let thread = std::thread::Builder::new().name(format!("seed-{seed}")).stack_size(STACK_BYTES);
    let thread = thread.spawn(move || {
        let mut config = madsim::Config::default();
        config.net.send_latency =
            Duration::from_micros(200)..Duration::from_micros(200 + drawn.net.latency_max);
        config.net.packet_loss_rate = drawn.net.loss_permille as f64 / 1_000.0;
        let mut runtime = Runtime::with_seed_and_config(seed, config);
        runtime.set_time_limit(TIME_MAX);
        runtime.block_on(phases::run(own, drawn, sabotage))
    });
    let ended = thread.map(std::thread::JoinHandle::join);
    let mut books = witness.books();
    let mut simulated = 0;
    match ended {
        Ok(Ok(at)) => simulated = at,
        Ok(Err(panic)) => {
            let text = panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            books.record_verdict(Err(Violation::new("PANIC", text.unwrap_or_default())));
        }
        Err(error) => books.record_verdict(Err(Violation::new("PANIC", error.to_string()))),
    }
    let violation = books.failure.as_ref().map_or_else(String::new, ToString::to_string);
    let report = format!(
        "{}VIOLATION {violation}\n  drawn: {draw:?}\n  repeat: DTASK_SEED={seed} cargo sim --test \
         cluster -- --nocapture\n",
        books.trace.report(),
    );
    SeedOutcome {
        seed,
        failure: books.failure.clone(),
        hash: books.trace.hash(),
        events: books.trace.events(),
        simulated,
        acknowledged: books.promises.count(),
        seen: books.seen.clone(),
        report,
    }
}
