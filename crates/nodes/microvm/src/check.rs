//! Checks whether this host can run microVMs, and suggests fixes.

mod vmm;

use crate::sandbox::{Confinement, Restriction, cgroup};
use crate::{HostOptions, files, initramfs, kernel, network};
use std::path::{Path, PathBuf};
pub(crate) use vmm::check_qemu;

const RUN_AS_ROOT: &str = "run `serve` as root (or install the service with `--user root`)";
const INSTALL_SERVICE: &str = "install the server with `service install`";

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The check passed.
    Ok,
    /// Machines run with reduced speed or isolation.
    Warning,
    /// Machines cannot run.
    Error,
}

impl std::fmt::Display for Severity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error => "error",
        })
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check.
    pub name: &'static str,
    /// Whether it passed.
    pub severity: Severity,
    /// A description of the result.
    pub detail: String,
    /// A suggested fix.
    pub fix: Option<String>,
}

/// Checks all prerequisites without booting a VM. It may create empty directories, but changes nothing else.
pub fn check_host(options: &HostOptions) -> Vec<Finding> {
    vec![
        vmm::check_kvm(options),
        vmm::check_qemu(options),
        check_agent(options),
        check_kernel_package(options),
        check_disk_space(options),
        check_memory(options),
        check_mke2fs(),
        check_isolation(),
        check_user_namespaces(Confinement::probe().ok(), Restriction::find()),
        check_cgroups(),
        check_egress_filter(options),
    ]
}

fn passed(name: &'static str, detail: String) -> Finding {
    Finding { name, severity: Severity::Ok, detail, fix: None }
}

fn problem(name: &'static str, severity: Severity, detail: String, fix: impl Into<String>) -> Finding {
    Finding { name, severity, detail, fix: Some(fix.into()) }
}

fn check_mke2fs() -> Finding {
    match os_linux::ext4::mke2fs() {
        Ok(path) => passed("mke2fs", path.display().to_string()),
        Err(_) => problem("mke2fs", Severity::Error, "not found; it formats disks".to_owned(), "install e2fsprogs"),
    }
}

fn check_isolation() -> Finding {
    const NAME: &str = "isolation";
    match Confinement::probe() {
        Ok(Confinement::DedicatedUid) => {
            passed(NAME, "each VMM has its own uid and its own mount and network namespaces".to_owned())
        }
        Ok(Confinement::UserNamespace) => problem(
            NAME,
            Severity::Warning,
            "each VMM has its own user, mount and network namespaces, but runs with this user's uid".to_owned(),
            format!("{INSTALL_SERVICE}, or run it as root, to give each VMM its own uid"),
        ),
        Ok(Confinement::Unconfined { cause, fix }) => problem(
            NAME,
            Severity::Warning,
            format!("{cause}; VMMs have only their seccomp and egress filters, and a gateway or bidder does not start"),
            format!("{RUN_AS_ROOT}, or {fix}"),
        ),
        Err(error) => problem(
            NAME,
            Severity::Error,
            format!("cannot start a confined process: {error}"),
            "check the host's limits",
        ),
    }
}

/// Names a restriction even to root, because a service runs under another account.
fn check_user_namespaces(confinement: Option<&Confinement>, restriction: Option<&Restriction>) -> Finding {
    const NAME: &str = "user namespaces";
    let is_root = rustix::process::geteuid().is_root();
    match (restriction, confinement) {
        (None, _) => passed(NAME, "no sysctl restricts them".to_owned()),
        (Some(restriction), Some(Confinement::UserNamespace | Confinement::DedicatedUid)) if !is_root => {
            passed(NAME, format!("this executable is exempt from {restriction}"))
        }
        (Some(restriction), _) => problem(
            NAME,
            Severity::Warning,
            format!("{restriction} keeps accounts other than root from confining VMMs"),
            restriction.fix,
        ),
    }
}

fn check_cgroups() -> Finding {
    const NAME: &str = "cgroup limits";
    let missing = cgroup::missing_controllers();
    let detail = match missing.len() {
        0 => return passed(NAME, cgroup::CONTROLLERS.join(", ")),
        count if count == cgroup::CONTROLLERS.len() => "this process cannot create cgroups for VMMs".to_owned(),
        _ => format!("VMMs lack the limits of the controller {}", missing.join(" and ")),
    };
    let fix = format!("{INSTALL_SERVICE}, or run it with `systemd-run --user --scope -p Delegate=yes`");
    problem(NAME, Severity::Warning, detail, fix)
}

fn check_egress_filter(options: &HostOptions) -> Finding {
    const NAME: &str = "egress filter";
    let rules = match network::egress_rules(options, &[]) {
        Ok(rules) => rules,
        Err(error) => return problem(NAME, Severity::Error, runtime::error_chain(&error), "mount /proc"),
    };
    if let Err(error) = network::Links::pair(&rules) {
        let detail = format!("the kernel rejects a filter of {} rules: {error}", rules.len());
        return problem(NAME, Severity::Error, detail, "allow fewer ports and networks, or raise net.core.optmem_max");
    }
    let rules: Vec<String> = rules.iter().map(ToString::to_string).collect();
    passed(NAME, format!("allow the API server and configured registries, {}, allow the rest", rules.join(", ")))
}

fn check_agent(options: &HostOptions) -> Finding {
    match initramfs::read_agent(&options.cache_options()) {
        Ok(bytes) => passed("node agent", format!("{}, {} KiB", options.agent_binary.display(), bytes.len() >> 10)),
        Err(error) => problem(
            "node agent",
            Severity::Error,
            runtime::error_chain(&error),
            format!("build the node agent as a static {} executable, or name the right file", options.architecture()),
        ),
    }
}

fn check_kernel_package(options: &HostOptions) -> Finding {
    const NAME: &str = "kernel package";
    let cache = options.cache_options();
    match kernel::cached(&cache) {
        Ok(Some(kernel)) if kernel.module_drive().is_none() => {
            let detail =
                "the cached kernel lacks the modules that Pods load; the server will try to fetch them".to_owned();
            return problem(NAME, Severity::Warning, detail, "run `host refresh-kernel`");
        }
        Ok(Some(kernel)) => {
            return passed(NAME, format!("{} {} is in the cache", kernel.manifest.package, kernel.manifest.version));
        }
        Ok(None) => {}
        Err(error) => {
            return problem(NAME, Severity::Error, runtime::error_chain(&error), "check --cache and --kernel");
        }
    }
    match kernel::check_source(&cache, &std::env::temp_dir()) {
        Ok(Some(source)) => return passed(NAME, source),
        Ok(None) => {}
        Err(error) => {
            return problem(NAME, Severity::Error, runtime::error_chain(&error), kernel::install_hint());
        }
    }
    match kernel::find_package_name(&cache, &std::env::temp_dir()) {
        Ok(package) => passed(NAME, format!("{package} can be fetched")),
        Err(error) => problem(
            NAME,
            Severity::Warning,
            format!("the package lists do not have it ({}); fresh ones will be tried", runtime::error_chain(&error)),
            "apt-get update; a Debian source must be configured",
        ),
    }
}

fn check_disk_space(options: &HostOptions) -> Finding {
    const NAME: &str = "disk";
    let mut details = Vec::new();
    for (dir, needed_mib) in
        [(&options.state_dir, options.min_free_state_mib), (&options.cache_dir, options.min_free_cache_mib)]
    {
        let ancestor = existing_ancestor(dir);
        match files::free_mib(&ancestor) {
            Ok(free_mib) if free_mib >= needed_mib => {
                details.push(format!("{free_mib} MiB free for {}", dir.display()))
            }
            Ok(free_mib) => {
                let detail = format!("{free_mib} MiB free for {}, {needed_mib} MiB needed", dir.display());
                return problem(
                    NAME,
                    Severity::Error,
                    detail,
                    format!("free space on the disk of {}", ancestor.display()),
                );
            }
            Err(error) => {
                return problem(NAME, Severity::Error, runtime::error_chain(&error), "make the directory accessible");
            }
        }
    }
    passed(NAME, details.join(", "))
}

/// Returns the nearest existing ancestor of `dir`, or `dir` itself.
fn existing_ancestor(dir: &Path) -> PathBuf {
    let ancestor = dir.ancestors().find(|dir| dir.is_dir());
    ancestor.map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

fn check_memory(options: &HostOptions) -> Finding {
    const NAME: &str = "memory";
    let needed_mib = u64::from(options.min_memory_mib) + options.memory_overhead_mib + options.memory_reserve_mib;
    match available_memory_mib() {
        Some(free_mib) if free_mib >= needed_mib => passed(NAME, format!("{free_mib} MiB available")),
        Some(free_mib) => problem(
            NAME,
            Severity::Error,
            format!("{free_mib} MiB available, {needed_mib} MiB needed for the smallest machine"),
            "free memory, or use a larger host",
        ),
        None => {
            problem(NAME, Severity::Warning, "cannot read MemAvailable from /proc/meminfo".to_owned(), "mount /proc")
        }
    }
}

/// Reads `MemAvailable` from `/proc/meminfo`.
pub(crate) fn available_memory_mib() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_failed_check_suggests_a_fix() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = HostOptions::new(dir.path().join("s"), dir.path().join("c"), dir.path().join("absent"));
        options.qemu = dir.path().join("no-qemu");
        options.min_free_state_mib = u64::MAX;
        options.memory_reserve_mib = 1 << 40;
        let findings = check_host(&options);
        for name in ["qemu", "node agent", "disk", "memory"] {
            let finding = findings.iter().find(|finding| finding.name == name).unwrap();
            assert_eq!(finding.severity, Severity::Error, "{finding:?}");
            assert!(finding.fix.is_some(), "{finding:?}");
        }
        assert!(findings.iter().all(|finding| (finding.severity == Severity::Ok) == finding.fix.is_none()));
    }
}
