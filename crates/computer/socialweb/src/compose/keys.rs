//! Decides about the keys that have no translation. A key is harmless, gets a warning, or is refused.

use super::model::{OtherKeys, Service};
use super::{Findings, is_listed};
use serde_json::Value;

pub(super) const HARMLESS: &str = "annotations attach develop env_file extends label_file labels logging profiles \
    pull_refresh_after build.platforms build.provenance build.sbom build.tags deploy.endpoint_mode deploy.labels \
    deploy.restart_policy";
/// The settings that only state the default.
const DEFAULTS: &str = "network_mode=bridge network_mode=default runtime=runc ipc=private ipc=shareable cgroup=private \
    isolation=default deploy.mode=replicated";

/// The keys without which a service still works, and the advice for each group.
pub(super) const IGNORED: [(&str, &str); 5] = [
    (
        "blkio_config cgroup_parent cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares \
         cpuset mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit storage_opt deploy.resources.pids",
        "limit the service with `cpus` and `mem_limit`",
    ),
    (
        "dns dns_opt dns_search domainname mac_address",
        "the cluster configures the network; add names with `extra_hosts`",
    ),
    ("init", "if the program needs an init process, add one such as tini to the image"),
    ("pre_stop", "handle the stop signal in the program"),
    (
        "ipc isolation sysctls ulimits userns_mode build.isolation build.no_cache_filter build.ulimits deploy.placement \
         deploy.rollback_config deploy.update_config",
        "remove it if the defaults suffice",
    ),
];

/// The keys without which a service would not work, and the fix for each group.
pub(super) const REFUSED: [(&str, &str); 7] = [
    (
        "cgroup credential_spec device_cgroup_rules devices gpus models pid privileged provider runtime use_api_socket \
         uts deploy.resources.devices deploy.resources.generic_resources",
        "a service has no access to its node; remove the key, or give the service a profile to leave it out",
    ),
    ("network_mode", "remove it, and reach other services by their names"),
    ("external_links", "add that container to the project"),
    ("volumes_from", "mount a named volume in both services"),
    ("post_start pre_start", "use x-socialweb.release_command or the entrypoint"),
    ("deploy.mode", "use `deploy.replicas` or x-socialweb.once"),
    ("build.entitlements build.privileged", "build the image yourself, and name it in `image`"),
];

pub(super) fn check_service(service: &Service, findings: &mut Findings) {
    check("", &service.other, findings);
    check("deploy.", &service.deploy.other, findings);
    check("deploy.resources.", &service.deploy.resources.limits.other, findings);
    check("deploy.resources.", &service.deploy.resources.reservations.other, findings);
    check_extension(
        &service.extension.other,
        "a service has url, domains, short_name, health_path, once, release_command, url_variables, mounts and \
         image_volumes",
        findings,
    );
}

/// Refuses the unknown keys of an `x-socialweb`.
pub(super) fn check_extension(unknown: &OtherKeys, hint: &str, findings: &mut Findings) {
    for key in unknown.keys() {
        findings.refuse(format!("x-socialweb.{key} is unknown; {hint}"));
    }
}

/// Checks the keys of the mapping at `prefix`.
pub(super) fn check(prefix: &str, keys: &OtherKeys, findings: &mut Findings) {
    for (key, value) in keys {
        let path = format!("{prefix}{key}");
        let is_default = match value {
            Value::Null | Value::Bool(false) => true,
            Value::Object(fields) => fields.is_empty(),
            Value::String(text) => is_listed(DEFAULTS, &format!("{path}={text}")),
            _ => false,
        };
        // A misspelled x-socialweb could publish a service.
        let is_misspelled = key.starts_with("x-social") || (key.starts_with("x-s") && key.ends_with("web"));
        let is_foreign_extension = key.starts_with("x-") && !is_misspelled;
        if is_default || is_foreign_extension || is_listed(HARMLESS, &path) {
            continue;
        }
        if let Some((_, advice)) = IGNORED.iter().find(|(keys, _)| is_listed(keys, &path)) {
            findings.warn(format!("`{path}` is ignored; {advice}"));
        } else if let Some((_, fix)) = REFUSED.iter().find(|(keys, _)| is_listed(keys, &path)) {
            findings.refuse(format!("`{path}` is not supported; {fix}"));
        } else {
            findings.refuse(format!("`{path}` is unknown; remove it, or upgrade this program"));
        }
    }
}
