//! Stops a container: runs the `preStop` hook, sends the stop signal, and kills it after the grace period.

use super::context::Context;
use super::model::find_container;
use super::probe::{self, Target};
use crate::container::logs::{self, LogOptions};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The limits of a termination message that is taken from the log.
const LOG_TAIL_LINES: u64 = 80;
const LOG_TAIL_BYTES: usize = 2048;

/// A request to stop a container.
pub(crate) struct StopJob {
    pub(crate) pod: Arc<Pod>,
    pub(crate) container_name: String,
    pub(crate) container_id: String,
    pub(crate) pod_ip: String,
    pub(crate) grace_period: Duration,
}

/// Stops a container. The task that waits for the container reports its exit.
pub(crate) async fn stop(context: Arc<Context>, job: StopJob) {
    let deadline = tokio::time::Instant::now() + job.grace_period;
    if let Some((_, spec)) = find_container(&job.pod, &job.container_name)
        && let Some(hook) = spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref())
    {
        let target = Target { container_id: &job.container_id, pod_ip: &job.pod_ip, ports: spec.ports.as_deref() };
        if let Err(message) = probe::run_hook(&*context.engine, hook, &target, job.grace_period).await {
            let container_name = Some(job.container_name.as_str());
            context.recorder.warning(
                &job.pod,
                container_name,
                "FailedPreStopHook",
                format!("PreStopHook failed: {message}"),
            );
        }
    }
    context.engine.stop(&job.container_id);
    // Allow one second to handle the signal, even if the hook has used up the grace period.
    let deadline = deadline.max(tokio::time::Instant::now() + Duration::from_secs(1));
    kill_at(context, job.container_id, deadline).await;
}

/// Kills a container at `deadline`, unless it has exited by then.
pub(crate) async fn kill_at(context: Arc<Context>, container_id: String, deadline: tokio::time::Instant) {
    if tokio::time::timeout_at(deadline, context.engine.wait(&container_id)).await.is_err() {
        context.engine.kill(&container_id);
    }
}

/// Reads up to `max_bytes` bytes of a termination message file.
pub(crate) async fn read_termination_message(file: &Path, max_bytes: u64) -> String {
    let mut text = Vec::new();
    if let Ok(file) = tokio::fs::File::open(file).await {
        let _ = file.take(max_bytes).read_to_end(&mut text).await;
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Reads the end of an exited container's log, for `terminationMessagePolicy: FallbackToLogsOnError`.
pub(crate) async fn read_log_tail(log: &Path) -> String {
    let options = LogOptions { tail_lines: Some(LOG_TAIL_LINES), ..LogOptions::default() };
    let (_, log_complete) = tokio::sync::watch::channel(true);
    let mut text = Vec::new();
    if let Ok(mut chunks) = logs::read(log, options, log_complete, Duration::ZERO).await {
        while let Some(Ok(chunk)) = chunks.next().await {
            text.extend_from_slice(&chunk);
        }
    }
    String::from_utf8_lossy(&text[text.len().saturating_sub(LOG_TAIL_BYTES)..]).into_owned()
}
