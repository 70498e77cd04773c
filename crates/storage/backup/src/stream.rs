//! Connects the blocking archive reader and writer to asynchronous byte streams, such as HTTP bodies.

use crate::Result;

pub(crate) use archive_format::stream::StreamWriter;
pub use archive_format::stream::{ByteStream, StreamReader};

/// Runs `write` on a blocking thread, and returns what it writes. If it fails, the stream ends with its error.
pub fn produce(write: impl FnOnce(StreamWriter) -> Result<()> + Send + 'static) -> ByteStream {
    archive_format::stream::produce(move |output| Ok(write(output)?))
}
