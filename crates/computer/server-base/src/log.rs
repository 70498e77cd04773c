//! The configuration of a server's log.

use anyhow::Result;
use runtime::logging;

/// The format and the filter of a server's log.
pub struct LogConfig {
    /// The format of each line.
    pub format: logging::Format,
    /// A filter such as `info,apiserver=debug`.
    pub filter: String,
}

impl LogConfig {
    /// Sets the logger of the process.
    pub fn init(&self) -> Result<()> {
        // The S3 client logs each retry, which makes several lines per second while a backup repository is unreachable.
        let filter = if self.filter == "info" { "info,object_store=warn" } else { &self.filter };
        Ok(logging::init(self.format, filter)?)
    }

    /// Checks the filter.
    pub fn validate(&self) -> Result<()> {
        Ok(logging::parse_filter(&self.filter).map(drop)?)
    }
}
