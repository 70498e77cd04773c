//! The arguments of `serve`, which may leave some of its flags to a configuration file.

use super::ServeOptions;
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command};
use std::ffi::OsString;
use std::path::PathBuf;

/// The streams of an old process do not end when their access is revoked, so their time must be short.
const MAX_DRAIN_SECONDS: u32 = 600;

#[derive(Args, Debug)]
pub(crate) struct ServeCommand {
    /// TOML file whose keys are the other flags. A flag replaces its key
    ///
    /// `service run gateway --config-file FILE --check` checks a file without starting a server.
    #[arg(long, value_name = "FILE", help_heading = "Server")]
    pub(crate) config_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: ServeOptions,
    /// With a configuration file: the matches of `options`, which show the flags that were given.
    #[arg(skip)]
    pub(crate) command_line: Option<ArgMatches>,
}

impl From<ServeOptions> for ServeCommand {
    fn from(options: ServeOptions) -> Self {
        Self { config_file: None, options, command_line: None }
    }
}

pub(super) fn parse_drain_timeout(text: &str) -> Result<u32, String> {
    Some(super::units::seconds(text)?)
        .filter(|seconds| *seconds <= MAX_DRAIN_SECONDS)
        .ok_or_else(|| format!("expected at most {MAX_DRAIN_SECONDS} seconds"))
}

/// Matches `words` against the command that `root` returns. Accepts a missing flag if a configuration file can supply it.
pub(super) fn match_words(root: impl Fn() -> Command, words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    match root().try_get_matches_from(words) {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let matches = root().ignore_errors(true).try_get_matches_from(words).ok();
            matches.filter(|matches| matches_with_file(matches).is_some()).ok_or(error)
        }
        result => result,
    }
}

/// Returns the matches of `serve`, if that is the command and it has a configuration file.
pub(super) fn matches_with_file(root: &ArgMatches) -> Option<&ArgMatches> {
    root.subcommand_matches("serve").filter(|serve| serve.contains_id("config_file"))
}
