//! Measures a forecast of 1,000 schedules for a week, with enough slots and with too few: `cargo
//! run --release -p dtask-explain --example forecast_speed`.

use std::error::Error;
use std::time::{Duration, Instant};

use dtask_core::spec::TaskDraft;
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{
    Model, ModelTask, ModelWorker, Options, Outcome, RUNS_MAX, Sample, Start, run,
};

const DAY: Duration = Duration::from_secs(86_400);
/// Each expression is used by a quarter of the schedules.
const EXPRESSIONS: [&str; 4] = ["*/5 * * * *", "*/15 * * * *", "0 * * * *", "30 2 * * *"];

fn model(slots: u32) -> Result<Model, Box<dyn Error>> {
    let mut model = Model::default();
    for index in 0..1_000 {
        let (id, queue) = (format!("task-{index}"), format!("queue-{}", index % 10));
        let (cron, timezone) = (Some(EXPRESSIONS[index % 4]), Some("Europe/Paris"));
        let draft = TaskDraft {
            id: &id,
            kind: "exec",
            queue: &queue,
            cron,
            timezone,
            ..Default::default()
        };
        let task = draft.check().map_err(|errors| format!("{errors:?}"))?;
        let sample = |n: u64| Sample {
            duration: Duration::from_millis(1_000 + n * 293 + index as u64),
            outcome: if n.is_multiple_of(50) { Outcome::Failed } else { Outcome::Succeeded },
        };
        model.durations.insert(id.into(), (0..200).map(sample).collect());
        model.tasks.push(ModelTask { task, paused: false });
    }
    for index in 0..20 {
        let (name, kinds) = (format!("w{index}").into(), vec!["exec".into()]);
        model.workers.push(ModelWorker { name, slots, kinds, ..ModelWorker::default() });
    }
    Ok(model)
}

fn main() -> Result<(), Box<dyn Error>> {
    let from = Timestamp::from_seconds(1_805_673_600);
    let options =
        Options { seed: 1, span: 7 * DAY, overtime: DAY, buckets: 168, runs_max: RUNS_MAX };
    for slots in [50, 2] {
        let model = model(slots)?;
        let start = Instant::now();
        let trial = run(&model, Start::Idle(from), &options, &mut |_| ())?;
        let elapsed = start.elapsed();
        let latest = trial.tasks.values().filter_map(|task| task.latest).map(|it| it.wait).max();
        println!(
            "{:4} slots: {} runs in {elapsed:.2?}, {:.1?} per run; longest wait {:.0?}",
            20 * slots,
            trial.runs,
            elapsed.div_f64(trial.runs as f64),
            latest.unwrap_or_default(),
        );
    }
    Ok(())
}
