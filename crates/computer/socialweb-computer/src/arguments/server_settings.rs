//! The flags of a server that `service install` writes to the configuration file.

use crate::serve::service::flags;
use anyhow::{bail, ensure};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use host::config::Setting;
use host::{ServerKind, ServiceId};
use std::sync::LazyLock;

const HEADING: &str =
    "Server (any flag of `serve`, `bidder run` or `requester run` is written to the configuration file)";
/// The flags that the help shows.
const COMMON_FLAGS: &[&str] = &[
    "name",
    "market-preset",
    "join",
    "domain",
    "atproto-relay",
    "pages-domain",
    "allow-account",
    "allow-vouched-by",
    "allow-anyone",
    "backup-to",
];
const NAME_HELP: &str =
    "For a bidder, its name among the host's bidders. For a gateway, a further name in its API's certificate";

/// The flags of all servers. Of those with the same name, it has the first.
static FLAGS: LazyLock<Vec<Arg>> = LazyLock::new(|| {
    let mut all: Vec<Arg> = Vec::new();
    for kind in ServerKind::ALL {
        for flag in flags(*kind).get_arguments() {
            let is_new = all.iter().all(|other| other.get_long() != flag.get_long());
            // A service has `--state` instead.
            if is_new && flag.get_long() != Some("state-dir") {
                all.push(flag.clone());
            }
        }
    }
    all
});

/// The flags that were given. The rules between them are checked later, together with the file's other keys.
#[derive(Debug, Default)]
pub(crate) struct ServerSettings(pub(crate) Vec<Setting>);

impl ServerSettings {
    /// Returns the service that `role` and `--name` select, and the settings of its server.
    pub(crate) fn for_service(&self, role: &ServiceId) -> anyhow::Result<(ServiceId, Vec<Setting>)> {
        let server = flags(role.kind());
        let mut id = role.clone();
        let mut settings = Vec::new();
        for setting in &self.0 {
            let key = setting.key();
            if server.get_arguments().any(|flag| flag.get_long() == Some(key)) {
                settings.push(setting.clone());
                continue;
            }
            ensure!(key == "name", "--{key} does not apply to the {role}; see `{} --help`", server.get_name());
            let [name] = setting.values() else { bail!("pass only one --name") };
            id = role.with_name(name)?;
        }
        Ok((id, settings))
    }
}

/// Copies a flag without its default, its environment variable, and its relations to other flags.
fn standalone_copy(flag: &'static Arg) -> Option<Arg> {
    let name = flag.get_long()?;
    let help = if name == "name" { NAME_HELP.into() } else { flag.get_help().cloned().unwrap_or_default() };
    let copy = Arg::new(name)
        .long(name)
        .action(flag.get_action().clone())
        .help(help)
        .help_heading(HEADING)
        .hide(!COMMON_FLAGS.contains(&name));
    if !flag.get_action().takes_values() {
        return Some(copy);
    }
    Some(
        copy.value_names(flag.get_value_names().unwrap_or_default().iter().cloned())
            .value_parser(flag.get_value_parser().clone())
            .value_delimiter(flag.get_value_delimiter())
            .allow_hyphen_values(flag.is_allow_hyphen_values_set()),
    )
}

impl Args for ServerSettings {
    fn augment_args(command: Command) -> Command {
        // Only `service install` pays for the copies.
        command.defer(|command| command.args(FLAGS.iter().filter_map(standalone_copy)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServerSettings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut settings = Vec::new();
        for flag in FLAGS.iter() {
            let Some(key) = flag.get_long() else { continue };
            if matches.value_source(key) != Some(ValueSource::CommandLine) {
                continue;
            }
            let raw_values = if flag.get_action().takes_values() { matches.get_raw(key) } else { None };
            let values: Option<Vec<String>> =
                raw_values.into_iter().flatten().map(|value| value.to_str().map(str::to_owned)).collect();
            let not_utf8 = || clap::Error::raw(ErrorKind::InvalidUtf8, format!("--{key} must be UTF-8\n"));
            settings.push(Setting::new(key, values.ok_or_else(not_utf8)?));
        }
        Ok(Self(settings))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
