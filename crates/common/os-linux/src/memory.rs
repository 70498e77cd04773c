//! Limits the free memory that glibc's allocator retains. Has no effect with other C libraries.

/// Limits the number of malloc arenas, so that threads reuse each other's freed memory. Call it before spawning
/// threads.
pub fn limit_heaps(max_arenas: usize) {
    #[cfg(target_env = "gnu")]
    {
        let max_arenas = i32::try_from(max_arenas).unwrap_or(i32::MAX);
        // SAFETY: mallopt takes only integers.
        #[allow(unsafe_code)]
        let _accepted = unsafe { libc::mallopt(libc::M_ARENA_MAX, max_arenas) };
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = max_arenas;
}

/// Returns free heap pages to the kernel. Takes a few milliseconds per 100 MiB, during which allocations may block.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim locks each arena and touches only free memory.
    #[allow(unsafe_code)]
    let _released = unsafe { libc::malloc_trim(0) };
}
