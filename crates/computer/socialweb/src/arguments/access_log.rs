//! The flags of the commands that read an access log.

use api::requests::{DEFAULT_LOG_LIMIT, MAX_LOG_ENTRIES};
use clap::Args;

#[derive(Args, Debug)]
pub struct LogFlags {
    /// Number of log entries to show, at most 1000
    #[arg(long, value_name = "N", default_value_t = DEFAULT_LOG_LIMIT, value_parser = parse_limit, help_heading = "Access log")]
    pub limit: usize,
}

fn parse_limit(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(limit @ 0..=MAX_LOG_ENTRIES) => Ok(limit),
        _ => Err(format!("expected a number from 0 to {MAX_LOG_ENTRIES}")),
    }
}
