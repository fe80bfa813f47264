//! Chooses how many threads a node runs, from the number of cores and `--io-threads`.

use std::num::NonZeroUsize;

/// The cores that the default leaves to the core, peers and log threads.
const CORES_RESERVED: usize = 3;
/// The default's limit. The one core thread cannot keep more I/O threads busy.
const DEFAULT_IO_THREADS_MAX: usize = 16;
/// With fewer cores, a peers thread would only add two thread switches to every Raft message.
const PEERS_THREAD_CORES_MIN: usize = 3;
/// The file descriptors of one tokio runtime: two for polling, one for wake-ups, one for signals.
const FILES_PER_THREAD: usize = 4;

/// The threads that a node runs beside its core thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadLayout {
    pub(super) io_threads: NonZeroUsize,
    /// Without a peers thread, Raft streams run on the core thread.
    pub(super) has_peers_thread: bool,
}

impl ThreadLayout {
    /// The fewest threads, for a node that shares its process with others.
    pub const SMALLEST: Self = Self { io_threads: NonZeroUsize::MIN, has_peers_thread: false };

    /// The layout for the cores that this process may use. `io_threads` overrides the default.
    pub fn for_this_machine(io_threads: Option<NonZeroUsize>) -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, NonZeroUsize::get), io_threads)
    }

    pub(crate) fn new(cores: usize, io_threads: Option<NonZeroUsize>) -> Self {
        let spare = cores.saturating_sub(CORES_RESERVED).min(DEFAULT_IO_THREADS_MAX);
        let io_threads = io_threads.or(NonZeroUsize::new(spare)).unwrap_or(NonZeroUsize::MIN);
        let has_peers_thread = cores >= PEERS_THREAD_CORES_MIN || io_threads.get() > 1;
        Self { io_threads, has_peers_thread }
    }

    /// The file descriptors that the threads need beyond those that every node reserves.
    pub const fn extra_files(self) -> usize {
        (self.io_threads.get() - 1) * FILES_PER_THREAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_cores_unless_their_number_is_given() {
        let layout = |cores, given| {
            let layout = ThreadLayout::new(cores, NonZeroUsize::new(given));
            (layout.io_threads.get(), layout.has_peers_thread)
        };
        let defaults = [1, 2, 3, 4, 8, 128].map(|cores| layout(cores, 0));
        assert_eq!(defaults, [(1, false), (1, false), (1, true), (1, true), (5, true), (16, true)]);
        assert_eq!([layout(2, 1), layout(2, 3), layout(8, 1)], [(1, false), (3, true), (1, true)]);
    }
}
