//! `cargo xtask fuzz`: runs the fuzz targets with nightly Rust and cargo-fuzz. `cargo xtask test`
//! does not use this; it replays the committed corpora on stable Rust.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

/// Release, with debug assertions and overflow checks. No sanitizer: the core is safe Rust, and
/// an input runs several times as fast.
const BUILD: &[&str] = &["+nightly", "fuzz", "build", "-O", "-a", "-s", "none"];
/// Where cargo-fuzz puts the binaries, below `fuzz/target`.
const BINARIES: &str = "fuzz/target/x86_64-unknown-linux-gnu/release";
/// The working corpora, before they are minimised into the committed ones.
const WORK: &str = "fuzz/target/work";
/// Time and memory limits. The timeout is generous, so that a busy machine does not cause a false
/// finding.
const LIMITS: &[&str] = &["-timeout=60", "-report_slow_units=60", "-rss_limit_mb=2048"];
/// The interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(30);

/// The parsed command-line arguments.
struct FuzzOptions {
    targets: Vec<String>,
    minutes: u64,
    minimise: bool,
}

/// Runs the fuzz targets, or minimises their corpora.
pub(crate) fn run(args: &[&str]) -> Result<()> {
    let plan = parse_options(args)?;
    require_cargo_fuzz()?;
    for target in &plan.targets {
        build(target)?;
    }
    if plan.minimise {
        return plan.targets.iter().try_for_each(|target| minimise(target));
    }
    let mut rows = Vec::new();
    for target in &plan.targets {
        println!("\n=== {target}: {} minutes", plan.minutes);
        rows.push((target, campaign(target, plan.minutes)?));
    }
    println!("\n| target | executions | per second | edges | features | inputs | finding |");
    println!("|---|---|---|---|---|---|---|");
    for (target, FuzzStats { executions, per_second, edges, features, inputs, finding }) in &rows {
        let finding = finding.as_deref().unwrap_or("");
        println!(
            "| `{target}` | {executions} | {per_second} | {edges} | {features} | {inputs} | {finding} |"
        );
    }
    let found = rows.iter().filter(|(_, stats)| stats.finding.is_some()).count();
    ensure!(found == 0, "{found} of the fuzz targets failed; see docs/internals/fuzzing.md");
    Ok(())
}

fn parse_options(args: &[&str]) -> Result<FuzzOptions> {
    let all = targets()?;
    let mut plan = FuzzOptions { targets: Vec::new(), minutes: 10, minimise: false };
    let mut args = args.iter();
    while let Some(&word) = args.next() {
        match word {
            "--minutes" => {
                let number = args.next().context("--minutes needs a number")?;
                plan.minutes = number.parse().context("--minutes needs a number")?;
            }
            "--minimise" => plan.minimise = true,
            name => {
                ensure!(
                    all.iter().any(|target| target == name),
                    "unknown fuzz target `{name}`; the targets are {}",
                    all.join(", ")
                );
                plan.targets.push(name.to_owned());
            }
        }
    }
    if plan.targets.is_empty() {
        plan.targets = all;
    }
    Ok(plan)
}

/// The names of the fuzz targets. The corpus replay test checks them against its own table.
fn targets() -> Result<Vec<String>> {
    let entries =
        fs::read_dir("fuzz/fuzz_targets").context("run this command in the workspace root")?;
    let mut names = Vec::new();
    for entry in entries {
        let path = entry?.path();
        names.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
    }
    names.sort();
    Ok(names)
}

fn require_cargo_fuzz() -> Result<()> {
    let version = Command::new("cargo").args(["+nightly", "fuzz", "--version"]).output();
    if version.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    bail!(
        "fuzzing needs nightly Rust and cargo-fuzz: run `rustup toolchain install nightly`, then `cargo \
         install cargo-fuzz --locked`"
    )
}

fn build(target: &str) -> Result<()> {
    let mut command = Command::new("cargo");
    command.args(BUILD).arg(target).env_remove("RUSTFLAGS");
    crate::stages::check(command)
}

fn binary(target: &str) -> Command {
    Command::new(Path::new(BINARIES).join(target))
}

fn work(target: &str) -> Result<PathBuf> {
    let work = Path::new(WORK).join(target);
    fs::create_dir_all(&work)?;
    Ok(work)
}

/// Statistics parsed from libFuzzer's output.
#[derive(Default)]
struct FuzzStats {
    executions: String,
    per_second: String,
    edges: String,
    features: String,
    /// The number of inputs in the corpus.
    inputs: String,
    /// The failing input's path, or why the fuzzer stopped early.
    finding: Option<String>,
}

/// Fuzzes one target for `minutes` or until it fails. A failing input is saved under
/// `fuzz/artifacts`.
fn campaign(target: &str, minutes: u64) -> Result<FuzzStats> {
    let artifacts = format!("fuzz/artifacts/{target}/");
    fs::create_dir_all(&artifacts)?;
    let mut command = binary(target);
    command.arg(work(target)?);
    for inputs in ["corpus", "regressions"] {
        let directory = Path::new("fuzz").join(inputs).join(target);
        if directory.exists() {
            command.arg(directory);
        }
    }
    let dictionary = format!("fuzz/dictionaries/{target}.dict");
    if Path::new(&dictionary).exists() {
        command.arg(format!("-dict={dictionary}"));
    }
    command.args(LIMITS).args(["-print_final_stats=1", "-max_len=4096"]);
    command.arg(format!("-artifact_prefix={artifacts}"));
    command.arg(format!("-max_total_time={}", minutes * 60));
    let mut process = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let stderr = BufReader::new(process.stderr.take().context("cannot read the fuzzer's output")?);
    let mut stats = FuzzStats::default();
    let (mut shown, mut crashed) = (Instant::now(), false);
    for line in stderr.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        stats.parse_line(&line);
        // Print every line from the first sign of a crash.
        crashed |= line.contains("panicked at") || line.starts_with("==");
        if crashed || shown.elapsed() >= PROGRESS {
            println!("{line}");
            shown = Instant::now();
        }
    }
    if !process.wait()?.success() && stats.finding.is_none() {
        stats.finding = Some("the fuzzer exited early".to_owned());
    }
    Ok(stats)
}

impl FuzzStats {
    /// Updates the statistics from one line of libFuzzer's output.
    fn parse_line(&mut self, line: &str) {
        let after = |name: &str| {
            let rest = line.split_once(name)?.1.trim_start();
            Some(rest.split([' ', '/']).next().unwrap_or(rest).to_owned())
        };
        if line.starts_with('#') {
            for (name, into) in [
                ("cov: ", &mut self.edges),
                ("ft: ", &mut self.features),
                ("corp: ", &mut self.inputs),
            ] {
                if let Some(value) = after(name) {
                    *into = value;
                }
            }
        }
        if let Some(value) = after("stat::number_of_executed_units:") {
            self.executions = value;
        }
        if let Some(value) = after("stat::average_exec_per_sec:") {
            self.per_second = value;
        }
        if let Some((_, file)) = line.split_once("Test unit written to ") {
            self.finding = Some(file.to_owned());
        }
    }
}

/// Replaces the committed corpus with a minimal set of inputs that covers both it and the working
/// corpus.
fn minimise(target: &str) -> Result<()> {
    let corpus = Path::new("fuzz/corpus").join(target);
    let fresh = Path::new(WORK).join(format!("{target}.fresh"));
    let _ = fs::remove_dir_all(&fresh);
    fs::create_dir_all(&fresh)?;
    let mut command = binary(target);
    // Ignore hit counts, which keeps hundreds of files instead of thousands.
    command.args(["-set_cover_merge=1", "-use_counters=0"]).args(LIMITS);
    command.arg(&fresh).arg(&corpus).arg(work(target)?);
    crate::stages::check(command)?;
    fs::remove_dir_all(&corpus)?;
    fs::create_dir_all(&corpus)?;
    for entry in fs::read_dir(&fresh)? {
        let path = entry?.path();
        let name = path.file_name().context("a corpus file has no name")?;
        fs::copy(&path, corpus.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_parsed_from_libfuzzer_output() {
        let mut stats = FuzzStats::default();
        for line in [
            "#8192\tNEW    cov: 100 ft: 90 corp: 12/34b lim: 4 exec/s: 5 rss: 30Mb L: 4/4 MS: 1 X-",
            "#9000\tDONE   cov: 120 ft: 340 corp: 56/7890b lim: 1346 exec/s: 898 rss: 55Mb",
            "stat::number_of_executed_units: 9000",
            "stat::average_exec_per_sec:     898",
        ] {
            stats.parse_line(line);
        }
        let FuzzStats { executions, per_second, edges, features, inputs, finding } = stats;
        assert_eq!([&*executions, &*per_second], ["9000", "898"]);
        assert_eq!([&*edges, &*features, &*inputs], ["120", "340", "56"]);
        assert_eq!(finding, None);
    }

    #[test]
    fn a_finding_names_its_input() {
        let mut stats = FuzzStats::default();
        stats.parse_line("artifact_prefix='a/'; Test unit written to a/crash-1");
        assert_eq!(stats.finding.as_deref(), Some("a/crash-1"));
    }
}
