//! Checks the mount options of a `clusters` directory that replicas share over NFS.

use super::Finding;
use durable_files::ignore_not_found;
use rustix::fs::{major, minor};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use stored_files::ClustersDirectory;

const CHECK: &str = "nfs";
const NO_LOOKUP_CACHE: &str = "lookupcache=none";

/// This function blocks.
pub fn check(state_dir: &Path) -> Vec<Finding> {
    check_mount(ClustersDirectory::new(state_dir).path()).unwrap_or_else(|error| {
        let message = format!("cannot read the mount options of `clusters`: {error}");
        vec![Finding::unknown(CHECK, message, "check that `clusters` and /proc are mounted and accessible")]
    })
}

fn check_mount(directory: &Path) -> io::Result<Vec<Finding>> {
    let Some(directory) = ignore_not_found(fs::metadata(directory))? else { return Ok(Vec::new()) };
    let mounts = fs::read("/proc/self/mountinfo")?;
    let device = format!("{}:{}", major(directory.dev()), minor(directory.dev()));
    Ok(nfs_options(&String::from_utf8_lossy(&mounts), &device).map(describe).into_iter().collect())
}

/// Returns the options of the file system on `device`, if it is NFS.
fn nfs_options<'a>(mountinfo: &'a str, device: &str) -> Option<&'a str> {
    let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(device))?;
    let (_, file_system) = mount.split_once(" - ")?;
    match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["nfs" | "nfs4", _source, options] => Some(options),
        _ => None,
    }
}

fn describe(options: &str) -> Finding {
    if options.split(',').any(|option| option == NO_LOOKUP_CACHE) {
        return Finding::ok(CHECK, "this host sees the files of other replicas at once");
    }
    Finding::warning(
        CHECK,
        "this host caches the names in `clusters`, so for up to a minute it can miss a volume that another replica has \
         created or replaced",
        format!("mount `clusters` with the option {NO_LOOKUP_CACHE}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    #[test]
    fn only_an_nfs_mount_with_a_lookup_cache_causes_a_warning() {
        let mountinfo = "21 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                         30 21 0:41 / /a rw - nfs4 files:/ rw,vers=4.2,hard\n\
                         31 21 0:42 / /b rw - nfs4 files:/ rw,vers=4.2,lookupcache=none,hard\n";
        for (device, expected) in [("8:1", None), ("0:41", Some(Severity::Warning)), ("0:42", Some(Severity::Ok))] {
            assert_eq!(nfs_options(mountinfo, device).map(|options| describe(options).severity), expected, "{device}");
        }
    }
}
