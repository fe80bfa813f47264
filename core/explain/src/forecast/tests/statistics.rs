//! Checks the draws, and compares long forecasts with queueing theory.

extern crate std;

use dtask_core::rng::Rng;

use super::super::{engine::Engine, setup};
use super::*;

const RUNS: usize = 50_000;
/// How many of the runs the forecast repeats, unless `DTASK_LONG` is set.
const FORECAST_RUNS: usize = 2_500;
const MEAN_SECONDS: f64 = 10.0;

/// The quantiles of an exponential distribution in random order. Their mean is exact, which halves
/// the variance of the mean wait.
fn exponentials(rng: &mut Rng, mean_seconds: f64) -> Vec<Duration> {
    let seconds = |n| -mean_seconds * ((n as f64 + 0.5) / RUNS as f64).ln();
    let mut all: Vec<_> =
        (0..RUNS).map(|n| Duration::from_micros((seconds(n) * 1e6) as u64)).collect();
    all.sort_by_cached_key(|_| rng.next_u64());
    all
}

/// The mean wait in an M/M/c queue, in units of the mean duration. `load` is in erlangs.
fn erlang_c_wait(servers: u32, load: f64) -> f64 {
    let blocking = (1..=servers).fold(1.0, |b, n| load * b / (f64::from(n) + load * b));
    let servers = f64::from(servers);
    servers * blocking / (servers - load * (1.0 - blocking)) / (servers - load)
}

/// The exact waits of the arrivals match the formula, and the forecast matches the exact waits.
#[test]
fn poisson_arrivals_wait_as_long_as_erlang_c_predicts() {
    assert!((erlang_c_wait(1, 0.5) - 1.0).abs() < 1e-9, "the formula fits an M/M/1 queue");
    let runs = if std::env::var_os("DTASK_LONG").is_some() { RUNS } else { FORECAST_RUNS };
    for (workers, slots, load) in [(1, 1, 0.5), (2, 2, 2.8)] {
        let (mut rng, mut now) = (Rng::new(7), FROM);
        let mut model = with_arrivals(model(slots, []), &[], 0);
        model.workers = vec![model.workers[0].clone(); workers];
        // The total wait after each arrival, if each takes the slot that is free first.
        let mut waits = vec![Duration::ZERO];
        let mut free_at = vec![FROM; workers * slots as usize];
        let gaps = exponentials(&mut rng, MEAN_SECONDS / load);
        for (gap, duration) in gaps.into_iter().zip(exponentials(&mut rng, MEAN_SECONDS)) {
            now = now + gap;
            let attempts = vec![Sample { duration, outcome: Outcome::Succeeded }];
            model.arrivals.push(Arrival { at: now, attempts, ..Arrival::default() });
            free_at.sort();
            waits.push(waits[waits.len() - 1] + free_at[0].since(now));
            free_at[0] = free_at[0].max(now) + duration;
        }
        let mean = waits[RUNS].as_secs_f64() / RUNS as f64;
        let expected = MEAN_SECONDS * erlang_c_wait(workers as u32 * slots, load);
        std::println!("mean wait {mean:.3} s, Erlang C {expected:.3} s");
        assert!((mean / expected - 1.0).abs() < 0.05, "{mean} s instead of {expected} s");

        model.arrivals.truncate(runs);
        let seconds = model.arrivals[runs - 1].at.since(FROM).as_secs() + HOUR;
        let job = &trial(&model, seconds).tasks["job"];
        assert_eq!((job.succeeded, job.total_wait), (runs as u64, waits[runs]));
    }
}

/// Two schedules that compete for `slots`, with durations of 1 to 50 s.
fn competing(slots: u32) -> Model {
    let samples: Vec<Sample> = (1..=50).map(succeeds).collect();
    let jittered = TaskDraft { jitter_ms: Some(5_000), ..every("b", 120) };
    model(slots, [(every("a", 120), &samples), (jittered, &samples)])
}

#[test]
fn trial_depends_only_on_its_seed() {
    let with_seed =
        |seed| finished_runs(&competing(1), Start::Idle(FROM), &Options { seed, ..options(HOUR) });
    assert_eq!(with_seed(1), with_seed(1));
    assert_ne!(with_seed(1).0, with_seed(2).0);
}

#[test]
fn change_of_capacity_leaves_the_drawn_durations_unchanged() {
    let durations = |slots| {
        let (trial, runs) = finished_runs(&competing(slots), Start::Idle(FROM), &options(HOUR));
        let length = |run: &RunView| Some(run.finished_at?.since(run.started_at?));
        let mut runs: Vec<_> =
            runs.iter().map(|(id, run)| (id.clone(), run.run, length(run))).collect();
        runs.sort();
        (runs, trial.tasks["b"].total_wait)
    };
    let ((tight, long_wait), (roomy, short_wait)) = (durations(1), durations(2));
    assert_eq!((tight.len(), &tight), (60, &roomy));
    assert!(long_wait > short_wait);
    assert!(tight.windows(2).filter(|pair| pair[0].2 != pair[1].2).count() > 50);
}

#[test]
fn finished_runs_leave_memory_and_progress_is_reported() {
    let model = model(1, [(every("a", 1), &[Sample { duration: secs(1) / 2, ..succeeds(0) }])]);
    let mut reports = Vec::new();
    let mut collect = |event: Event<'_>| {
        if let Event::Progress { at, runs } = event {
            reports.push((at, runs));
        }
    };
    let mut engine =
        Engine::new(&model, Start::Idle(FROM), &options(20_000), &mut collect).expect("it starts");
    setup::load(&mut engine, &model).expect("the model is valid");
    engine.run().expect("the forecast succeeds");
    assert!(engine.state.records() < 1_000, "{} records", engine.state.records());
    assert_eq!(engine.finish().runs, 20_000);
    assert!(reports.len() > 1 && reports.is_sorted(), "{reports:?}");
}
