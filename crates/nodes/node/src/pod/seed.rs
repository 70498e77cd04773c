//! Gives an unused persistent volume the files and the owner that the image has at its mount path, as Docker does.
//!
//! The files are copied to [`COPYING`] in the volume, which is renamed to [`COPIED`] when they are durable, and are then
//! moved up. After a crash, the next start discards the former directory or finishes the latter.

use super::context::Context;
use crate::container::ContainerSpec;
use crate::rootdir::RootDir;
use durable_files::ignore_not_found;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_api::volume::SEED_VOLUMES_ANNOTATION;
use runtime::BoxError;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

const COPYING: &str = ".seed-copying";
const COPIED: &str = ".seed-copied";
/// The mode of a new volume's directory.
const UNUSED_MODE: u32 = 0o777;
const MAX_DEPTH: usize = 128;

pub(super) async fn seed_volumes(
    context: &Context,
    pod: &Pod,
    container: &Container,
    spec: &ContainerSpec,
) -> Result<(), BoxError> {
    let mut mounts = claim_mounts(pod, container, spec);
    if mounts.is_empty() {
        return Ok(());
    }
    let mounts = runtime::spawn_blocking(move || {
        // A volume that cannot be read is left to the container.
        mounts.retain(|(volume, _)| needs_seed(volume).unwrap_or(false));
        mounts
    });
    let mounts = mounts.await?;
    if mounts.is_empty() {
        return Ok(());
    }
    // No volume of a Pod has a dot in its name.
    let image_dir = context.volume_dir(&spec.pod_uid, &format!("{}.image", spec.name));
    context.engine.mount_image(spec.image.clone(), image_dir.clone()).await?;
    let copy = runtime::spawn_blocking(move || {
        let result = mounts.iter().try_for_each(|(volume, path)| seed(&image_dir, path, volume));
        // The Pod's cleanup repeats both.
        let _ = unmount(&image_dir, UnmountFlags::DETACH);
        let _ = fs::remove_dir(&image_dir);
        result
    });
    Ok(copy.await??)
}

/// Returns the directory on the node and the mount path of each whole, writable claim that the Pod wants seeded.
fn claim_mounts(pod: &Pod, container: &Container, spec: &ContainerSpec) -> Vec<(PathBuf, PathBuf)> {
    let annotation = pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(SEED_VOLUMES_ANNOTATION));
    if annotation.is_none_or(|value| value != "true") {
        return Vec::new();
    }
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let is_claim =
        |name: &str| volumes.iter().any(|volume| volume.name == name && volume.persistent_volume_claim.is_some());
    let claims = container.volume_mounts.iter().flatten().filter(|mount| is_claim(&mount.name));
    let binds = claims
        .filter_map(|mount| spec.mounts.iter().find(|bind| bind.target == Path::new("/").join(&mount.mount_path)));
    let whole = binds.filter(|bind| !bind.read_only && bind.sub_path.as_os_str().is_empty());
    whole.map(|bind| (bind.source.clone(), bind.target.clone())).collect()
}

/// Whether a volume is as it was created, or has an unfinished copy.
fn needs_seed(volume: &Path) -> io::Result<bool> {
    if volume.join(COPIED).try_exists()? {
        return Ok(true);
    }
    for entry in fs::read_dir(volume)? {
        if entry?.file_name() != COPYING {
            return Ok(false);
        }
    }
    Ok(fs::metadata(volume)?.mode() & 0o777 == UNUSED_MODE)
}

/// Copies the directory `path` of the image at `image_dir` to `volume`, if the image has it. Blocks.
fn seed(image_dir: &Path, path: &Path, volume: &Path) -> io::Result<()> {
    // The replicas of an app share the volume.
    let directory = File::open(volume)?;
    directory.lock()?;
    let result = if needs_seed(volume)? { seed_locked(image_dir, path, volume, &directory) } else { Ok(()) };
    // A process between `fork` and `exec` would keep the lock of a file that is only closed.
    directory.unlock().and(result)
}

fn seed_locked(image_dir: &Path, path: &Path, volume: &Path, directory: &File) -> io::Result<()> {
    let (copying, copied) = (volume.join(COPYING), volume.join(COPIED));
    if !copied.try_exists()? {
        ignore_not_found(fs::remove_dir_all(&copying))?;
        let source = match RootDir::open(image_dir)?.open_at(path, OFlags::PATH | OFlags::DIRECTORY) {
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(()),
            opened => opened?,
        };
        copy_directory(Path::new(&format!("/proc/self/fd/{}", source.as_raw_fd())), &copying, 0)?;
        rustix::fs::syncfs(directory)?;
        fs::rename(&copying, &copied)?;
    }
    for entry in fs::read_dir(&copied)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), volume.join(entry.file_name()))?;
    }
    // A directory of root stays writable for all, because the container may run as another user.
    let metadata = fs::metadata(&copied)?;
    if (metadata.uid(), metadata.gid()) != (0, 0) {
        copy_owner_and_mode(&metadata, volume)?;
    }
    fs::remove_dir(&copied)?;
    directory.sync_all()
}

/// Copies directories, regular files and symbolic links.
fn copy_directory(source: &Path, target: &Path, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("its directories are nested more than {MAX_DEPTH} deep")));
    }
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (metadata, copy) = (entry.metadata()?, target.join(entry.file_name()));
        if metadata.is_dir() {
            copy_directory(&entry.path(), &copy, depth + 1)?;
        } else if metadata.is_symlink() {
            symlink(fs::read_link(entry.path())?, &copy)?;
            lchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
        } else if metadata.is_file() {
            let mut file = File::create_new(&copy)?;
            io::copy(&mut File::open(entry.path())?, &mut file)?;
            file.set_modified(metadata.modified()?)?;
            copy_owner_and_mode(&metadata, &copy)?;
        }
    }
    copy_owner_and_mode(&fs::metadata(source)?, target)
}

/// The mode comes last, because a change of the owner clears the set-ID bits.
fn copy_owner_and_mode(metadata: &Metadata, target: &Path) -> io::Result<()> {
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, metadata.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_an_unused_volume_is_seeded_also_after_a_crash() {
        let image = test_support::tempdir();
        fs::create_dir_all(image.path().join("srv/data/uploads")).unwrap();
        fs::write(image.path().join("srv/data/uploads/logo"), "image").unwrap();
        symlink("uploads/logo", image.path().join("srv/data/link")).unwrap();
        symlink("/srv/data", image.path().join("data")).unwrap();
        for (existing_file, path, expected) in [
            (None, "/data", "link uploads"),
            (None, "/missing", ""),
            (Some("database"), "/data", "database"),
            (Some(".seed-copying/partial"), "/data", "link uploads"),
            (Some(".seed-copied/rest"), "/data", "rest"),
        ] {
            let volume = test_support::tempdir();
            fs::set_permissions(&volume, fs::Permissions::from_mode(UNUSED_MODE)).unwrap();
            if let Some(file) = existing_file.map(|name| volume.path().join(name)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            seed(image.path(), Path::new(path), volume.path()).unwrap();
            let entries = fs::read_dir(&volume).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            assert_eq!(names.join(" "), expected, "{existing_file:?} {path}");
            if expected.contains("link") {
                assert_eq!(fs::read_to_string(volume.path().join("link")).unwrap(), "image");
            }
        }
    }
}
