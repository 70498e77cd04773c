//! Mounts container images from the cache of the host that runs this node's VM.
//!
//! The host flattens each image into one EROFS file system. At the node's request, the control plane *attaches* that
//! file to the VM as a read-only disk, which becomes the only lower layer of a container's overlay.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use controller_runtime::ClientError;
use node_api::disk::DiskAddress;
use oci::protocol::{Attached, Request, SERVICE};
use oci::{Digest, IoContext, blocking};
use runtime::BoxError;
use rustix::mount::{MountFlags, UnmountFlags};

use super::PreparedImage;
use crate::block;
use crate::control_plane::{ControlPlane, retry_lost_requests};

/// How long the host has to confirm that the name of a mounted image still refers to that image.
pub(super) const REVALIDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The images of the host that this node has mounted.
pub(super) struct AttachedImages {
    control_plane: ControlPlane,
    mount_root: PathBuf,
    disks: HashMap<Digest, Disk>,
    /// The root file system digest and image for each name. This cache lets containers restart while the control plane
    /// is down.
    images_by_name: HashMap<String, (Digest, PreparedImage)>,
}

struct Disk {
    address: DiskAddress,
    is_mounted: bool,
    last_used: Instant,
}

impl AttachedImages {
    pub(super) fn new(control_plane: ControlPlane, mount_root: PathBuf) -> Self {
        Self { control_plane, mount_root, disks: HashMap::new(), images_by_name: HashMap::new() }
    }

    /// Asks the host to attach the image `reference`, mounts it, and remembers it under `name`, the name in the Pod
    /// spec. If the host does not supply it, falls back to the image remembered for `reference`. Returns `None` if
    /// neither has the image. Not cancel safe.
    pub(super) async fn attach(&mut self, reference: String, name: String) -> Result<Option<PreparedImage>, BoxError> {
        let cached = self.images_by_name.get(&reference).cloned();
        let request = Request::Attach(reference);
        let call = || self.control_plane.call::<Option<Attached>>(SERVICE, &request);
        let attached = match cached {
            Some(_) => tokio::time::timeout(REVALIDATE_TIMEOUT, call()).await.ok().and_then(Result::ok).flatten(),
            None => {
                let response = retry_lost_requests(call).await;
                response.or_else(|error: ClientError| if error.is_not_found() { Ok(None) } else { Err(error) })?
            }
        };
        let resolved = match attached {
            Some(attached) => Some((attached.image.rootfs.clone(), self.mount(attached).await?)),
            None => cached,
        };
        let Some((rootfs, image)) = resolved else { return Ok(None) };
        self.disks.entry(rootfs.clone()).and_modify(|disk| disk.last_used = Instant::now());
        self.images_by_name.insert(name, (rootfs, image.clone()));
        Ok(Some(image))
    }

    /// Whether an image is mounted under this name.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.images_by_name.contains_key(name)
    }

    async fn mount(&mut self, Attached { image, disk: address }: Attached) -> Result<PreparedImage, oci::Error> {
        let path = self.mount_root.join(image.rootfs.hex());
        if !self.disks.get(&image.rootfs).is_some_and(|disk| disk.is_mounted) {
            let (device, target) = (address.clone(), path.clone());
            let result = blocking(move || mount(&device, &target).context("mount the image")).await;
            self.disks.insert(image.rootfs, Disk { address, is_mounted: result.is_ok(), last_used: Instant::now() });
            result?;
        }
        let (id, layers) = (image.id.to_string(), vec![path]);
        Ok(PreparedImage { id, repo_digest: image.repo_digest, config: image.config, layers, size: image.size })
    }

    /// Detaches the disks that no container has used for `min_age`, so that the host can evict them.
    pub(super) async fn detach_unused(&mut self, in_use: &HashSet<PathBuf>, min_age: Duration) -> Result<(), BoxError> {
        for rootfs in self.disks.keys().cloned().collect::<Vec<_>>() {
            let Some(disk) = self.disks.get_mut(&rootfs) else { continue };
            let path = self.mount_root.join(rootfs.hex());
            if in_use.contains(&path) {
                disk.last_used = Instant::now();
            } else if disk.last_used.elapsed() >= min_age {
                if disk.is_mounted {
                    blocking(move || rustix::mount::unmount(path, UnmountFlags::empty()).context("unmount")).await?;
                    disk.is_mounted = false;
                    self.images_by_name.retain(|_, (image_rootfs, _)| *image_rootfs != rootfs);
                }
                let address = disk.address.clone();
                blocking(move || block::close(&address).context("remove the disk")).await?;
                self.control_plane.call::<()>(SERVICE, &Request::Detach(rootfs.clone())).await?;
                self.disks.remove(&rootfs);
            }
        }
        Ok(())
    }
}

fn mount(address: &DiskAddress, target: &Path) -> io::Result<()> {
    let device = block::open_image(address)?;
    std::fs::create_dir_all(target)?;
    Ok(rustix::mount::mount(device, target, "erofs", MountFlags::RDONLY, c"")?)
}
