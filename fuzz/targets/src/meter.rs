//! Measures peak memory per thread with a counting allocator, to find decoders that trust a length
//! field in their input.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The system allocator, with a byte count for each thread.
struct MeteredAllocator;

#[global_allocator]
static ALLOCATOR: MeteredAllocator = MeteredAllocator;

thread_local! {
    /// Bytes that this thread has allocated and not freed; another thread may free them.
    static HELD: Cell<isize> = const { Cell::new(0) };
    /// The highest value of `HELD` since the latest measurement began.
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn count(bytes: isize) {
    let held = HELD.get() + bytes;
    HELD.set(held);
    if held > PEAK.get() {
        PEAK.set(held);
    }
}

// SAFETY: every call goes to the system's allocator with the arguments as they came; counting
// touches thread-local numbers that need neither allocation nor destruction.
unsafe impl GlobalAlloc for MeteredAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(place, layout) }
    }

    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(place, layout, size) }
    }
}

/// The memory that a decoder may use for any input, such as error messages and small tables.
const FIXED: usize = 64 << 10;

/// Runs `work` on an input of `len` bytes, and asserts that its peak memory is at most `factor`
/// times that plus a fixed allowance.
pub fn bounded<T>(len: usize, factor: usize, work: impl FnOnce() -> T) -> T {
    let before = HELD.get();
    PEAK.set(before);
    let done = work();
    let peak = usize::try_from(PEAK.get() - before).unwrap_or(0);
    assert!(peak <= FIXED + factor * len, "{peak} bytes were held for {len} bytes of input");
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_allocations_count_towards_the_peak() {
        assert_eq!(bounded(1_000, 100, || vec![1_u8; 50_000].len()), 50_000);
        let greedy = || bounded(10, 10, || vec![1_u8; 200_000].len());
        assert!(std::panic::catch_unwind(greedy).is_err());
    }
}
