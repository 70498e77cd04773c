//! Tells a check whether a schedule has started it, or the operator. A check whose requests cost money may repeat a
//! recent observation in the first case, but never in the second.

tokio::task_local! {
    static PERIODIC: ();
}

/// Runs `checks` on behalf of a schedule.
pub async fn run<T>(checks: impl Future<Output = T>) -> T {
    PERIODIC.scope((), checks).await
}

/// Whether the calling task is within [`run`].
pub fn is_running() -> bool {
    PERIODIC.try_with(|_| ()).is_ok()
}
