//! The checks that belong to no single component.

use super::relays::Scope;
use super::{Checks, Finding, Severity, relays, sign_in, subjects};
use crate::components::Core;
use crate::config::Config;
use doctor::notifications::Notifier;
use doctor::{bucket, certificate_files, dns, headroom, host, issuers, nfs, phases, ports};
use replicas::Replica;
use runtime::TaskSet;
use server_base::tasks::spawn_until_shutdown;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The servers reload their certificate files as often.
const METRIC_INTERVAL: Duration = Duration::from_secs(60);

/// Adds a check that needs only the configuration.
fn add<F>(checks: &Checks, name: &'static str, config: &Arc<Config>, check: fn(Arc<Config>) -> F)
where
    F: Future<Output = Vec<Finding>> + Send + 'static,
{
    checks.register_with(name, config.clone(), check);
}

/// Like [`add`], for a check that blocks.
fn add_blocking(checks: &Checks, name: &'static str, config: &Arc<Config>, check: fn(&Config) -> Vec<Finding>) {
    let config = config.clone();
    checks.register(name, move || {
        let config = config.clone();
        async move {
            let failed = |error| vec![Finding::error(name, format!("the check failed: {error}"), "report this bug")];
            runtime::spawn_blocking(move || check(&config)).await.unwrap_or_else(failed)
        }
    });
}

/// Adds the checks that also work while the server is down.
fn add_offline(checks: &Checks, config: &Arc<Config>) {
    add(checks, "dns", config, |config| async move { dns::check(subjects::dns_names(&config)).await });
    add_blocking(checks, "certificate-files", config, check_certificate_files);
    add(checks, "oauth-settings", config, |config| {
        std::future::ready(Vec::from_iter(sign_in::check_port(&config, &config.issuers)))
    });
    checks.register_with(issuers::CHECK, config.issuers.clone(), issuers::check);
    add(checks, "market-relay", config, |config| async move { relays::check_market(&config).await });
    add(checks, "link-discovery", config, |config| async move { relays::check_link_discovery(&config).await });
    add(checks, "stun-server", config, |config| async move { relays::check_stun(&config).await });
    add_blocking(checks, "disk", config, check_disk);
    add_blocking(checks, "backup-schedule", config, check_backup_schedule);
    add(checks, "backup-bucket", config, |config| async move { check_bucket(&config).await });
    add_blocking(checks, "nfs", config, check_nfs);
}

fn check_certificate_files(config: &Config) -> Vec<Finding> {
    certificate_files::check(&subjects::certificate_files(config))
}

fn has_certificate_files(config: &Config) -> bool {
    !subjects::certificate_files(config).is_empty()
}

fn earliest_expiry(config: &Config) -> Option<SystemTime> {
    certificate_files::earliest_expiry(&subjects::certificate_files(config))
}

fn check_machines(config: &Config) -> Vec<Finding> {
    if config.max_local_nodes == 0 {
        return Vec::new();
    }
    host::check_machines(&config.machines, &config.state_dir, &config.cache_dir)
}

fn check_disk(config: &Config) -> Vec<Finding> {
    host::check_file_systems(&config.state_dir, config.volumes.min_free_bytes)
}

fn check_nfs(config: &Config) -> Vec<Finding> {
    if config.storage.url.is_none() {
        return Vec::new();
    }
    nfs::check(&config.state_dir)
}

async fn check_bucket(config: &Config) -> Vec<Finding> {
    let Some(backups) = &config.backups else { return Vec::new() };
    bucket::check(&backups.location).await
}

fn check_backup_schedule(config: &Config) -> Vec<Finding> {
    let fix = "pass --backup-to with a bucket, or with a directory on another disk";
    config.backups.is_none().then(|| Finding::warning("backups", "no backups are scheduled", fix)).into_iter().collect()
}

fn check_drain(replica: &Replica) -> Vec<Finding> {
    if !replica.is_leaving() {
        return Vec::new();
    }
    vec![Finding::warning("replica", "this replica is drained, and fails /readyz", "restart it to cancel the drain")]
}

/// Makes the checks that need no running server.
pub async fn check_offline(config: Config) -> Vec<Finding> {
    let (config, checks) = (Arc::new(config), Checks::default());
    add_blocking(&checks, "configuration", &config, |config| vec![Finding::of_configuration(config.validate())]);
    add_offline(&checks, &config);
    add(&checks, "backups", &config, |config| async move {
        let Some(backups) = &config.backups else { return Vec::new() };
        transfers::backups::check_offline(backups, &config.state_dir, config.storage.key_file.as_deref()).await
    });
    add(&checks, "relay-urls", &config, |config| async move { relays::check(&config, Scope::External).await });
    // Under another account, the results would be wrong, and the server could not use the files that the check creates.
    if config.state_dir.metadata().is_ok_and(|state| state.uid() == rustix::process::geteuid().as_raw()) {
        add_blocking(&checks, "host", &config, check_machines);
    } else if config.max_local_nodes > 0 {
        let message = "this host is not checked, because the state directory is missing or belongs to another account";
        let fix = "run `socialweb-computer host check` as the server's account";
        checks.register("host", move || std::future::ready(vec![Finding::unknown("host", message, fix)]));
    }
    checks.run().await
}

/// Logs the mistakes in the configuration that break sign-in or HTTPS, although the server can start.
fn warn_about_settings(config: &Config) {
    for finding in check_certificate_files(config).into_iter().chain(sign_in::check_port(config, &config.issuers)) {
        if finding.severity != Severity::Ok {
            tracing::warn!("{}; {}", finding.message, finding.fix.unwrap_or_default());
        }
    }
}

/// Adds the general checks, serves `/doctor`, sends notifications, and exports the expiry of the certificate files as a metric.
pub(crate) fn start(core: &Core, tasks: &mut TaskSet) {
    let Core { config, checks, api, .. } = core;
    warn_about_settings(config);
    add_offline(checks, config);
    if config.storage.url.is_none() {
        checks.register_encryption(&config.state_dir, config.storage.key_file.as_deref());
    }
    let (ports_config, api_port, api_ca) = (config.clone(), api.address.port(), api.server.key_updates().ca_bundle());
    let stable_ports = core.ports.stable.clone();
    checks.register("ports", move || {
        let (config, ca_pem) = (ports_config.clone(), api_ca.borrow().clone());
        let moved = stable_ports.findings();
        async move { [moved, ports::check(subjects::ports(&config, api_port), &ca_pem).await].concat() }
    });
    add(checks, "oauth", config, |config| async move { sign_in::check_metadata(&config, &config.issuers).await });
    add(checks, "relay-urls", config, |config| async move { relays::check(&config, Scope::All).await });
    add_blocking(checks, "host", config, check_machines);
    checks.register_with(phases::CHECK, core.phases.clone(), |phases| std::future::ready(phases.check()));
    if let Some(replica) = core.ownership.replica().cloned() {
        checks.register("replica", move || std::future::ready(check_drain(&replica)));
    }
    headroom::start(checks, &api.server, core.ownership.replica(), &core.peers, tasks);
    if let Some(settings) = config.notifications.clone() {
        let private_ca = config.link.as_ref().and_then(|link| link.relay_ca_pem.as_deref()).unwrap_or_default();
        let notifier = Notifier::new(settings, config.state_dir.clone(), private_ca, checks, core.phases.clone());
        let checks = checks.clone();
        spawn_until_shutdown(tasks, "notifications", move || {
            let notifier = notifier.clone();
            let checks = checks.clone();
            async move {
                notifier.run(&checks).await;
                Ok(())
            }
        });
    }

    checks.serve(&api.server, tasks);
    let config = config.clone();
    let metrics = api.server.metrics();
    spawn_until_shutdown(tasks, "doctor", move || {
        let config = config.clone();
        let metrics = metrics.clone();
        async move {
            while has_certificate_files(&config) {
                let config = config.clone();
                if let Some(expiry) = runtime::spawn_blocking(move || earliest_expiry(&config)).await? {
                    metrics.certificates.set(
                        "file",
                        expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
                        0,
                    );
                }
                tokio::time::sleep(METRIC_INTERVAL).await;
            }
            std::future::pending().await
        }
    });
}
