//! Converts the flags of `serve` to the server's configuration.

use crate::arguments::gateway::GatewayFlags;
use crate::arguments::images::{ImageFlags, PullMode};
use crate::arguments::ingress::IngressFlags;
use crate::arguments::renting::RentingFlags;
use crate::arguments::vault::VaultFlags;
use crate::arguments::{MachineOptions, ServeOptions};
use crate::paths::Paths;
use anyhow::{Context, Result};
use applications::{MarketSources, RequesterProfile, RequesterSettings, SignIn};
use atproto::{HandleResolution, HttpOptions, ResolverOptions, Url};
use gateway::TlsFiles;
use jiff::SignedDuration;
use server::config::{
    ApiConfig, AuditConfig, Config, DEFAULT_LISTEN, GatewayConfig, ImageConfig, IngressConfig, RentingConfig,
    ReplicaConfig,
};
use server_base::agent::{AgentConfig, EmbeddedAgent};
use server_base::log::LogConfig;
use server_base::machines::MachineConfig;
use server_base::stores::StorageConfig;
use server_base::vaults::{PreviousVault, VaultConfig};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEFAULT_MAX_LOCAL_NODES: usize = 64;

/// The agents that the build script has written. One that this build does not embed is empty.
static EMBEDDED_AGENTS: [EmbeddedAgent; 2] = [
    EmbeddedAgent { content: include_bytes!(concat!(env!("OUT_DIR"), "/AGENT")), id: env!("EMBEDDED_AGENT_ID") },
    EmbeddedAgent {
        content: include_bytes!(concat!(env!("OUT_DIR"), "/FOREIGN_AGENT")),
        id: env!("EMBEDDED_FOREIGN_AGENT_ID"),
    },
];

/// Returns the configuration that `flags` describe. It is not validated yet.
pub(crate) fn server_config(paths: &Paths, mut flags: ServeOptions) -> Result<Config> {
    let default_to_opentunnel = flags.defaults_to_opentunnel();
    flags.apply_preset();
    let domain = flags.domain.get();
    let relays = match &domain {
        Some(domain) => super::domain::derive(&mut flags, domain, super::domain::all_addresses())?,
        None => server::config::RelayConfig::default(),
    };
    let state_dir = paths.state()?;
    let mut volumes = volumes::Options::new(state_dir.clone());
    volumes.max_cluster_bytes = bytes(flags.max_cluster_storage);
    let mut external_secrets = external_secrets::Options::default();
    external_secrets.allowed_networks.clone_from(&flags.secret_store_networks);
    let clusters = clusters(&flags);
    Ok(Config {
        log: log(&flags.logging.log_format, flags.logging.log.as_deref())?,
        drain_timeout: seconds(flags.drain_timeout),
        certificates: flags.certificates.config(domain.as_ref()),
        domain,
        api: api(&flags),
        #[cfg(feature = "test-util")]
        providers: flags.test_simulated_nodes.as_deref().map_or_default(server_base::simulated_nodes::providers),
        #[cfg(not(feature = "test-util"))]
        providers: server_base::Providers::default(),
        usage: flags.account_limits.usage_config()?,
        notifications: flags.notifications.config()?,
        cloud: flags.cloud_nodes.config()?,
        issuers: super::issuers::load(flags.gateway.issuers_file.as_deref())?,
        operator_info: flags.abuse.operator_info(),
        no_access_log: flags.abuse.no_access_log,
        skipped_replica_checks: flags.replicas.skipped_checks(),
        record_collections: flags.renting.record_collections.clone(),
        acme_dns_listen: flags.certificates.acme_dns_listen.clone(),
        atproto_relay_hosts: flags.domain.atproto_relay_allow_pds.clone(),
        no_short_names: flags.ingress.no_short_names,
        default_to_opentunnel,
        backups: flags.backups.config()?,
        storage: StorageConfig {
            url: flags.store.url,
            key_file: flags.encryption.encryption_key_file,
            vault: vault(&flags.vault, &state_dir)?,
        },
        replicas: ReplicaConfig {
            address: flags.replicas.replica_address,
            lease_duration: seconds(flags.replicas.replica_lease),
            control_plane_endpoint: flags.replicas.control_plane_endpoint,
        },
        machines: MachineConfig {
            allow_unconfined: flags.allow_unconfined_vms,
            prepare: !flags.no_prepare,
            ..machines(&flags.machines)
        },
        max_local_nodes: flags.renting.max_local_nodes.unwrap_or(DEFAULT_MAX_LOCAL_NODES),
        allows_drill_nodes: flags.renting.max_local_nodes.is_some(),
        images: images(flags.image_flags, flags.insecure_registries, flags.images),
        link: crate::arguments::link::server_options(
            &flags.link,
            &flags.gateway.atproto_networks,
            flags.link_max_connections,
        )?,
        relays,
        ingress: ingress(flags.ingress),
        gateway: gateway(flags.gateway),
        renting: renting(flags.renting),
        ssh: flags.ssh.config(),
        volumes,
        clusters,
        external_secrets,
        state_dir,
        cache_dir: paths.cache()?,
    })
}

pub(super) fn log(format: &str, filter: Option<&str>) -> Result<LogConfig> {
    Ok(LogConfig { format: format.parse()?, filter: runtime::logging::filter_from_env(filter) })
}

fn api(flags: &ServeOptions) -> ApiConfig {
    let audit = &flags.audit;
    let options = apiserver::Options {
        event_lifetime: seconds(flags.event_ttl),
        authentication_config: flags.authentication_config.clone(),
        ..apiserver::Options::default()
    };
    #[cfg(feature = "test-util")]
    let options = match flags.test_credential_lifetime.map(seconds) {
        Some(lifetime) => {
            apiserver::Options { node_certificate_lifetime: lifetime, max_token_lifetime: lifetime, ..options }
        }
        None => options,
    };
    ApiConfig {
        listen: flags.listen,
        names: flags.names.clone(),
        options,
        audit: AuditConfig {
            policy_and_log: audit.audit_policy_file.clone().zip(audit.audit_log_path.clone()),
            default_log: !audit.no_audit_log,
            max_bytes: bytes(audit.audit_log_maxsize),
            max_backups: audit.audit_log_maxbackup.into(),
        },
        webhook_networks: flags.webhook_networks.clone(),
        account_limits: flags.account_limits.limits(),
    }
}

pub(super) fn vault(flags: &VaultFlags, state_dir: &Path) -> Result<VaultConfig> {
    let openbao = flags.openbao.source(&flags.vault, state_dir).context("invalid --vault")?;
    let is_previous_lost = flags.previous_vault.as_deref() == Some("lost");
    let previous_openbao = match &flags.previous_vault {
        Some(vault) if !is_previous_lost => {
            flags.openbao.source(vault, state_dir).context("invalid --previous-vault")?
        }
        _ => None,
    };
    flags.openbao.reject_unused(openbao.iter().chain(&previous_openbao))?;
    let previous = match previous_openbao {
        Some(source) => Some(PreviousVault::OpenBao(Box::new(source))),
        None => is_previous_lost.then_some(PreviousVault::Lost),
    };
    Ok(VaultConfig {
        openbao,
        previous,
        kv_path: flags.openbao_kv_path.clone(),
        startup_timeout: flags.startup_timeout(),
    })
}

/// The result requires confinement and prepares the guest image, unless the caller changes that.
pub(super) fn machines(flags: &MachineOptions) -> MachineConfig {
    let embedded = EMBEDDED_AGENTS.into_iter().filter(|agent| !agent.content.is_empty()).collect();
    MachineConfig {
        agent: AgentConfig { file: flags.agent.clone(), embedded },
        architecture: flags.kernel.architecture(),
        kernel: flags.kernel.source(),
        egress: flags.egress.options(),
        cpu: flags.cpu.features(),
        qemu: flags.vmm.qemu.clone(),
        acceleration: flags.vmm.acceleration(),
        memory_overcommit: flags.vmm.memory_overcommit,
        allow_unconfined: false,
        prepare: true,
    }
}

fn images(flags: ImageFlags, insecure_registries: Vec<String>, archives: Vec<PathBuf>) -> ImageConfig {
    let mut options = images::Options {
        allowed_hosts: flags.allow_registry,
        // With `direct`, nodes pull from the registries themselves.
        direct: flags.image_pull == PullMode::Node,
        ..images::Options::default()
    };
    options.registries.insecure_registries = insecure_registries;
    options.registries.proxy = flags.registry_proxy;
    for (registry, pem) in flags.registry_ca {
        options.registries.registry_authorities.entry(registry).or_default().push_str(&pem);
    }
    for (registry, mirror) in flags.registry_mirror {
        options.registries.mirrors.entry(registry).or_default().push(mirror);
    }
    let cache = images::CacheLimits { max_bytes: bytes(flags.image_cache_mib), ..Default::default() };
    ImageConfig { options, cache, archives, no_proxy: flags.registry_no_proxy, credentials: flags.registry_login }
}

fn clusters(flags: &ServeOptions) -> clusters::Options {
    clusters::Options {
        scaling: flags.scaling.get(),
        hibernate_after: (flags.hibernate_after > 0).then(|| seconds(flags.hibernate_after)),
        wake_timeout: seconds(flags.ingress.wake_timeout),
        ..clusters::Options::default()
    }
}

fn ingress(flags: IngressFlags) -> IngressConfig {
    IngressConfig {
        tenant_domains: flags.tenant_domains(),
        public_port: flags.ingress_public_port,
        listen: if flags.ingress_listen.is_empty() { vec![DEFAULT_LISTEN] } else { flags.ingress_listen },
        domain: flags.ingress_domain,
        default_certificate: tls_files(flags.ingress_tls_cert, flags.ingress_tls_key),
        options: ingress::Options {
            trusted_proxies: flags.ingress_trusted_proxy,
            load_balancer_ports: flags.load_balancer_ports,
            max_ports_per_tenant: flags.account_max_ports.into(),
            max_connections_per_tenant: flags.account_max_connections.into(),
            ..ingress::Options::default()
        },
    }
}

fn gateway(flags: GatewayFlags) -> GatewayConfig {
    GatewayConfig {
        listen: flags.gateway_listen.unwrap_or(DEFAULT_LISTEN),
        public_url: flags.public_url,
        public_api_url: flags.public_api_url,
        tls: tls_files(flags.gateway_tls_cert, flags.gateway_tls_key),
        trusted_proxies: flags.trusted_proxies,
        audiences: flags.audiences,
        sign_in: SignIn {
            anyone: flags.allow_anyone,
            accounts: flags.allowed_accounts,
            vouched_by: flags.vouchers,
            operators: flags.operator_accounts,
            // The integers of an API object are signed.
            max_accounts: (flags.max_accounts as u64).min(i64::MAX.cast_unsigned()),
        },
        http: HttpOptions { allowed_networks: flags.atproto_networks, ..HttpOptions::default() },
        resolver: resolver(flags.plc_url, flags.handle_resolver),
        sweep_interval: seconds(flags.tombstone_sweep_interval),
        limits: gateway::Limits {
            requests_per_second: flags.gateway_rate_limit,
            token_refresh_interval: flags.token_refresh_interval.map(seconds),
            ..gateway::Limits::default()
        },
    }
}

pub(super) fn resolver(plc_url: Url, handle_resolver: Option<Url>) -> ResolverOptions {
    ResolverOptions::new(plc_url, handle_resolver.map_or(HandleResolution::DnsAndHttps, HandleResolution::Service))
}

fn renting(flags: RentingFlags) -> RentingConfig {
    if let Some(warning) = crate::arguments::renting::lifetime_warning("--market-lifetime", flags.market_lifetime) {
        eprintln!("warning: {warning}");
    }
    RentingConfig {
        sources: MarketSources {
            relays: flags.market_relays,
            jetstreams: flags.market_jetstreams,
            bidders: flags.market_bidders,
        },
        default_node_source: flags.default_node_provider,
        settings: RequesterSettings {
            grace_period_seconds: flags.market_grace_period,
            bidder_cooldown_seconds: flags.market_bidder_cooldown,
        },
        profile: RequesterProfile {
            bid_window_seconds: flags.market_bid_window,
            join_timeout_seconds: flags.market_join_timeout,
        },
        contracts: market_protocol::requester::Options {
            receipt_timeout: SignedDuration::from_secs(flags.market_receipt_timeout.into()),
            release_timeout: SignedDuration::from_secs(flags.market_release_timeout.into()),
            lifetime: SignedDuration::from_secs(flags.market_lifetime.into()),
            ..market_protocol::requester::Options::default()
        },
        agent_url: flags.market_agent_url,
        foreign_agent: flags.market_foreign_agent,
        ingress_relay: flags.ingress_relay,
        stun_server: flags.stun_server,
        max_vms_per_account: flags.account_max_vms,
        release_unknown_vms: flags.release_unknown_vms,
    }
}

fn tls_files(certificate: Option<PathBuf>, key: Option<PathBuf>) -> Option<TlsFiles> {
    Some(TlsFiles { certificate: certificate?, key: key? })
}

fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into())
}

fn bytes(mebibytes: u32) -> u64 {
    u64::from(mebibytes) << 20
}
