//! `serve --config-file`: reads the flags of `serve` from the TOML file of an installed service.
//!
//! A flag or an environment variable replaces the key of the same name. The server runs in the file's directory, as an
//! installed one does, so the paths on the command line are made absolute first.

use super::service::flags;
use crate::arguments::ServeOptions;
use crate::arguments::serve::ServeCommand;
use anyhow::{Context, Result};
use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use host::ServerKind;
use host::config::{self, Config};
use std::path::{Path, absolute};

/// Returns the flags of `command`, completed from its configuration file if it has one.
pub(super) fn resolve(command: ServeCommand) -> Result<ServeOptions> {
    let (Some(file), Some(command_line)) = (command.config_file, command.command_line) else {
        return Ok(command.options);
    };
    let file = absolute(file)?;
    let config = merge(&file, &command_line)?;
    Ok(ServeOptions::from_arg_matches(&load(&file, &config, &[])?)?)
}

/// Reads the configuration file of a server.
pub(super) fn read(file: &Path, kind: ServerKind) -> Result<Config> {
    Ok(Config::parse(file, &config::read(file)?, &flags(kind))?)
}

/// Changes to the directory of `file`, at which its relative paths start, and parses its values.
pub(super) fn load(file: &Path, config: &Config, extra_arguments: &[String]) -> Result<ArgMatches> {
    std::env::set_current_dir(file.parent().context("the configuration file has no directory")?)?;
    Ok(config.matches(extra_arguments)?)
}

/// Reads `file`, and replaces the keys for which `command_line` has a value other than the default.
pub(super) fn merge(file: &Path, command_line: &ArgMatches) -> Result<Config> {
    let mut config = read(file, ServerKind::Gateway)?;
    for flag in flags(ServerKind::Gateway).get_arguments() {
        let id = flag.get_id().as_str();
        let is_given =
            matches!(command_line.value_source(id), Some(ValueSource::CommandLine | ValueSource::EnvVariable));
        let (true, Some(key)) = (is_given, flag.get_long()) else { continue };
        if !flag.get_action().takes_values() {
            config.replace(key, vec![format!("--{key}")]);
            continue;
        }
        let mut arguments = Vec::new();
        for value in command_line.get_raw(id).into_iter().flatten() {
            let value = value.to_str().with_context(|| format!("with --config-file, --{key} must be UTF-8"))?;
            arguments.push(format!("--{key}={}", config::with_absolute_path(flag, value, Path::new("."))));
        }
        config.replace(key, arguments);
    }
    Ok(config)
}
