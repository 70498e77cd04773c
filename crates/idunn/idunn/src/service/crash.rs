//! What only tests do to the daemon: they end it at some point as a power cut would, and have its time pass more quickly.
//! Only the feature `failpoints` compiles it in.

/// Ends this process at once if `IDUNN_CRASH_AT` is the number of this point, counted from 1 since the start, or its kind.
/// With `IDUNN_CRASH_LOG`, every point is written there.
#[cfg(feature = "failpoints")]
pub(super) fn here(kind: &str) {
    use std::io::Write;
    use std::sync::atomic::{AtomicU64, Ordering};
    static PASSED: AtomicU64 = AtomicU64::new(0);
    let number = PASSED.fetch_add(1, Ordering::SeqCst) + 1;
    if let Some(log) = std::env::var_os("IDUNN_CRASH_LOG")
        && let Ok(mut log) = std::fs::File::options().append(true).create(true).open(log)
    {
        let _ = writeln!(log, "{number} {kind}");
    }
    if std::env::var("IDUNN_CRASH_AT").is_ok_and(|at| at == kind || at == number.to_string()) {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

#[cfg(not(feature = "failpoints"))]
pub(super) fn here(_kind: &str) {}

/// How many seconds pass in one: `IDUNN_HASTE`, for what takes minutes otherwise.
#[cfg(feature = "failpoints")]
pub(super) fn haste() -> u32 {
    std::env::var("IDUNN_HASTE").ok().and_then(|haste| haste.parse().ok()).unwrap_or(1)
}

#[cfg(not(feature = "failpoints"))]
pub(super) const fn haste() -> u32 {
    1
}
