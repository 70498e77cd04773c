//! Invalidation and eviction of cached kernels.

use super::*;

/// Options for a local kernel in `root` that has every module built in.
fn local_kernel_options(root: &Path) -> CacheOptions {
    fs::create_dir_all(root.join("boot")).unwrap();
    fs::create_dir_all(root.join("lib/modules/1")).unwrap();
    fs::write(root.join("boot/vmlinuz-1"), "image").unwrap();
    let builtin: String = requested_modules().into_values().flatten().map(|name| name + ".ko\n").collect();
    fs::write(root.join("lib/modules/1/modules.builtin"), builtin).unwrap();
    CacheOptions { kernel_source: KernelSource::Local(root.to_owned()), ..CacheOptions::new(root.join("cache"), "") }
}

#[test]
fn a_cached_kernel_without_a_module_set_is_rebuilt() {
    let root = tempfile::tempdir().unwrap();
    let options = local_kernel_options(root.path());
    // Simulate a cache entry from a release that did not need the `disk` group of modules. It must be rebuilt whether
    // its format version (`layout`) is the previous one, 2, or the current one.
    for layout in [2, CACHE_FORMAT_VERSION] {
        let Kernel { image, mut manifest, .. } = ensure(&options).unwrap();
        manifest.layout = layout;
        manifest.sets.remove("disk");
        manifest.requested.remove("disk");
        fs::write(image.with_file_name(MANIFEST_FILE), serde_json::to_vec(&manifest).unwrap()).unwrap();
        assert!(ensure(&options).unwrap().manifest.sets.contains_key("disk"));
    }
}

#[test]
fn a_cached_kernel_without_a_module_drive_gets_one_or_stays_in_use() {
    let root = tempfile::tempdir().unwrap();
    let options = local_kernel_options(root.path());
    let kernel = ensure(&options).unwrap();
    let drive = kernel.module_drive().unwrap();
    fs::remove_file(&drive).unwrap();
    assert_eq!(ensure_with_module_drive(&options).unwrap().module_drive(), Some(drive.clone()));

    // The source can no longer supply the kernel.
    fs::remove_file(&drive).unwrap();
    fs::remove_dir_all(root.path().join("lib")).unwrap();
    let fallback = ensure_with_module_drive(&options).unwrap();
    assert_eq!((fallback.module_drive(), fallback.image), (None, kernel.image));
}

#[test]
fn a_changed_local_kernel_is_read_again_and_old_ones_are_evicted() {
    let root = tempfile::tempdir().unwrap();
    let options = local_kernel_options(root.path());
    let images = ["a", "b", "c", "d", "e", "f"].map(|content| {
        fs::write(root.path().join("boot/vmlinuz-1"), content).unwrap();
        let image = ensure(&options).unwrap().image;
        assert_eq!(fs::read_to_string(&image).unwrap(), content);
        image
    });
    assert_eq!(images.iter().filter(|image| image.exists()).count(), MAX_CACHED_KERNELS);
}

#[test]
fn an_unusable_local_kernel_is_rejected_with_a_reason() {
    let root = tempfile::tempdir().unwrap();
    let mut options = local_kernel_options(root.path());
    let second_image = root.path().join("boot/vmlinuz-2");
    fs::write(&second_image, "a bare image").unwrap();
    assert!(ensure(&options).unwrap_err().to_string().contains("found 2"));
    options.kernel_source = KernelSource::Local(second_image);
    assert!(ensure(&options).unwrap_err().to_string().contains("neither a .deb nor a directory"));
}

#[test]
fn a_kernel_is_found_beside_its_modules_and_must_match_the_guests() {
    let root = tempfile::tempdir().unwrap();
    let options = local_kernel_options(root.path());
    fs::remove_dir_all(root.path().join("boot")).unwrap();
    assert!(ensure(&options).unwrap_err().to_string().contains("found 0"));
    fs::write(root.path().join("lib/modules/1/vmlinuz"), [&[0; 0x38], b"ARMd".as_slice()].concat()).unwrap();
    let error = ensure(&options.clone().with_architecture(Architecture::Amd64)).unwrap_err().to_string();
    assert!(error.contains("is for arm64, but the guests are amd64"), "{error}");
    assert_eq!(ensure(&options.with_architecture(Architecture::Arm64)).unwrap().manifest.version, "1");
}
