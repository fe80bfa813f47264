//! The `dtask` binary, which has every command.

mod version;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dtask_cli::main(dtask_cli::Program::Dtask, version::text())
}
