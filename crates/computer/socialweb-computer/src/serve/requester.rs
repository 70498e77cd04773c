//! Runs the requester, and converts its flags to its configuration.

use super::config::log;
use super::config_file;
use crate::arguments::requester::RequesterOptions;
use crate::paths::Paths;
use anyhow::Result;
use clap::FromArgMatches;
use requester_server::{Config, Servers};
use socialweb::commands::vm::files;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Runs the requester until SIGINT or SIGTERM.
pub(crate) async fn run(config: Config) -> Result<ExitCode> {
    requester_server::run(config).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the state directory itself if it is a requester's, as that of a service is. Otherwise it may belong to
/// `serve`, so the requester uses a subdirectory.
pub(crate) fn state_dir(paths: &Paths) -> Result<PathBuf> {
    let state = paths.state()?;
    Ok(if requester_server::is_state_dir(&state) { state } else { state.join("requester-server") })
}

/// Returns the configuration in the file of a service. It is not validated yet.
pub(crate) fn read_config(paths: &Paths, file: &Path) -> Result<Config> {
    let file = std::path::absolute(file)?;
    let keys = config_file::read(&file, host::ServerKind::Requester)?;
    let flags = RequesterOptions::from_arg_matches(&config_file::load(&file, &keys, &[])?)?;
    config(paths.to_absolute()?.state()?, flags)
}

/// Returns the configuration. It is not validated yet.
pub(crate) fn config(state_dir: PathBuf, mut flags: RequesterOptions) -> Result<Config> {
    let default_to_opentunnel = flags.defaults_to_opentunnel();
    flags.apply_preset();
    let links = flags.link.options(&flags.allowed_networks)?;
    let mut servers = Servers::new(flags.plc_url, flags.handle_resolver, &links);
    servers.stun_server.clone_from(&flags.stun_server);
    let log = log(&flags.logging.log_format, flags.logging.log.as_deref())?;
    let read_password = |file| files::read("--password-file", file, files::parse_password);
    let mut rentals = rental::Options::default();
    rentals.default_to_opentunnel = default_to_opentunnel;
    rentals.ingress_relay = flags.ingress_relay;
    rentals.stun_server = flags.stun_server;
    rentals.max_per_account = flags.account_max_vms;
    Ok(Config {
        state_dir,
        log,
        key_file: flags.encryption.encryption_key_file,
        account: flags.account,
        password: flags.password_file.as_deref().map(read_password).transpose()?,
        sign_in_relay: flags.sign_in_relay,
        record_collections: flags.record_collections,
        servers,
        relays: flags.relays,
        jetstreams: flags.jetstreams,
        bidders: flags.bidders,
        links,
        rentals,
    })
}
