//! Lets a test that needs the whole CPU run while the other tests of its executable wait.
//!
//! Each test has a thread with its name, which holds a lock until it ends. A test takes the shared
//! lock when it first asks for a port or a binary, so only the exclusive ones have to say anything.

use std::any::Any;
use std::cell::OnceCell;
use std::sync::RwLock;

static MACHINE: RwLock<()> = RwLock::new(());

thread_local! {
    /// The result of locking. It holds the lock even if a failed test has poisoned it.
    static GUARD: OnceCell<Box<dyn Any>> = const { OnceCell::new() };
}

/// Waits for the running tests to end, and keeps others from starting until the calling test ends.
/// Call it first in a test that keeps the CPU busy or measures a time.
pub fn run_alone() {
    GUARD.with(|guard| {
        assert!(guard.get().is_none(), "call `run_alone` at the start of the test");
        guard.get_or_init(|| Box::new(MACHINE.write()));
    });
}

/// Waits while another test runs alone.
pub(crate) fn share() {
    // A thread that a test has started must not wait, because the test already holds the lock.
    if std::thread::current().name().is_some_and(|name| name.contains("::")) {
        GUARD.with(|guard| _ = guard.get_or_init(|| Box::new(MACHINE.read())));
    }
}
