//! The `dtask-worker` binary, which is equivalent to `dtask work`.

mod version;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dtask_cli::main(dtask_cli::Program::Worker, version::text())
}
