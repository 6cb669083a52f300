//! Returns freed memory to the operating system while the daemon is idle.
//!
//! mimalloc has no timer. A thread gives up its empty pages after every 10,000 allocations that
//! miss the fast path (the option `generic_collect`), and pages that have been free for a second
//! then go back to the system. An idle daemon would need hours for that many allocations. Calling
//! `mi_collect` would need unsafe code, so we make the allocations.

use std::hint::black_box;

const ALLOCATIONS: usize = 10_000;
/// Larger than the 1 KiB up to which mimalloc has a fast path.
const ALLOCATION_BYTES: usize = 2_048;

/// Makes mimalloc collect the heap of the calling thread. Takes a fraction of a millisecond.
pub(super) fn collect() {
    for _ in 0..ALLOCATIONS {
        black_box(Vec::<u8>::with_capacity(ALLOCATION_BYTES));
    }
}
