//! Memory that the TLS sessions of a thread reuse.
//!
//! A handshake allocates many blocks and frees nearly all of them. The C library's `malloc` caches a few of
//! each small size, and merges and splits the others each time: 8 % of the CPU time of a resumed handshake. A
//! thread in [`reusing_memory`] keeps them all in free lists by size, up to a limit. Complete allocators that
//! are as fast (tcmalloc, mimalloc, jemalloc) took 1 KiB more for each idle session.
//!
//! The blocks come from `malloc`, so any thread may free them, and those that are not kept go back there. The
//! library clears secrets before it frees a block.

use std::cell::Cell;
use std::ffi::c_void;
use std::ptr;

#[cfg(feature = "fast-tls")]
mod aws_lc;
#[cfg(not(feature = "fast-tls"))]
mod openssl;

#[cfg(feature = "fast-tls")]
pub use aws_lc::manage_memory;
#[cfg(not(feature = "fast-tls"))]
pub use openssl::manage_memory;

/// Bytes that a thread keeps at most. Beyond that all blocks are freed at once, so that sizes that are no
/// longer used do not stay for ever. A higher limit makes a handshake no faster.
const KEPT_MAX: usize = 512 * 1024;
/// `malloc` rounds block sizes up to a multiple of this many bytes...
const STEP: usize = 16;
/// ... minus the header that it writes before each block.
const HEAD: usize = size_of::<usize>();
/// The smallest block, in steps.
const SMALLEST: usize = 2;
/// Blocks below this many steps (20 KiB) are kept; the largest block of a session is its record buffer. With
/// 24 KiB, enough for OpenSSL's handshake buffer too, a resumed session took 7 % longer with AWS-LC, and
/// hardly less time with OpenSSL.
const CLASSES: usize = 20 * 1024 / STEP;

/// The contents of a block in a free list: the next block of its size, masked by [`masked`].
type Link = usize;

/// The free lists of a thread. The type needs no drop, so that it exists until the very end of its thread.
struct FreeLists {
    is_open: Cell<bool>,
    /// Total size of the kept blocks, bytes.
    kept: Cell<usize>,
    /// The first block of each size.
    first: [Cell<*mut Link>; CLASSES],
}

thread_local!(static FREE_LISTS: FreeLists = const { FreeLists::new() });

impl FreeLists {
    const fn new() -> Self {
        let first = [const { Cell::new(ptr::null_mut()) }; CLASSES];
        Self { is_open: Cell::new(false), kept: Cell::new(0), first }
    }

    /// Takes a block of at least `size` bytes, if there is one in the matching list.
    fn take(&self, size: usize) -> Option<*mut c_void> {
        let class = size.saturating_add(HEAD).div_ceil(STEP).max(SMALLEST);
        let first = self.first.get(class)?;
        let block = first.get();
        if block.is_null() {
            return None;
        }
        // SAFETY: the block is in the list, so no other code uses it, and `keep` has written its link.
        first.set(masked(block, unsafe { *block }) as *mut Link);
        self.kept.set(self.kept.get() - class * STEP);
        Some(block.cast())
    }

    /// Returns whether the block was kept. If not, the caller still owns it.
    ///
    /// # Safety
    /// `block` comes from `malloc`, has `usable` bytes, and is no longer used.
    unsafe fn keep(&self, block: *mut c_void, usable: usize) -> bool {
        let class = (usable + HEAD) / STEP;
        let Some(first) = self.first.get(class).filter(|_| self.is_open.get() && class >= SMALLEST) else {
            return false;
        };
        if self.kept.get() >= KEPT_MAX {
            self.clear();
        }
        let block: *mut Link = block.cast();
        // SAFETY: the block belongs to this function, is aligned like all blocks of `malloc`, and is at least
        // two steps long.
        unsafe { *block = masked(block, first.get() as usize) };
        first.set(block);
        self.kept.set(self.kept.get() + class * STEP);
        true
    }

    /// Frees all blocks.
    fn clear(&self) {
        for class in SMALLEST..CLASSES {
            while let Some(block) = self.take(class * STEP - HEAD) {
                // SAFETY: the block came from `malloc`, and is in no list any more.
                unsafe { libc::free(block) };
            }
        }
    }
}

/// Masks and unmasks the link in the block at `place`. An attacker who can overwrite freed memory, but does
/// not know its address, cannot redirect the link. The C library protects its own lists in the same way
/// (safe-linking).
fn masked(place: *mut Link, link: Link) -> Link {
    /// The lower bits of an address are the same in each process.
    const KNOWN_BITS: u32 = 12;
    (place as usize >> KNOWN_BITS) ^ link
}

/// Runs `work`, and lets TLS sessions on this thread reuse the memory of earlier ones meanwhile.
pub fn reusing_memory<T>(work: impl FnOnce() -> T) -> T {
    struct Open;
    impl Drop for Open {
        fn drop(&mut self) {
            FREE_LISTS.with(|lists| {
                lists.is_open.set(false);
                lists.clear();
            });
        }
    }
    FREE_LISTS.with(|lists| lists.is_open.set(true));
    let _open = Open;
    work()
}

/// Replaces `malloc`.
fn allocate(size: usize) -> *mut c_void {
    // SAFETY: any size may be requested.
    FREE_LISTS.with(|lists| lists.take(size)).unwrap_or_else(|| unsafe { libc::malloc(size) })
}

/// The usable size of a block, bytes.
///
/// # Safety
/// `block` comes from `malloc`, and has not been freed.
unsafe fn usable(block: *mut c_void) -> usize {
    // SAFETY: by this function's contract.
    unsafe { libc::malloc_usable_size(block) }
}

/// Replaces `free`.
///
/// # Safety
/// `block` comes from [`allocate`] or `realloc`, has `usable` bytes, and is no longer used.
unsafe fn release(block: *mut c_void, usable: usize) {
    // SAFETY: by this function's contract.
    if !FREE_LISTS.with(|lists| unsafe { lists.keep(block, usable) }) {
        // SAFETY: as above, and it was not kept.
        unsafe { libc::free(block) };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A block that is filled with a number of its own.
    struct Filled(*mut c_void, usize, u8);

    fn get(size: usize) -> *mut c_void {
        allocate(size)
    }

    fn put(block: *mut c_void) {
        // SAFETY: each test puts what it got, once.
        unsafe { release(block, usable(block)) };
    }

    fn kept() -> usize {
        FREE_LISTS.with(|lists| lists.kept.get())
    }

    impl Filled {
        fn new(size: usize, with: u8) -> Self {
            let block = get(size);
            assert!(block.addr().is_multiple_of(STEP));
            // SAFETY: it has `size` octets.
            unsafe { ptr::write_bytes(block.cast::<u8>(), with, size) };
            Self(block, size, with)
        }

        fn is_whole(&self) -> bool {
            // SAFETY: it has as many octets, all of them written.
            let octets = unsafe { std::slice::from_raw_parts(self.0.cast::<u8>(), self.1) };
            octets.iter().all(|octet| *octet == self.2)
        }
    }

    proptest! {
        #[test]
        fn no_block_is_allocated_twice(
            steps in prop::collection::vec((0usize..24_000, 0usize..64, any::<bool>()), 1..400),
        ) {
            reusing_memory(|| {
                let mut held: Vec<Filled> = Vec::new();
                for (number, (size, which, resize)) in steps.into_iter().enumerate() {
                    let with = number as u8;
                    if let Some(filled) = (which < held.len()).then(|| held.swap_remove(which)) {
                        assert!(filled.is_whole());
                        if resize {
                            let size = filled.1 / 2 + 1;
                            // SAFETY: it is ours, and the old address is not used again.
                            let block = unsafe { libc::realloc(filled.0, size) };
                            held.push(Filled(block, size.min(filled.1), filled.2));
                        } else {
                            put(filled.0);
                        }
                    } else {
                        held.push(Filled::new(size, with));
                    }
                    assert!(kept() <= KEPT_MAX + CLASSES * STEP);
                }
                assert!(held.iter().all(Filled::is_whole));
                held.into_iter().for_each(|filled| put(filled.0));
            });
            prop_assert_eq!(kept(), 0);
        }
    }

    #[test]
    fn freed_blocks_are_reused_only_within_the_scope() {
        for size in [0, 1, 8, 24, 25, 1000, 17_000] {
            let block = get(size);
            put(block);
            assert_eq!(kept(), 0, "outside nothing is kept");
            reusing_memory(|| {
                let block = get(size);
                put(block);
                assert!(kept() >= size);
                assert_eq!(get(size), block);
                put(block);
            });
            assert_eq!(kept(), 0);
        }
    }

    #[test]
    fn oversized_blocks_and_blocks_of_other_threads_are_handled() {
        reusing_memory(|| {
            let large = get(64 * 1024);
            put(large);
            assert_eq!(kept(), 0);
            let theirs = std::thread::spawn(|| get(100).expose_provenance()).join().expect("no panic");
            put(ptr::with_exposed_provenance_mut(theirs));
            assert!(kept() > 0);
        });
    }

    #[test]
    fn a_thread_keeps_a_bounded_amount() {
        reusing_memory(|| {
            let blocks: Vec<_> = (0..1000).map(|_| get(1000)).collect();
            let most = blocks.into_iter().map(|block| {
                put(block);
                kept()
            });
            let most = most.max().unwrap_or_default();
            assert!((KEPT_MAX..KEPT_MAX + 1100).contains(&most), "{most}");
        });
    }
}
