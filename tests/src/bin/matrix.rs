//! `dtask-matrix`: runs all fault-injection cases, or the named ones, and prints a table of
//! results.

use std::process::ExitCode;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use dtask_tests::matrix::{self, CaseResult, FaultCase};

const HELP: &str = "\
Usage: dtask-matrix [--short | --list | CASE…]

Runs every case of the matrix of real faults, those of the short form, or the named ones, on the
binaries. docs/internals/fault-injection.md says what each one shows.";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let all = matrix::cases();
    let chosen: Vec<FaultCase> = match words.first().map(String::as_str) {
        Some("--help" | "-h") => {
            println!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Some("--list") => {
            all.iter().for_each(|case| println!("{:20} {}", case.name, case.description));
            return ExitCode::SUCCESS;
        }
        Some("--short") => all.into_iter().filter(|case| case.short).collect(),
        Some(_) => {
            if let Some(word) = words.iter().find(|word| all.iter().all(|c| c.name != **word)) {
                eprintln!("error: no case `{word}`; --list shows them");
                return ExitCode::from(2);
            }
            all.into_iter().filter(|case| words.iter().any(|word| word == case.name)).collect()
        }
        None => all,
    };
    let mut table = vec![head()];
    let (mut failed, mut skipped) = (Vec::new(), Vec::new());
    println!("{}", head());
    // The cases mostly wait. Only the short ones are known to keep their limits side by side.
    let threads = if words.first().is_some_and(|word| word == "--short") { 2 } else { 1 };
    // This case leaves 300 ms for each connection, which unoptimized nodes on a busy core can miss.
    let (alone, others): (Vec<_>, Vec<_>) =
        chosen.into_iter().partition(|case| case.name == "wire-reset");
    let mut report = |case: &FaultCase, verdict: CaseResult, took: Duration| {
        let line = line(case, &verdict, took.as_secs_f64());
        println!("{line}");
        match &verdict {
            CaseResult::Passed(_) => {}
            CaseResult::Failed(why) => {
                println!("{why}");
                failed.push(case.name);
            }
            CaseResult::Skipped(_) => skipped.push(case.name),
        }
        table.push(line);
    };
    run_cases(&alone, 1, &mut report);
    run_cases(&others, threads, &mut report);
    println!("\n{}", table.join("\n"));
    if !skipped.is_empty() {
        let count = skipped.len();
        println!("\nNOT SHOWN: this machine does not allow {count} cases: {}", skipped.join(" "));
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("\nfailed: repeat with `cargo xtask matrix {}`", failed.join(" "));
    ExitCode::FAILURE
}

/// Runs `threads` cases at a time, and reports each when it ends.
fn run_cases(
    cases: &[FaultCase],
    threads: usize,
    mut report: impl FnMut(&FaultCase, CaseResult, Duration),
) {
    let waiting = Mutex::new(cases.iter());
    let next = &|| waiting.lock().expect("no thread panics with the lock").next();
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for sender in vec![sender; threads] {
            scope.spawn(move || {
                while let Some(case) = next() {
                    sender.send((case, matrix::run(case))).expect("the receiver waits");
                }
            });
        }
        for (case, (verdict, took)) in results {
            report(case, verdict, took);
        }
    });
}

fn head() -> String {
    let (calls, acks, effects) = ("calls", "acked", "effects");
    let (gap, settled, took) = ("gap s", "settled s", "took s");
    format!(
        "{:20} {calls:>6} {acks:>6} {effects:>7} {gap:>6} {settled:>9} {took:>7}  verdict",
        "case"
    )
}

fn line(case: &FaultCase, verdict: &CaseResult, took: f64) -> String {
    let name = case.name;
    match verdict {
        CaseResult::Passed(figures) => format!(
            "{name:20} {:6} {:6} {:7} {:6.2} {:9.1} {took:7.1}  passed",
            figures.calls,
            figures.acknowledged,
            figures.effects,
            figures.gap.as_secs_f64(),
            figures.settled.as_secs_f64(),
        ),
        CaseResult::Failed(why) => {
            let first = why.lines().next().unwrap_or_default();
            format!("{name:20} {:48} {took:7.1}  FAILED: {first}", "")
        }
        CaseResult::Skipped(why) => format!("{name:20} {:48} {took:7.1}  SKIPPED: {why}", ""),
    }
}
