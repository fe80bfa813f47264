//! Predicts runs by driving the real leader and state machine in virtual time.
//!
//! There is no Raft: each proposal is applied at once, and the wall clock then jumps to the next
//! event. The monotonic clock stands still, so no lease expires and workers need no heartbeats.
//! Commit latency, faults and handlers that slow each other down are not modeled.

mod arrivals;
mod engine;
mod gauges;
mod model;
mod report;
mod rows;
mod setup;
mod stubs;
mod tally;
#[cfg(test)]
mod tests;

pub use model::{
    Arrival, Model, ModelQueue, ModelTask, ModelWorker, Options, Outcome, RUNS_MAX, Sample, Start,
};
pub use report::{Event, ForecastError, Lateness, QueueFigures, Series, TaskFigures, Trial};

/// Simulates one trial. The result depends only on the arguments, and memory grows with the model
/// and the backlog, but not with the number of runs.
pub fn run(
    model: &Model,
    start: Start,
    options: &Options,
    on_event: &mut dyn FnMut(Event<'_>),
) -> Result<Trial, ForecastError> {
    let mut engine = engine::Engine::new(model, start, options, on_event)?;
    setup::load(&mut engine, model)?;
    engine.run()?;
    Ok(engine.finish())
}
