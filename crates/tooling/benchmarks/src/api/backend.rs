//! The operations that the benchmark runs against both the API server and etcd.

use anyhow::Result;
use async_trait::async_trait;
use futures_util::stream::BoxStream;

/// Identifies an object. A group is a namespace in the API server, and a key prefix in etcd.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObjectKey<'a> {
    pub(super) group: &'a str,
    pub(super) name: usize,
}

/// A client of a server under test. Writes are durable when they return.
#[async_trait]
pub(super) trait Backend: Send + Sync {
    /// Creates an object.
    async fn create(&self, key: ObjectKey<'_>) -> Result<()>;

    /// Replaces an existing object.
    async fn update(&self, key: ObjectKey<'_>) -> Result<()>;

    /// Reads an object and returns the size of the response.
    async fn get(&self, key: ObjectKey<'_>) -> Result<usize>;

    /// Lists a group and returns the size of the response.
    async fn list(&self, group: &str) -> Result<usize>;

    /// Opens another connection to the same server.
    async fn connect(&self) -> Result<Box<dyn Backend>>;

    /// Watches a group from the current revision. Each item is the number of events in one response chunk.
    async fn watch(&self, group: &str) -> Result<BoxStream<'static, Result<usize>>>;
}
