//! The C library's heap.

/// Returns the heap's free pages to the kernel. glibc keeps those below a block in use, so the peak of a large change
/// would stay resident. Locks each arena in turn.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and touches only free blocks.
    let _ = unsafe { libc::malloc_trim(0) };
}
