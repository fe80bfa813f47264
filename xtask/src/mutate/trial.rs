//! Runs seeds against mutants. A mutant meets only the seeds that reach it, the cheapest first.
//!
//! Most survivors leave a seed's trace as it was. Such mutants share one run, which is repeated in
//! halves only if it fails or has another trace. The others run alone for a while, and then share
//! a second run. A mutant is always alone in the run that catches it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, ensure};

use super::copy::SIMULATOR;
use crate::command::command;

/// Stands for the invariant if a process ran out of time, memory or stack.
pub(super) const KILLED: &str = "KILLED";

/// The run of a seed without any mutant.
pub(super) struct Baseline {
    pub(super) seed: u64,
    pub(super) seconds: f64,
    hash: String,
    reached: String,
}

impl Baseline {
    pub(super) fn reaches(&self, site: usize) -> bool {
        self.reached.as_bytes().get(site) == Some(&b'1')
    }
}

/// What the seeds have shown about a mutant.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// The seed that caught it, and the violated invariant.
    pub(super) catch: Option<(u64, String)>,
    pub(super) survived: Vec<u64>,
    /// The number of seeds whose trace it is known to change.
    pub(super) changed: usize,
    /// The CPU time of its runs since it first changed a trace.
    seconds: f64,
}

pub(super) type Records = BTreeMap<usize, Record>;

/// Runs each seed without mutants, and returns the results with the cheapest seed first.
pub(super) fn baselines(seeds: u64) -> Result<Vec<Baseline>> {
    let found = Mutex::new(Vec::new());
    in_parallel(&(0..seeds).collect::<Vec<_>>(), |&seed| {
        let output = simulate(seed, &[], 3_600.0)?;
        ensure!(failure(&output).is_none(), "seed {seed} fails without a mutant; fix that first");
        let get = |name| field(&output, name).context("the simulator's output is incomplete");
        let seconds = get("cpu_ns=")?.parse::<f64>()? / 1e9;
        let (hash, reached) = (get("hash=")?.to_owned(), get("reached=")?.to_owned());
        lock(&found).push(Baseline { seed, seconds, hash, reached });
        Ok(())
    })?;
    let mut found = std::mem::take(&mut *lock(&found));
    found.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
    Ok(found)
}

/// Tries to catch each of `mutants`. One that changes traces runs alone for `seconds`.
pub(super) fn run(
    mutants: &[usize],
    baselines: &[Baseline],
    seconds: f64,
    progress: impl Fn(&Records) -> Result<()> + Sync,
) -> Result<Records> {
    let records = Mutex::new(mutants.iter().map(|&site| (site, Record::default())).collect());
    // A mutant's first runs are likely to fail, so sharing them would not pay.
    in_parallel(mutants, |&site| {
        let mut first = baselines.iter().filter(|it| it.reaches(site)).take(2);
        first.try_for_each(|baseline| try_together(vec![site], baseline, &records))?;
        progress(&lock(&records))
    })?;
    in_parallel(baselines, |baseline| {
        let is_due = |(site, record): &(&usize, &Record)| {
            baseline.reaches(**site) && !record.survived.contains(&baseline.seed)
        };
        let (mut groups, mut quiet, mut lasting) = (Vec::new(), Vec::new(), Vec::new());
        for (&site, record) in lock(&records).iter().filter(is_due) {
            match record.changed {
                0 => quiet.push(site),
                _ if record.seconds < seconds => groups.push(vec![site]),
                _ => lasting.push(site),
            }
        }
        groups.extend([quiet, lasting]);
        groups.into_iter().try_for_each(|group| try_together(group, baseline, &records))?;
        progress(&lock(&records))
    })?;
    Ok(std::mem::take(&mut *lock(&records)))
}

/// Runs a seed with those mutants of `group` that are not caught yet, and updates their records.
fn try_together(
    mut group: Vec<usize>,
    baseline: &Baseline,
    records: &Mutex<Records>,
) -> Result<()> {
    group.retain(|site| lock(records)[site].catch.is_none());
    if group.is_empty() {
        return Ok(());
    }
    let output = simulate(baseline.seed, &group, baseline.seconds)?;
    let failure = failure(&output);
    let is_same = failure.is_none() && field(&output, "hash=") == Some(&baseline.hash);
    let is_quiet = group.iter().any(|site| lock(records)[site].changed == 0);
    if group.len() > 1 && (failure.is_some() || is_quiet && !is_same) {
        try_together(group.split_off(group.len() / 2), baseline, records)?;
        return try_together(group, baseline, records);
    }
    for (_, record) in lock(records).iter_mut().filter(|(site, _)| group.contains(site)) {
        match failure {
            Some(id) => record.catch = Some((baseline.seed, id.to_owned())),
            None => record.survived.push(baseline.seed),
        }
        record.changed += usize::from(!is_same && group.len() == 1);
        record.seconds += if record.changed > 0 { baseline.seconds } else { 0.0 };
    }
    Ok(())
}

/// Runs a seed in a process of its own, because a mutant can loop or allocate without end.
fn simulate(seed: u64, mutants: &[usize], usual_seconds: f64) -> Result<String> {
    let seconds = (3.0 + usual_seconds * 10.0) as u64;
    let script =
        format!("ulimit -t {seconds}; ulimit -v 6000000; exec {SIMULATOR} run --seed {seed}");
    let mutants: Vec<_> = mutants.iter().map(usize::to_string).collect();
    let mut shell = command("sh", &["-c", &script]);
    let output = shell.env("DTASK_MUTANTS", mutants.join(",")).env("DTASK_REACH", "1").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    // Only a signal counts as `KILLED`, not a simulator that could not start.
    let has_run = output.status.code().is_none() || field(&text, "violations=").is_some();
    ensure!(has_run, "`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(text)
}

/// The violated invariant, or [`KILLED`].
fn failure(output: &str) -> Option<&str> {
    let id = output.split_once("VIOLATION ").and_then(|(_, rest)| rest.split(':').next());
    id.or((field(output, "violations=") != Some("0")).then_some(KILLED))
}

fn field<'a>(output: &'a str, name: &str) -> Option<&'a str> {
    output.split_whitespace().rev().find_map(|word| word.strip_prefix(name))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the items in order, on one thread for each CPU core, until one fails.
fn in_parallel<T: Sync>(items: &[T], work: impl Fn(&T) -> Result<()> + Sync) -> Result<()> {
    let (next, threads) = (AtomicUsize::new(0), std::thread::available_parallelism()?.get());
    let drain = || {
        let result =
            std::iter::from_fn(|| items.get(next.fetch_add(1, Relaxed))).try_for_each(&work);
        next.store(items.len(), Relaxed);
        result
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(drain)).collect();
        threads.into_iter().try_for_each(|it| it.join().ok().context("a thread panicked")?)
    })
}
