//! The C library's heap.

/// Returns the heap's free pages to the kernel. glibc keeps those below a block in use, so the peak of a large change
/// would stay resident. Locks each arena in turn.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and touches only free blocks.
    let _ = unsafe { libc::malloc_trim(0) };
}

/// Keeps large blocks out of the arenas. After freeing one of 32 MiB, glibc would otherwise put blocks up to that size into
/// each thread's arena, and keep twice as much free at its end, where [`trim`] does not reach.
pub fn map_large_blocks() {
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [(libc::M_MMAP_THRESHOLD, 1 << 20), (libc::M_TRIM_THRESHOLD, 2 << 20)] {
        // SAFETY: the call takes no pointer, and only sets a limit.
        let _ = unsafe { libc::mallopt(parameter, bytes) };
    }
}
