//! The `dtask-scheduler` binary, which is equivalent to `dtask serve`.

mod version;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dtask_cli::main(dtask_cli::Program::Scheduler, version::text())
}
