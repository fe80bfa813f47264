//! The commands that start long-running processes.

pub(super) mod bench;
pub(super) mod dev;
pub(super) mod log;
mod secrets;
pub(super) mod serve;
mod users;
pub(super) mod work;

/// Keeps a user from judging DTask's speed by the build of a plain `cargo run`.
fn note_if_unoptimized() {
    if cfg!(debug_assertions) {
        crate::show::out::note(
            "note: this build is not optimized; for production and benchmarks, build with `--release`",
        );
    }
}
