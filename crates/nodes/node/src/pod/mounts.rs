//! Detaches a Pod's volumes, and the mounts that its containers have left in them through `Bidirectional` propagation.

use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Detaches all mounts below `dir`, but not `dir` itself. Deleting `dir` then cannot delete their content. Blocks.
pub(super) fn detach_below(dir: &Path) {
    let mount_points = mount_points_below(&fs::read("/proc/self/mountinfo").unwrap_or_default(), dir);
    // A mount can hide earlier ones at or below its mount point, so the latest comes first.
    for mount_point in mount_points.iter().rev() {
        // A container may have bound a tree of the node here. Unmounting its parts must not propagate to the original.
        for outer in mount_points.iter().filter(|outer| mount_point.starts_with(outer)) {
            let _ = mount_change(outer, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC);
        }
        let _ = unmount(mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    }
}

fn mount_points_below(mountinfo: &[u8], dir: &Path) -> Vec<PathBuf> {
    let fields = mountinfo.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    fields.map(unescape).filter(|path| path.starts_with(dir) && path != dir).collect()
}

/// Decodes the octal escapes of a path in `mountinfo`.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    loop {
        field = match field {
            [b'\\', high, middle, low, rest @ ..] => {
                path.push(((high & 3) << 6) | ((middle & 7) << 3) | (low & 7));
                rest
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                rest
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_below_the_directory_are_listed() {
        let mountinfo = b"1 0 8:1 / /v rw\n2 1 0:5 / /v/a\\040b\\134 rw shared:1\n3 0 0:6 /v/x /volume rw\n";
        assert_eq!(mount_points_below(mountinfo, Path::new("/v")), [Path::new("/v/a b\\")]);
    }
}
