//! Moves file I/O off the async threads.

use std::io;

use crate::Result;

/// Runs file I/O on a thread that may block.
#[expect(clippy::disallowed_methods, reason = "an account's requests are limited, and each waits for one operation")]
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}
