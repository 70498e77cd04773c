//! Graceful shutdown signals for programs without an async runtime.

use std::io;
use std::mem::MaybeUninit;

/// Receives SIGTERM and SIGINT synchronously instead of letting them kill the process.
#[derive(Clone, Copy)]
pub struct Termination(libc::sigset_t);

impl Termination {
    /// Blocks the signals for [`Termination::wait`]. Call it before spawning threads, because existing threads keep
    /// their signal mask.
    ///
    /// # Errors
    /// When `pthread_sigmask` fails.
    pub fn catch() -> io::Result<Self> {
        let mut set = MaybeUninit::uninit();
        // SAFETY: the set is written by `sigemptyset` before anything reads it, and outlives the calls. A blocked signal
        // changes no memory.
        #[allow(unsafe_code)]
        let (set, result) = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            libc::sigaddset(set.as_mut_ptr(), libc::SIGTERM);
            libc::sigaddset(set.as_mut_ptr(), libc::SIGINT);
            let set = set.assume_init();
            (set, libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()))
        };
        if result == 0 { Ok(Self(set)) } else { Err(io::Error::from_raw_os_error(result)) }
    }

    /// Blocks until SIGTERM or SIGINT arrives.
    pub fn wait(&self) {
        let mut signal = 0;
        // SAFETY: both pointers are to values of this function and the set is initialised.
        #[allow(unsafe_code)]
        while unsafe { libc::sigwait(&raw const self.0, &raw mut signal) } != 0 {}
    }
}
