//! Runs the trials of a forecast on all processor cores, within the limit on simulated runs.

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dtask_core::time::Timestamp;
use dtask_explain::forecast::{self as engine, Event, ForecastError, RUNS_MAX, Start, Trial};
use dtask_server::serve::backup;

use super::progress::Progress;
use super::size;
use crate::failure::Failure;

/// The number of intervals in a series. A week has 336 half hours.
const BUCKETS: usize = 336;

/// The period of a forecast, and the state that it starts from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan<'a> {
    pub from: Timestamp,
    pub span: Duration,
    /// How long after the period its runs may still start.
    pub overtime: Duration,
    pub backup: Option<&'a Path>,
    pub seed: u64,
}

impl Plan<'_> {
    /// Runs each model its number of times. Trial `n` of every model has the same seed.
    pub(super) fn run<const N: usize>(
        &self,
        models: [(&engine::Model, usize); N],
    ) -> Result<[Vec<Trial>; N], Failure> {
        let jobs = models.iter().enumerate();
        let jobs: Vec<_> =
            jobs.flat_map(|(at, (_, count))| (0..*count).map(move |n| (at, n))).collect();
        let runs_max = RUNS_MAX / jobs.len().max(1) as u64;
        for (model, _) in models.iter().filter(|(_, count)| *count > 0) {
            self.check_size(model, jobs.len())?;
        }
        let (next, simulated, progress) = (AtomicUsize::new(0), AtomicU64::new(0), Progress::new());
        let total = self.span.as_millis() as u64 * jobs.len() as u64;
        let work = || {
            let mut done = Vec::new();
            while let Some(&(at, number)) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let mut reached = 0;
                let trial = self.trial(models[at].0, number, runs_max, |now| {
                    let millis = now.since(self.from).min(self.span).as_millis() as u64;
                    let step = millis.saturating_sub(std::mem::replace(&mut reached, millis));
                    let percent = 100 * simulated.fetch_add(step, Ordering::Relaxed) / total;
                    progress.show(|| format!("simulated {percent}% of {} trials", jobs.len()));
                });
                // The other trials would fail in the same way.
                let trial = trial.inspect_err(|_| next.store(jobs.len(), Ordering::Relaxed))?;
                done.push((at, number, trial));
            }
            Ok::<_, Failure>(done)
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(jobs.len());
        let done: Result<Vec<_>, _> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        });
        let mut done: Vec<_> = done?.into_iter().flatten().collect();
        done.sort_by_key(|(at, number, _)| (*at, *number));
        let mut trials = [const { Vec::new() }; N];
        done.into_iter().for_each(|(at, _, trial)| trials[at].push(trial));
        Ok(trials)
    }

    fn trial(
        &self,
        model: &engine::Model,
        number: usize,
        runs_max: u64,
        mut reached: impl FnMut(Timestamp),
    ) -> Result<Trial, Failure> {
        let start = match self.backup {
            Some(path) => {
                Start::Backup(Box::new(backup::read(path).map_err(Failure::usage)?.state))
            }
            None => Start::Idle(self.from),
        };
        let Self { span, overtime, .. } = *self;
        let seed = self.seed.wrapping_mul(1_000).wrapping_add(number as u64);
        let options = engine::Options { seed, span, overtime, buckets: BUCKETS, runs_max };
        let trial = engine::run(model, start, &options, &mut |event| {
            if let Event::Progress { at, .. } = event {
                reached(at);
            }
        });
        reached(self.from + span);
        trial.map_err(|error| match error {
            ForecastError::TooManyRuns { .. } => too_many_runs(),
            error => Failure::usage(format!("cannot simulate the model: {error}")),
        })
    }

    /// Fails if `trials` trials of this size are expected to exceed the limit.
    pub(super) fn check_size(&self, model: &engine::Model, trials: usize) -> Result<(), Failure> {
        match size::exceeds(self, model, RUNS_MAX / trials.max(1) as u64) {
            true => Err(too_many_runs()),
            false => Ok(()),
        }
    }
}

fn too_many_runs() -> Failure {
    let why = format!("the trials would simulate more than {RUNS_MAX} runs or attempts in total");
    Failure::usage(why).hint("lower --trials, or shorten the period with --for")
}
