//! Checks this host: its free disk space, and its ability to run VMs under the server's account.

use super::Finding;
use durable_files::ignore_not_found;
use server_base::machines::MachineConfig;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use stored_files::ClustersDirectory;

const DISK_CHECK: &str = "disk";
/// The free share of a file system below which the check warns.
const MIN_FREE_PERCENT: u64 = 10;

/// Makes the checks of `host check`. It blocks, and may write the node agent to the cache.
pub fn check_machines(machines: &MachineConfig, state_dir: &Path, cache_dir: &Path) -> Vec<Finding> {
    let options = match machines.host_options(state_dir, cache_dir) {
        Ok(options) => options,
        Err(error) => return vec![Finding::error("node-agent", format!("{error:#}"), "check --agent and --cache")],
    };
    let convert = |found: microvm::Finding| {
        let (check, fix) = (found.name.replace(' ', "-"), found.fix.unwrap_or_default());
        match found.severity {
            microvm::Severity::Ok => Finding::ok(&check, found.detail),
            // The only warning about the memory is that its size cannot be read.
            microvm::Severity::Warning if check == "memory" => Finding::unknown(&check, found.detail, fix),
            microvm::Severity::Warning => Finding::warning(&check, found.detail, fix),
            microvm::Severity::Error => Finding::error(&check, found.detail, fix),
        }
    };
    let findings = microvm::check_host(&options).into_iter().map(convert);
    // `check_file_systems` covers a disk that has enough space for a VM.
    findings.filter(|finding| finding.check != DISK_CHECK || finding.fix.is_some()).collect()
}

/// Checks the file system of the state directory, and that of `clusters` if it is another one.
pub fn check_file_systems(state_dir: &Path, reserved_bytes: u64) -> Vec<Finding> {
    let device = |path: &Path| match ignore_not_found(path.metadata()) {
        Ok(metadata) => Ok(metadata.map(|metadata| metadata.dev())),
        Err(error) => Err(format!("cannot find the file system of {}: {error}", path.display())),
    };
    let unknown = |message: String| Finding::unknown(DISK_CHECK, message, "make the directory accessible");
    let state_device = match device(state_dir) {
        Ok(state_device) => state_device,
        Err(message) => return vec![unknown(message)],
    };
    let mut findings = vec![check_file_system(state_dir, reserved_bytes)];
    let clusters_dir = ClustersDirectory::new(state_dir);
    match device(clusters_dir.path()) {
        Ok(Some(own)) if Some(own) != state_device => {
            findings.push(check_file_system(clusters_dir.path(), reserved_bytes));
        }
        Ok(_) => {}
        Err(message) => findings.push(unknown(message)),
    }
    findings
}

fn check_file_system(directory: &Path, reserved_bytes: u64) -> Finding {
    let existing = directory.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(directory);
    match rustix::fs::statvfs(existing) {
        Ok(disk) => {
            let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            judge_disk(directory, free, total, reserved_bytes)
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
    use crate::Severity;

    #[test]
    fn a_filling_disk_is_a_warning_before_it_is_an_error() {
        let severity = |free_gib: u64| judge_disk(Path::new("/state"), free_gib << 30, 100 << 30, 2 << 30).severity;
        assert_eq!([10, 9, 1].map(severity), [Severity::Ok, Severity::Warning, Severity::Error]);
    }

    #[test]
    fn an_inaccessible_directory_is_unknown() {
        let state = tempfile::tempdir().unwrap();
        let unknown = |path: &Path| Vec::from_iter(check_file_systems(path, 0).iter().map(|finding| finding.unknown));
        assert_eq!(unknown(state.path()), [false]);
        let clusters_dir = ClustersDirectory::new(state.path());
        std::os::unix::fs::symlink(clusters_dir.path(), clusters_dir.path()).unwrap();
        assert_eq!(unknown(state.path()), [false, true]);
        assert_eq!(unknown(clusters_dir.path()), [true]);
    }
}
