//! The logging flags of the commands that run a server.

use clap::Args;

#[derive(Args, Clone, Debug)]
pub(crate) struct LoggingFlags {
    /// Log format: human or json
    #[arg(long, value_name = "FORMAT", default_value = "human", help_heading = "Logging")]
    pub(crate) log_format: String,
    /// Log filter, such as info or "info,market=debug"
    #[arg(long, value_name = "FILTER", help_heading = "Logging")]
    pub(crate) log: Option<String>,
}
