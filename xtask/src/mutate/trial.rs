//! Runs seeds against mutants. A mutant meets only the seeds that reach it, the cheapest first.
//!
//! Most survivors leave a seed's trace as it was. Such mutants share one run, which is repeated in
//! halves only if it fails or has another trace. A mutant is always alone in the run that catches
//! it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, ensure};

use super::copy::SIMULATOR;
use crate::command::command;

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
    /// The number of seeds that it survived.
    pub(super) survived: usize,
    /// The number of those whose trace it changed.
    pub(super) changed: usize,
    /// The CPU time of those.
    seconds: f64,
}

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

/// Tries to catch each of `mutants`. One that changes traces gets `seconds` of runs of its own.
pub(super) fn run(
    mutants: &[usize],
    baselines: &[Baseline],
    seconds: f64,
) -> Result<BTreeMap<usize, Record>> {
    let records = Mutex::new(mutants.iter().map(|&site| (site, Record::default())).collect());
    in_parallel(baselines, |baseline| {
        let mut groups = vec![Vec::new()];
        for (&site, record) in &*lock::<BTreeMap<usize, Record>>(&records) {
            if record.catch.is_some() || !baseline.reaches(site) || record.seconds >= seconds {
                continue;
            }
            // A mutant's first run is likely to fail, so sharing it would not pay.
            match record.survived == 0 || record.changed * 4 > record.survived {
                true => groups.push(vec![site]),
                false => groups[0].push(site),
            }
        }
        while let Some(mut group) = groups.pop() {
            group.retain(|site| lock(&records)[site].catch.is_none());
            if group.is_empty() {
                continue;
            }
            let output = simulate(baseline.seed, &group, baseline.seconds)?;
            let failure = failure(&output);
            let is_same = failure.is_none() && field(&output, "hash=") == Some(&baseline.hash);
            if !is_same && group.len() > 1 {
                groups.push(group.split_off(group.len() / 2));
                groups.push(group);
                continue;
            }
            for (_, record) in lock(&records).iter_mut().filter(|(site, _)| group.contains(site)) {
                record.survived += usize::from(failure.is_none());
                record.changed += usize::from(!is_same);
                record.seconds += if is_same { 0.0 } else { baseline.seconds };
                record.catch = record.catch.take().or(failure.map(|id| (baseline.seed, id.into())));
            }
        }
        let caught = lock(&records).values().filter(|it| it.catch.is_some()).count();
        eprintln!("seed {}: {caught} of {} caught so far", baseline.seed, mutants.len());
        Ok(())
    })?;
    Ok(std::mem::take(&mut *lock(&records)))
}

/// Runs a seed in a process of its own, because a mutant can loop or allocate without end.
fn simulate(seed: u64, mutants: &[usize], usual_seconds: f64) -> Result<String> {
    let seconds = (10.0 + usual_seconds * 10.0) as u64;
    let script =
        format!("ulimit -t {seconds}; ulimit -v 6000000; exec {SIMULATOR} run --seed {seed}");
    let mutants: Vec<_> = mutants.iter().map(usize::to_string).collect();
    let mut shell = command("sh", &["-c", &script]);
    let output = shell.env("DTASK_MUTANTS", mutants.join(",")).env("DTASK_REACH", "1").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The violated invariant, or `KILLED` if the process ran out of time, memory or stack.
fn failure(output: &str) -> Option<&str> {
    let id = output.split_once("VIOLATION ").and_then(|(_, rest)| rest.split(':').next());
    id.or((field(output, "violations=") != Some("0")).then_some("KILLED"))
}

fn field<'a>(output: &'a str, name: &str) -> Option<&'a str> {
    output.split_whitespace().rev().find_map(|word| word.strip_prefix(name))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the items in order, on one thread for each CPU core. A thread stops at its first error.
fn in_parallel<T: Sync>(items: &[T], work: impl Fn(&T) -> Result<()> + Sync) -> Result<()> {
    let (next, threads) = (AtomicUsize::new(0), std::thread::available_parallelism()?.get());
    let drain = || std::iter::from_fn(|| items.get(next.fetch_add(1, Relaxed))).try_for_each(&work);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(drain)).collect();
        threads.into_iter().try_for_each(|it| it.join().ok().context("a thread panicked")?)
    })
}
