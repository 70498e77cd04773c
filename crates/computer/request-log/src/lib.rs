//! Retains the access log and the request counts of each cluster, and serves them as a subresource of Cluster.
//!
//! The proxy adds to a buffer in memory, which is merged into the cluster's file once a minute. An idle cluster
//! therefore takes no memory, and the log outlasts a restart and a move to another replica.
//!
//! This crate is internal.

mod buffer;
mod files;

use self::buffer::Buffer;
use self::files::ReportFiles;
use api::requests::{DEFAULT_LOG_LIMIT, LogEntry, MAX_LOG_ENTRIES, RequestReport};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::registry::Registry;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use controller_runtime::Body;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use jiff::Timestamp;
use runtime::{BackoffOptions, BoxError, KeyedMutex, TaskPolicy, TaskSet};
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FLUSH_INTERVAL: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The number of log entries that wait in memory, in all clusters together.
const MAX_BUFFERED_ENTRIES: usize = 50_000;
/// The size of all clusters' files together.
const MAX_TOTAL_BYTES: u64 = 1 << 30;

/// The access logs of all clusters.
pub struct RequestLogs {
    buffer: Buffer,
    files: ReportFiles,
    registry: Registry,
    /// Held while a cluster's entries are neither in the buffer nor in its file.
    flush_locks: KeyedMutex<Arc<str>>,
    /// The number of log entries that a cluster retains.
    max_entries: usize,
}

impl std::fmt::Debug for RequestLogs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestLogs").finish_non_exhaustive()
    }
}

impl RequestLogs {
    /// Starts the task that writes the files. It writes them a last time when `tasks` shuts down. With `no_access_log`,
    /// requests are only counted.
    pub fn start(state_dir: &Path, registry: Registry, no_access_log: bool, tasks: &mut TaskSet) -> Arc<Self> {
        let max_entries = if no_access_log { 0 } else { MAX_LOG_ENTRIES };
        let logs = Arc::new(Self {
            buffer: Buffer::new(max_entries, MAX_BUFFERED_ENTRIES),
            files: ReportFiles::new(state_dir),
            registry,
            flush_locks: KeyedMutex::default(),
            max_entries,
        });
        let task_logs = logs.clone();
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("access logs", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let logs = task_logs.clone();
            let shutdown = shutdown.clone();
            async move {
                loop {
                    let is_stopping = shutdown.unless_triggered(tokio::time::sleep(FLUSH_INTERVAL)).await.is_none();
                    logs.flush_all().await;
                    if is_stopping {
                        return Ok(());
                    }
                }
            }
        });
        logs
    }

    /// Starts the task that deletes old files. Replicas share the files, so only the leader runs it.
    pub fn spawn_sweep(&self, tasks: &mut TaskSet) {
        let files = self.files.clone();
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("access log sweep", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let files = files.clone();
            let shutdown = shutdown.clone();
            async move {
                while shutdown.unless_triggered(tokio::time::sleep(SWEEP_INTERVAL)).await.is_some() {
                    let files = files.clone();
                    if let Err(error) =
                        runtime::spawn_blocking(move || files.sweep(Timestamp::now(), MAX_TOTAL_BYTES)).await?
                    {
                        tracing::warn!(%error, "cannot delete old access logs");
                    }
                }
                Ok(())
            }
        });
    }

    async fn flush_all(&self) {
        let mut failed_count = 0;
        let mut last_error = None;
        for cluster in self.buffer.clusters() {
            if let Err(error) = self.flush(cluster).await {
                failed_count += 1;
                last_error = Some(error);
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(clusters = failed_count, %error, "cannot write access logs; their latest entries are lost");
        }
    }

    async fn flush(&self, cluster: Arc<str>) -> Result<(), BoxError> {
        let _lock = self.flush_locks.lock(cluster.clone()).await;
        let Some(added) = self.buffer.take(&cluster) else { return Ok(()) };
        // Nothing would remove the file of a deleted cluster if the server died while it wrote it.
        if self.is_deleted(&cluster).await {
            return Ok(());
        }
        let files = self.files.clone();
        let name = cluster.clone();
        let max_entries = self.max_entries;
        let appended = runtime::spawn_blocking(move || files.append(&name, added, max_entries)).await?;
        // A deletion removes the logical cluster and then its files, so it misses a file that is written later. A write
        // that has failed leaves the directory.
        if self.is_deleted(&cluster).await {
            let files = self.files.clone();
            runtime::spawn_blocking(move || files.remove(&cluster)).await??;
        }
        Ok(appended?)
    }

    async fn is_deleted(&self, cluster: &str) -> bool {
        self.registry.has_logical_cluster(cluster).await.is_ok_and(|exists| !exists)
    }

    async fn read(&self, cluster: Arc<str>, limit: usize) -> Result<RequestReport, BoxError> {
        let _lock = self.flush_locks.lock(cluster.clone()).await;
        let files = self.files.clone();
        let name = cluster.clone();
        let mut report = runtime::spawn_blocking(move || files.read(&name)).await??;
        report.merge(self.buffer.get(&cluster));
        report.trim(Timestamp::now(), limit.min(self.max_entries));
        Ok(report)
    }
}

impl ingress::RequestLog for RequestLogs {
    fn record(&self, cluster: &Arc<str>, entry: LogEntry) {
        self.buffer.add(cluster, entry);
    }
}

#[async_trait]
impl ConnectHandler for RequestLogs {
    async fn connect(
        &self,
        context: &RequestContext,
        cluster: Value,
        _: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let limit = context.info.query("limit").map_or(Ok(DEFAULT_LOG_LIMIT), str::parse);
        let Ok(limit @ 0..=MAX_LOG_ENTRIES) = limit else {
            return Err(ApiError::bad_request(format!("limit must be from 0 to {MAX_LOG_ENTRIES}")));
        };
        let name = cluster["status"]["logicalCluster"].as_str();
        let name = name.ok_or_else(|| ApiError::unavailable("the cluster is not Ready yet; try again"))?;
        let report = self.read(name.into(), limit).await;
        let report = report.map_err(|error| ApiError::internal(format!("cannot read the access log: {error}")))?;
        let json = serde_json::to_vec(&report).map_err(ApiError::internal)?;
        let body = Full::from(json).map_err(|never| match never {}).boxed_unsync();
        Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use apiserver::pki;
    use apiserver::registry::{LogicalClusterKind, Options};
    use ingress::RequestLog as _;
    use stored_files::ClustersDirectory;

    #[tokio::test]
    async fn nothing_is_written_for_a_deleted_cluster() {
        let state_dir = tempfile::tempdir().unwrap();
        let store = Arc::new(store::Memory::default());
        let definitions = apimachinery::builtin::definitions();
        let registry = Registry::open(store, definitions, Vec::new(), Options::default()).unwrap();
        let authority = pki::new_client_authority("shop").unwrap();
        registry.create_logical_cluster("shop", LogicalClusterKind::Cluster, authority).await.unwrap();
        let logs = RequestLogs {
            buffer: Buffer::new(MAX_LOG_ENTRIES, MAX_BUFFERED_ENTRIES),
            files: ReportFiles::new(state_dir.path()),
            registry,
            flush_locks: KeyedMutex::default(),
            max_entries: MAX_LOG_ENTRIES,
        };
        let entry = || LogEntry::new(Timestamp::now(), [192, 0, 2, 1].into(), "TCP", "default/db:5432", "");

        logs.record(&"deleted".into(), entry());
        logs.flush_all().await;
        // A write would have created this directory.
        assert!(!ClustersDirectory::new(state_dir.path()).path().exists());

        logs.record(&"shop".into(), entry());
        logs.flush_all().await;
        assert_eq!(logs.files.read("shop").unwrap().log.len(), 1);
    }
}
