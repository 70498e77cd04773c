//! Runs the bidder, and converts its flags to its configuration.

use super::config::{log, machines, resolver, vault};
use super::config_file;
use crate::arguments::bidder::{BidderOptions, IdentityFlags};
use crate::paths::Paths;
use anyhow::{Context, Result};
use atproto::HttpOptions;
use bidder_server::{Account, Config, GuestImageConfig, IdentityConfig, LocalRepositoryConfig, PublicConfig};
use clap::FromArgMatches;
use server_base::machines::MachineConfig;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// Runs the bidder until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, options: BidderOptions) -> Result<ExitCode> {
    let config = bidder_config(&options.state_dir.apply(paths)?, options)?;
    config.log.init()?;
    server_base::file_limit::raise();
    bidder_server::run(&config, None).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the configuration in a bidder's file, and changes to the file's directory.
pub(crate) fn read_config(paths: &Paths, file: &Path) -> Result<Config> {
    let paths = paths.to_absolute()?;
    let file = std::path::absolute(file)?;
    let keys = config_file::read(&file, host::ServerKind::Bidder)?;
    let flags = BidderOptions::from_arg_matches(&config_file::load(&file, &keys, &[])?)?;
    bidder_config(&paths, flags)
}

/// Returns the configuration of the bidder whose state is in `paths`. It is not validated yet.
pub(crate) fn bidder_config(paths: &Paths, flags: BidderOptions) -> Result<Config> {
    let flags = flags.with_preset().with_joined_relays();
    let state_dir = paths.state()?;
    flags.print_warnings();
    let remote_image = flags.image.remote_image()?;
    let image_directory = if remote_image.is_some() { None } else { flags.image.guest_image.clone() };
    let listen = |address| PublicConfig::Listen { address, url: flags.public.public_url.clone() };
    let relay = flags.public.ingress_relay.clone().map(PublicConfig::Relay);
    Ok(Config {
        public: relay.or(flags.public.public_listen.map(listen)),
        ingress_key: flags.public.join.as_ref().map(|token| token.key.clone()),
        firecracker: flags.firecracker(),
        #[cfg(feature = "test-util")]
        providers: flags.test_simulated_nodes.as_deref().map_or_default(server_base::simulated_nodes::providers),
        #[cfg(not(feature = "test-util"))]
        providers: server_base::Providers::default(),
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
        remote_image,
        image_cache_mib: flags.image.image_cache_size,
        lifetimes: bidder::Lifetimes {
            max_lifetime: Some(Duration::from_secs(flags.max_lifetime.into())),
            inactive_renter_timeout: Some(Duration::from_secs(flags.inactive_renter_timeout.into())),
        },
        guest_tools: flags.guest_tools,
        write_limits: flags.pds_write_limits,
        status_port: flags.status_port,
        stun_server: flags.stun_server,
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
