//! Sets up logging to stderr, as text or JSON.

use std::str::FromStr;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Environment variable that [`filter_from_env`] reads.
pub const FILTER_VARIABLE: &str = "SOCIALWEB_LOG";

/// The log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Human-readable text.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

impl FromStr for Format {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "human" => Ok(Self::Human),
            "json" => Ok(Self::Json),
            other => Err(Error::Format(other.to_owned())),
        }
    }
}

/// An error in the logging setup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Unknown format.
    #[error("unknown log format {0:?}: use \"human\" or \"json\"")]
    Format(String),
    /// Invalid filter.
    #[error(
        "invalid log filter {0:?}: use a level (error, warn, info, debug, trace) or pairs such as \"info,store=debug\""
    )]
    Filter(String),
    /// A global subscriber is already installed.
    #[error("logging is already set up in this process")]
    AlreadySet,
}

/// Returns the log filter: the command line flag if given, otherwise [`FILTER_VARIABLE`], otherwise `info`.
pub fn filter_from_env(flag: Option<&str>) -> String {
    flag.map(str::to_owned)
        .or_else(|| std::env::var(FILTER_VARIABLE).ok().filter(|value| !value.is_empty()))
        .unwrap_or_else(|| "info".to_owned())
}

/// Parses a filter: a level, or comma-separated `target=level` pairs.
pub fn parse_filter(filter: &str) -> Result<Targets, Error> {
    let invalid = || Error::Filter(filter.to_owned());
    // `Targets` would accept a misspelt level as the name of a target.
    for directive in filter.split(',').filter(|directive| !directive.contains('=')) {
        directive.trim().parse::<tracing_subscriber::filter::LevelFilter>().map_err(|_| invalid())?;
    }
    filter.parse().map_err(|_| invalid())
}

/// Sets up logging for the process, on standard error, in color if that is a terminal.
///
/// # Errors
/// When the filter is invalid or logging is already set up.
pub fn init(format: Format, filter: &str) -> Result<(), Error> {
    use std::io::IsTerminal;
    let targets = parse_filter(filter)?;
    let registry = tracing_subscriber::registry().with(targets);
    let layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    match format {
        Format::Human => registry.with(layer.with_ansi(std::io::stderr().is_terminal())).try_init(),
        Format::Json => registry.with(layer.json().flatten_event(true)).try_init(),
    }
    .map_err(|_| Error::AlreadySet)
}

#[cfg(test)]
mod tests;
