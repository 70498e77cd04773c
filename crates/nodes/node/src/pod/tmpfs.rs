//! Keeps Secrets, tokens and `emptyDir` volumes with `medium: Memory` off the node's disk.

use api_values::quantity::Quantity;
use k8s_openapi::api::core::v1::Volume;
use rustix::mount::MountFlags;
use std::ffi::CString;
use std::path::Path;
use std::{fs, io};

/// The size of the tmpfs that a volume needs, or `None` if it belongs on the disk.
pub(super) fn required_bytes(volume: &Volume, node_memory_bytes: i64) -> Option<i64> {
    if volume.secret.is_some() || volume.projected.is_some() {
        return Some(node_memory_bytes);
    }
    let source = volume.empty_dir.as_ref().filter(|source| source.medium.as_deref() == Some("Memory"))?;
    let limit = source.size_limit.as_ref().and_then(|limit| Quantity::parse(&limit.0).ok()).map(Quantity::value);
    Some(limit.filter(|limit| *limit > 0).map_or(node_memory_bytes, |limit| limit.min(node_memory_bytes)))
}

pub(super) fn mount(dir: &Path, bytes: i64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let options = CString::new(format!("size={bytes}"))?;
    Ok(rustix::mount::mount("tmpfs", dir, "tmpfs", MountFlags::empty(), options.as_c_str())?)
}
