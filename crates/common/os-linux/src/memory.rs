//! Memory that this process holds and does not use. glibc's allocator keeps it; other allocators look after themselves.

/// Has the threads of this process share at most that many heaps, before it starts any. With one for each thread, what one
/// of them frees is of no use to the others.
pub fn limit_heaps(heaps: usize) {
    #[cfg(target_env = "gnu")]
    {
        let heaps = i32::try_from(heaps).unwrap_or(i32::MAX);
        // SAFETY: it takes a number and sets a number.
        #[allow(unsafe_code)]
        let _taken = unsafe { libc::mallopt(libc::M_ARENA_MAX, heaps) };
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = heaps;
}

/// Gives every page that nobody uses back to the kernel. Takes some milliseconds for 100 MiB, in which other threads may
/// wait for memory.
pub fn give_back() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes a number, touches free memory only, and locks each heap meanwhile.
    #[allow(unsafe_code)]
    let _any = unsafe { libc::malloc_trim(0) };
}
