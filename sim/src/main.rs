//! The `dtask-sim` binary. It does nothing in a madsim build, which only runs tests.

#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() {}

#[cfg(not(madsim))]
fn main() -> anyhow::Result<std::process::ExitCode> {
    use clap::Parser as _;
    let code = dtask_sim::cli::Cli::parse().run()?;
    Ok(std::process::ExitCode::from(u8::try_from(code).unwrap_or(1)))
}
