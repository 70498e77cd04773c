//! What is compared: a server that keeps named objects in groups, lists them and tells of changes.

use anyhow::Result;
use async_trait::async_trait;
use futures_util::stream::BoxStream;

/// An object's place: `name` in `group`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub(super) group: &'a str,
    pub(super) name: usize,
}

/// A server under measurement. Every write is durable when it is answered.
#[async_trait]
pub(super) trait Subject: Send + Sync {
    /// Makes an object that does not exist.
    async fn create(&self, place: Place<'_>) -> Result<()>;

    /// Writes an object that exists.
    async fn update(&self, place: Place<'_>) -> Result<()>;

    /// Reads an object; answers how many bytes came.
    async fn get(&self, place: Place<'_>) -> Result<usize>;

    /// Reads all objects of a group; answers how many bytes came.
    async fn list(&self, group: &str) -> Result<usize>;

    /// A connection of its own.
    async fn connect(&self) -> Result<Box<dyn Subject>>;

    /// Follows a group from now on; answers how many changes came together.
    async fn watch(&self, group: &str) -> Result<BoxStream<'static, Result<usize>>>;
}
