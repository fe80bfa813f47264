//! Replaces the `main` of `dtask-sim` in the copy. It switches on the mutants whose numbers are in
//! `DTASK_MUTANTS`. With `DTASK_REACH`, it also prints its CPU time and the sites that it reached.

use std::sync::atomic::Ordering::Relaxed;

use clap::Parser as _;
use dtask_core::switches::{ON, REACHED, SWITCHES};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    for site in std::env::var("DTASK_MUTANTS").unwrap_or_default().split_terminator(',') {
        SWITCHES[site.parse::<usize>()?].store(ON, Relaxed);
    }
    let code = dtask_sim::cli::Cli::parse().run()?;
    if std::env::var_os("DTASK_REACH").is_some() {
        let times = std::fs::read_to_string("/proc/self/schedstat")?;
        println!("cpu_ns={}", times.split(' ').next().unwrap_or_default());
        let marks = SWITCHES.iter().map(|it| if it.load(Relaxed) == REACHED { '1' } else { '0' });
        println!("reached={}", marks.collect::<String>());
    }
    std::process::exit(code)
}
