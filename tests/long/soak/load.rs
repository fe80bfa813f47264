//! The soak test's load: a schedule, and rounds of one task of each kind, submitted with the CLI.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dtask_tests::process::{EFFECT_HANDLER, binary, run_cli};

/// The period of the schedule `tick`.
pub(super) const PERIOD: Duration = Duration::from_secs(5);
/// The number of concurrency keys.
pub(super) const KEYS: u32 = 2;
/// Each client starts a round this often, if the cluster keeps up.
const ROUND: Duration = Duration::from_secs(2);
const CLIENTS: usize = 3;
/// The payload of one task in each round, so that the log passes through many files.
const PADDING_BYTES: usize = 96 << 10;

/// The worker options for the handlers other than `effect`. Each logs its work under an id that
/// `guarantees` can derive from the round.
pub(super) fn handlers() -> Vec<String> {
    let effect = |id: &str| format!("echo 3 | DTASK_TASK_ID={id} {EFFECT_HANDLER}");
    let flow = format!("{} flow", binary("dtask").display());
    let step = |name| {
        format!("{flow} step {name} -- sh -c '{}'", effect(&format!("$DTASK_TASK_ID.{name}")))
    };
    let handlers = [
        format!("hook={}", effect("${DTASK_TASK_ID%%~*}.hook")),
        format!("flow={} && {flow} sleep nap 1s && {}", step("first"), step("second")),
    ];
    handlers.into_iter().flat_map(|it| ["--handler".to_owned(), it]).collect()
}

/// Runs a command, which must succeed because a quorum is always healthy. A `+` is a space inside
/// an argument.
pub(super) fn run(servers: &str, line: &str) -> Result<()> {
    let words = Vec::from_iter(line.split(' ').map(|word| word.replace('+', " ")));
    let (code, text) = run_cli(servers, &Vec::from_iter(words.iter().map(String::as_str)))?;
    ensure!(code == 0, "`{line:.100}` ended with {code}: {text}");
    Ok(())
}

pub(super) fn start_schedule(servers: &str) -> Result<()> {
    let options = format!("--every {}s --misfire fire-all --overlap allow", PERIOD.as_secs());
    run(servers, &format!("submit effect --id tick --payload 3 {options}"))
}

/// Submits whole rounds until `stop` or the first error, and returns their number.
pub(super) fn submit_rounds(servers: &str, stop: &AtomicBool) -> Result<u32> {
    let next = AtomicU32::new(0);
    let client = || {
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            submit_round(servers, next.fetch_add(1, Ordering::Relaxed))
                .inspect_err(|_| stop.store(true, Ordering::Relaxed))?;
            std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|_| scope.spawn(client)));
        clients.into_iter().try_for_each(|it| it.join().map_err(|_| anyhow!("it panicked"))?)
    })?;
    Ok(next.into_inner())
}

fn submit_round(servers: &str, n: u32) -> Result<()> {
    let (key, padding) = (n % KEYS, "x".repeat(PADDING_BYTES));
    [
        format!("submit effect --id plain-{n} --payload 300 --on-finish hook --hook-retries 5"),
        format!("submit effect --id dependent-{n} --payload 3 --after-task plain-{n}"),
        format!("submit effect --id retried-{n} --payload 3+1 --max-retries 5"),
        format!("submit effect --id keyed-{n} --payload 100 --key k{key}"),
        format!("submit effect --id large-{n} --payload 3+{padding} --in 2s"),
        format!("submit flow --id durable-{n} --durable"),
        format!("submit effect --id cancelled-{n} --payload 3 --in 1m"),
        format!("task cancel cancelled-{n}"),
    ]
    .iter()
    .try_for_each(|line| run(servers, line))
}
