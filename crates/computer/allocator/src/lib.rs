//! jemalloc, with its settings compiled into the program.
//!
//! This is not part of `os-linux`, because every crate that depends on it would wait for jemalloc's build.

use std::ffi::CStr;
use std::{io, ptr};

pub use tikv_jemallocator::Jemalloc;

/// The `density` benchmark measures the effect of these settings. `_RJEM_MALLOC_CONF` overrides them at run time.
///
/// - Unused pages return to the kernel after one second.
/// - Each CPU has one arena, which is created on first use. `narenas` reserves an index for each CPU number. Without it,
///   jemalloc prints a warning and disables these arenas if the process cannot run on every CPU of the host.
/// - Thread caches hold only small allocations, because the cache of an idle thread pins whole pages.
const SETTINGS: &CStr = c"dirty_decay_ms:1000,muzzy_decay_ms:0,percpu_arena:percpu,narenas:1024,tcache_max:256";

// SAFETY: jemalloc defines this symbol as a weak `const char *`, for programs to replace. The reference has that layout,
// and points to the first byte of a static string that ends with NUL.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static MALLOC_CONF: &u8 = &SETTINGS.to_bytes_with_nul()[0];

/// Starts the threads that return unused pages while the process is idle. Without them, only a later allocation does so.
///
/// They do not start with the program, because some commands must be single-threaded to fork or to drop privileges.
///
/// # Errors
/// If a thread cannot start, or with musl, for which `tikv-jemalloc-sys` does not support these threads.
pub fn start_background_threads() -> io::Result<()> {
    if cfg!(target_env = "musl") {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let name = c"background_thread".as_ptr();
    let mut is_enabled = true;
    let value = (&raw mut is_enabled).cast();
    // SAFETY: this control takes a `bool`, which outlives the call. The null pointers do not request the old value.
    #[allow(unsafe_code)]
    let code = unsafe { tikv_jemalloc_sys::mallctl(name, ptr::null_mut(), ptr::null_mut(), value, size_of::<bool>()) };
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) }
}
