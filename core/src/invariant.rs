//! Reports a broken invariant: a case that no input can cause, and that therefore shows a bug.
//!
//! A panic in `apply` would stop every replica at the same log entry. A release binary therefore
//! installs a handler, and the caller continues with a fallback. A process without a handler
//! panics, which covers tests, simulators and fuzzers however they are compiled.
//!
//! A command that does not fit the state is not a broken invariant. `apply` refuses it.

use core::panic::Location;

use once_cell::race::OnceRef;

/// Receives the place of a broken invariant and what the code assumed there. It cannot affect the
/// state, so replicas stay identical.
pub type Handler = fn(&'static Location<'static>, &'static str);

static HANDLER: OnceRef<'static, Handler> = OnceRef::new();

/// Replaces the panic with `handler` for the whole process. Only the first call has an effect.
pub fn set_handler(handler: &'static Handler) {
    HANDLER.get_or_init(|| handler);
}

/// Reports that `assumed` is false. If this returns, the caller must continue with a fallback.
#[cold]
#[track_caller]
pub(crate) fn violated(assumed: &'static str) {
    match HANDLER.get() {
        Some(handler) => handler(Location::caller(), assumed),
        None => panic!("broken invariant: the code assumed that {assumed}"),
    }
}

pub(crate) trait Assume {
    /// Returns the option unchanged, and calls [`violated`] if it is `None`.
    #[track_caller]
    fn assume(self, assumed: &'static str) -> Self;
}

impl<T> Assume for Option<T> {
    #[inline]
    fn assume(self, assumed: &'static str) -> Self {
        if self.is_none() {
            violated(assumed);
        }
        self
    }
}
