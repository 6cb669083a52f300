//! The daemon's allocator. It is mimalloc, which returns freed memory to the system, while glibc
//! keeps most of it.
//!
//! The unsafe code passes calls on, and dereferences no pointer.

#![expect(unsafe_code, reason = "mimalloc is a C library")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc,
    mi_zalloc_aligned,
};

/// Calls mimalloc. Unlike the crate `mimalloc`, it requests an alignment only where one is needed,
/// because an aligned allocation takes several times as many instructions.
#[derive(Debug)]
pub struct Allocator;

/// Returns true if every block of mimalloc has this alignment: they all consist of whole words.
fn is_always_aligned(layout: Layout) -> bool {
    layout.align() <= size_of::<usize>()
}

// SAFETY: each function returns null or a block of the requested size and alignment, and none
// unwinds. The callers of `realloc` and `dealloc` guarantee that the block is from this allocator.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_always_aligned(layout) {
            unsafe { mi_malloc(layout.size()).cast() }
        } else {
            unsafe { mi_malloc_aligned(layout.size(), layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_always_aligned(layout) {
            unsafe { mi_zalloc(layout.size()).cast() }
        } else {
            unsafe { mi_zalloc_aligned(layout.size(), layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if is_always_aligned(layout) {
            unsafe { mi_realloc(block.cast(), size).cast() }
        } else {
            unsafe { mi_realloc_aligned(block.cast(), size, layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        unsafe { mi_free(block.cast()) }
    }
}

/// Gives up the empty pages of the calling thread, and returns those to the system that have been
/// free for a second. mimalloc has no timer, so an idle thread would keep them for hours.
pub(crate) fn collect() {
    // SAFETY: any thread may call this at any time. It touches no block that is in use.
    unsafe { mi_collect(false) }
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use super::Allocator;

    #[test]
    fn blocks_are_zeroed_and_keep_their_alignment_and_content_when_they_grow() {
        for align in [1, 8, 16, 64, 4_096] {
            for size in (1..300).chain([5_000, 100_000]) {
                let layout = Layout::from_size_align(size, align).unwrap();
                let larger = Layout::from_size_align(3 * size, align).unwrap();

                // SAFETY: each block is used within its size, and freed once.
                unsafe {
                    let plain = Allocator.alloc(layout);
                    plain.write_bytes(0xff, size);
                    Allocator.dealloc(plain, layout);

                    let zeroed = Allocator.alloc_zeroed(layout);
                    let grown = Allocator.realloc(zeroed, layout, larger.size());
                    assert_eq!([plain, zeroed, grown].map(|block| block.addr() % align), [0; 3]);
                    assert_eq!(std::slice::from_raw_parts(grown, size), vec![0; size]);
                    Allocator.dealloc(grown, larger);
                }
            }
        }
    }
}
