//! Runs the bidder, and converts its flags to its configuration.

use super::config::{log, machines, resolver, vault};
use super::config_file;
use crate::arguments::bidder::{BidderOptions, IdentityFlags};
use crate::paths::Paths;
use anyhow::{Context, Result};
use atproto::HttpOptions;
use clap::FromArgMatches;
use server::bidder::{Account, Config, GuestImageConfig, IdentityConfig, LocalRepositoryConfig, Options, PublicConfig};
use server::config::MachineConfig;
use std::path::Path;
use std::process::ExitCode;

/// Runs the bidder until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, options: BidderOptions) -> Result<ExitCode> {
    let settings = optional_settings(&options);
    let config = bidder_config(&options.state_dir.apply(paths)?, options)?;
    config.log.init()?;
    server::file_limit::raise();
    server::bidder::run_with(&config, &settings, None).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the configuration in a bidder's file, and changes to the file's directory.
pub(crate) fn read_config(paths: &Paths, file: &Path) -> Result<(Config, Options)> {
    let paths = paths.to_absolute()?;
    let file = std::path::absolute(file)?;
    let keys = config_file::read(&file, host::ServerKind::Bidder)?;
    let flags = BidderOptions::from_arg_matches(&config_file::load(&file, &keys, &[])?)?;
    let options = optional_settings(&flags);
    Ok((bidder_config(&paths, flags)?, options))
}

/// Returns the settings that are not part of [`bidder_config`]. They are not validated yet.
pub(crate) fn optional_settings(flags: &BidderOptions) -> Options {
    let flags = flags.clone().with_preset().with_joined_relays();
    let mut options = Options::default();
    // `bidder_config` reports an invalid URL.
    options.remote_image = flags.image.remote_image().unwrap_or_default();
    options.image_cache_mib = flags.image.image_cache_size;
    let listen = |address| PublicConfig::Listen { address, url: flags.public.public_url.clone() };
    let relay = flags.public.ingress_relay.clone().map(PublicConfig::Relay);
    let duration = |seconds: u32| Some(std::time::Duration::from_secs(seconds.into()));
    options.lifetimes.max_lifetime = duration(flags.max_lifetime);
    options.lifetimes.inactive_renter_timeout = duration(flags.inactive_renter_timeout);
    options.firecracker = flags.firecracker();
    options.simulated_nodes.clone_from(&flags.test_simulated_nodes);
    options.ingress_key = flags.public.join.as_ref().map(|token| token.key.clone());
    options.guest_tools.clone_from(&flags.guest_tools);
    options.status_port = flags.status_port;
    options.stun_server.clone_from(&flags.stun_server);
    options.write_limits = flags.pds_write_limits;
    options.public = relay.or(flags.public.public_listen.map(listen));
    options
}

/// Returns the configuration of the bidder whose state is in `paths`. It is not validated yet.
pub(crate) fn bidder_config(paths: &Paths, flags: BidderOptions) -> Result<Config> {
    let flags = flags.with_preset().with_joined_relays();
    let state_dir = paths.state()?;
    flags.print_warnings();
    let image_directory = if flags.image.remote_image()?.is_some() { None } else { flags.image.guest_image.clone() };
    Ok(Config {
        log: log(&flags.logging.log_format, flags.logging.log.as_deref())?,
        policy: market::policy::load(&flags.policy).context("invalid --policy")?,
        link: flags.link.options(&flags.identity.atproto_networks)?,
        capacity: flags.capacity(),
        machines: MachineConfig {
            allow_unconfined: flags.allow_unconfined_vms,
            prepare: !flags.no_prepare,
            ..machines(&flags.machines())
        },
        key_file: flags.encryption.encryption_key_file,
        vault: vault(&flags.vault, &state_dir)?,
        identity: identity(flags.identity)?,
        relays: flags.relays,
        jetstreams: flags.jetstreams,
        full_firehose: flags.market_full_firehose,
        guest_image: image_directory.map(|directory| GuestImageConfig {
            directory,
            sha256: flags.image.guest_image_sha256,
            reload: false,
        }),
        webrtc_address: flags.webrtc_address,
        state_dir,
        cache_dir: paths.cache()?,
    })
}

fn identity(flags: IdentityFlags) -> Result<IdentityConfig> {
    let account = match (flags.account, flags.password_file) {
        (Some(account), Some(password_file)) => Account::Password { account, password_file },
        (Some(account), None) => Account::OAuth { account, sign_in_port: flags.sign_in_port },
        (None, _) => Account::Local(LocalRepositoryConfig {
            listen: flags.local_repository.context("pass --account or --local-repository")?,
            url: flags.local_repository_url,
            relay: flags.local_repository_relay,
        }),
    };
    Ok(IdentityConfig {
        account,
        operator: flags.operator,
        http: HttpOptions { allowed_networks: flags.atproto_networks, ..HttpOptions::default() },
        resolver: resolver(flags.plc_url, flags.handle_resolver),
    })
}
