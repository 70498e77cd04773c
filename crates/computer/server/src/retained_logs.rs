//! Connects the API server's `log` subresource to the archive of finished Pods' logs.

use apimachinery::status::ApiError;
use apiserver::streams::{LogOptions, RetainedLog, RetainedLogs};
use async_trait::async_trait;
use clusters::{ArchivedLog, LogArchive};

/// Reads the log archive on a blocking thread.
pub(super) struct ArchiveReader(pub(super) LogArchive);

#[async_trait]
impl RetainedLogs for ArchiveReader {
    async fn read(
        &self,
        cluster: &str,
        pod_uid: &str,
        container: &str,
        options: &LogOptions,
    ) -> Result<Option<RetainedLog>, ApiError> {
        let (archive, options) = (self.0.clone(), options.clone());
        let [cluster, uid, container] = [cluster, pod_uid, container].map(str::to_owned);
        let read_task = runtime::spawn_blocking(move || archive.read(&cluster, &uid, &container, &options));
        let log = read_task.await.map_err(ApiError::internal)?.map_err(ApiError::internal)?;
        Ok(log.map(|ArchivedLog { text, truncated }| RetainedLog { text, truncated }))
    }
}
