//! Imports the empty image of the Pod that `cloud check` runs.

use images::Store;
use node_api::cloud_check::IMAGE;
use oci::{Architecture, Digest};
use runtime::BoxError;
use serde_json::json;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// Imports the image unless `store` has it. The archive is an unnamed file in `scratch_dir`. This function blocks.
pub(super) fn ensure_imported(store: &Store, scratch_dir: &Path) -> Result<(), BoxError> {
    if store.list()?.iter().any(|image| image.name == IMAGE) {
        return Ok(());
    }
    let mut file = tempfile::tempfile_in(scratch_dir)?;
    file.write_all(&build_archive()?)?;
    store.import(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), Some(IMAGE))?;
    Ok(())
}

/// Returns the image in the format of `docker save`.
fn build_archive() -> io::Result<Vec<u8>> {
    let layer = pack(&[("README", b"The image of `socialweb-computer cloud check`.\n".as_slice())])?;
    let rootfs = json!({"type": "layers", "diff_ids": [Digest::of(&layer).as_str()]});
    let config = json!({"architecture": Architecture::NATIVE.as_str(), "os": "linux", "rootfs": rootfs}).to_string();
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]).to_string();
    pack(&[("layer.tar", layer.as_slice()), ("config.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())])
}

fn pack(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        builder.append_data(&mut header, name, *content)?;
    }
    builder.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_is_imported_once() {
        let directory = tempfile::tempdir().unwrap();
        let store = crate::images::open_store(directory.path(), images::CacheLimits::default()).unwrap();
        ensure_imported(&store, directory.path()).unwrap();
        ensure_imported(&store, &directory.path().join("missing")).unwrap();
        assert_eq!(Vec::from_iter(store.list().unwrap().into_iter().map(|image| image.name)), [IMAGE]);
    }
}
