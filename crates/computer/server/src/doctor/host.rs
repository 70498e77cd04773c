//! Checks this host: its free disk space, and its ability to run VMs under the server's account.

use super::Finding;
use crate::config::Config;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use stored_files::ClustersDirectory;

const DISK_CHECK: &str = "disk";
/// The free share of a file system below which the check warns.
const MIN_FREE_PERCENT: u64 = 10;

/// Makes the checks of `host check`. It blocks, and may write the node agent to the cache.
pub(super) fn check_machines(config: &Config) -> Vec<Finding> {
    if config.max_local_nodes == 0 {
        return Vec::new();
    }
    let options = match config.machines.host_options(&config.state_dir, &config.cache_dir) {
        Ok(options) => options,
        Err(error) => return vec![Finding::error("node-agent", format!("{error:#}"), "check --agent and --cache")],
    };
    let convert = |found: microvm::Finding| {
        let (check, fix) = (found.name.replace(' ', "-"), found.fix.unwrap_or_default());
        match found.severity {
            microvm::Severity::Ok => Finding::ok(&check, found.detail),
            microvm::Severity::Warning => Finding::warning(&check, found.detail, fix),
            microvm::Severity::Error => Finding::error(&check, found.detail, fix),
        }
    };
    let findings = microvm::check_host(&options).into_iter().map(convert);
    // `check_disk` covers a disk that has enough space for a VM.
    findings.filter(|finding| finding.check != DISK_CHECK || finding.fix.is_some()).collect()
}

/// Checks the file system of the state directory, and that of `clusters` if it is another one.
pub(super) fn check_disk(config: &Config) -> Vec<Finding> {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let mut findings = vec![check_file_system(&config.state_dir, config)];
    let clusters_dir = ClustersDirectory::new(&config.state_dir);
    if device(clusters_dir.path()).is_some_and(|own| Some(own) != device(&config.state_dir)) {
        findings.push(check_file_system(clusters_dir.path(), config));
    }
    findings
}

fn check_file_system(directory: &Path, config: &Config) -> Finding {
    let existing = directory.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(directory);
    match rustix::fs::statvfs(existing) {
        Ok(disk) => {
            let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            judge_disk(directory, free, total, config.volumes.min_free_bytes)
        }
        Err(error) => {
            let message = format!("cannot read the free space of {}: {error}", directory.display());
            Finding::error(DISK_CHECK, message, "make the directory accessible")
        }
    }
}

/// Below `reserved_bytes`, the server creates no volume.
fn judge_disk(directory: &Path, free_bytes: u64, total_bytes: u64, reserved_bytes: u64) -> Finding {
    let (free_mib, total_mib) = (free_bytes >> 20, total_bytes >> 20);
    let message = format!("{free_mib} of {total_mib} MiB are free for {}", directory.display());
    let fix = "enlarge the disk, or delete unused clusters, volumes and images";
    if free_bytes < reserved_bytes {
        Finding::error(DISK_CHECK, format!("{message}, too little for new volumes"), fix)
    } else if free_mib * 100 < total_mib * MIN_FREE_PERCENT {
        Finding::warning(DISK_CHECK, message, fix)
    } else {
        Finding::ok(DISK_CHECK, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Severity;

    #[test]
    fn a_filling_disk_is_a_warning_before_it_is_an_error() {
        let severity = |free_gib: u64| judge_disk(Path::new("/state"), free_gib << 30, 100 << 30, 2 << 30).severity;
        assert_eq!([10, 9, 1].map(severity), [Severity::Ok, Severity::Warning, Severity::Error]);
    }
}
