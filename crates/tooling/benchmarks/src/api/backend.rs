//! The operations that the benchmark runs against both the API server and etcd.

use anyhow::Result;
use async_trait::async_trait;
use futures_util::stream::BoxStream;

/// Identifies an object. In etcd, the namespace is a key prefix.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObjectKey<'a> {
    pub(super) namespace: &'a str,
    /// The number in the object's name.
    pub(super) index: usize,
}

/// A client of a server under test. Writes are durable when they return.
#[async_trait]
pub(super) trait Backend: Send + Sync {
    /// Creates an object.
    async fn create(&self, key: ObjectKey<'_>) -> Result<()>;

    /// Replaces an existing object.
    async fn update(&self, key: ObjectKey<'_>) -> Result<()>;

    /// Reads an object and returns the size of the response in bytes.
    async fn get(&self, key: ObjectKey<'_>) -> Result<usize>;

    /// Lists a namespace and returns the size of the response in bytes.
    async fn list(&self, namespace: &str) -> Result<usize>;

    /// Opens another connection to the same server.
    async fn connect(&self) -> Result<Box<dyn Backend>>;

    /// Watches a namespace from the current revision. Each item is the number of events in one response chunk.
    async fn watch(&self, namespace: &str) -> Result<BoxStream<'static, Result<usize>>>;
}
