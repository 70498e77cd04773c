//! Fault injection for tests: crash points and an accelerated clock. Enabled by the feature `failpoints`.

/// Kills this process if `IDUNN_CRASH_AT` equals `kind` or the number of this crash point, counted from 1. Appends
/// every crash point to the file in `IDUNN_CRASH_LOG`, if set.
#[cfg(feature = "failpoints")]
pub(super) fn crash_point(kind: &str) {
    use std::io::Write;
    use std::sync::atomic::{AtomicU64, Ordering};
    static POINTS_PASSED: AtomicU64 = AtomicU64::new(0);
    let number = POINTS_PASSED.fetch_add(1, Ordering::SeqCst) + 1;
    if let Some(log) = std::env::var_os("IDUNN_CRASH_LOG")
        && let Ok(mut log) = std::fs::File::options().append(true).create(true).open(log)
    {
        let _ = writeln!(log, "{number} {kind}");
    }
    if std::env::var("IDUNN_CRASH_AT").is_ok_and(|crash_at| crash_at == kind || crash_at == number.to_string()) {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

#[cfg(not(feature = "failpoints"))]
pub(super) fn crash_point(_kind: &str) {}

/// Returns the factor in `IDUNN_HASTE` by which the clock runs faster, for testing long timeouts.
#[cfg(feature = "failpoints")]
pub(super) fn time_scale() -> u32 {
    std::env::var("IDUNN_HASTE").ok().and_then(|time_scale| time_scale.parse().ok()).unwrap_or(1)
}

#[cfg(not(feature = "failpoints"))]
pub(super) const fn time_scale() -> u32 {
    1
}
