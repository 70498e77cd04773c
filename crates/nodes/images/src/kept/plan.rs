//! Finds the files of the images that a cluster's Pods run.
//!
//! The IDs come from the status of Pods. They only select among the images that the host has given to the cluster under
//! the same name. Any other digest has to be pulled, so its registry decides about the access.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use compute_api::image_keeper::{KeepError, RunningImage};
use durable_files::ignore_not_found;
use oci::protocol::Image;
use oci::{Architecture, DEFAULT_REGISTRY, Digest, Error, IoContext, Reference};
use runtime::error_chain;
use stored_files::Kind;

use super::{Entry, KeptImages, ROOTFS, STAGED};
use crate::attachments::status_id;
use crate::store::full_name;

/// Limits the size of the index.
pub(super) const MAX_ENTRIES: usize = 4096;

/// The additions to a cluster's kept images.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) entries: Vec<Entry>,
    /// The size of the file systems that are not kept yet.
    pub(crate) added_bytes: u64,
    pub(super) images: Vec<(Image, Architecture)>,
    /// An existing file for each file system.
    pub(super) sources: BTreeMap<Digest, PathBuf>,
}

/// The image that a wake starts for a name.
#[derive(Clone)]
struct Target {
    id: String,
    /// `None` if the host lacks the image.
    rootfs: Option<Digest>,
}

impl KeptImages {
    /// Returns the file systems that the cluster's nodes have attached, and that this host lacks.
    pub(crate) fn find_lacking(&self, images: &[RunningImage]) -> BTreeSet<Digest> {
        let distinct: BTreeSet<_> =
            images.iter().map(|image| (image.name.as_str(), image.id.as_deref(), image.architecture)).collect();
        let attachments = self.attachments();
        let mut lacking = BTreeSet::new();
        for (name, id, architecture) in distinct.into_iter().take(MAX_ENTRIES) {
            if let Ok(name) = full_name(name)
                && let Some(image) = attachments.get(&name, id, architecture)
                && self.find_source(&image.rootfs).is_none()
            {
                lacking.insert(image.rootfs);
            }
        }
        lacking
    }

    /// Plans to stage those of the file systems that this host has. The plan has no entries.
    pub(crate) fn plan_staging(&self, file_systems: BTreeSet<Digest>) -> io::Result<Plan> {
        let mut plan = Plan::default();
        for rootfs in file_systems {
            if !self.has_rootfs(&rootfs)
                && let Some(source) = self.find_source(&rootfs)
                && let Some(metadata) = ignore_not_found(source.metadata())?
            {
                plan.added_bytes += metadata.len();
                plan.sources.insert(rootfs, source);
            }
        }
        Ok(plan)
    }

    /// Reads the store, and changes nothing.
    pub(crate) fn plan(&self, images: Vec<RunningImage>) -> Result<Plan, KeepError> {
        let mut plan = Plan::default();
        let mut keys = BTreeSet::new();
        let mut targets: BTreeMap<_, Option<Target>> = BTreeMap::new();
        for RunningImage { pod, revision, name, id, architecture, missing_secret, may_pull_on_wake } in images {
            let Ok(name) = full_name(&name) else { continue };
            let revision = Digest::of(revision.as_bytes());
            if !keys.insert((revision.clone(), name.clone(), architecture)) {
                continue;
            }
            if keys.len() > MAX_ENTRIES {
                return Err(KeepError::TooManyImages(MAX_ENTRIES));
            }
            let image_key = (name.clone(), id.clone(), architecture);
            let target = match targets.get(&image_key).cloned() {
                Some(target) => target,
                None => self.add_image(&mut plan, &pod, &name, id.as_deref(), architecture)?,
            };
            targets.insert(image_key, target.clone());
            let Some(Target { id, rootfs }) = target else { continue };
            if rootfs.is_none() {
                if !may_pull_on_wake {
                    return Err(KeepError::OnlyOnNode { pod, image: name });
                }
                if let Some(secret) = missing_secret {
                    return Err(KeepError::MissingSecret { pod, image: name, secret });
                }
            }
            plan.entries.push(Entry { revision, name, architecture, id, rootfs });
        }
        Ok(plan)
    }

    /// Adds the files of an image to the plan. Returns `None` if `id` identifies no image of the host or a registry.
    fn add_image(
        &self,
        plan: &mut Plan,
        pod: &str,
        name: &str,
        id: Option<&str>,
        architecture: Architecture,
    ) -> Result<Option<Target>, KeepError> {
        let image = match self.attachments().get(name, id, architecture) {
            Some(image) => Some(image),
            None => self.find_unrecorded(name, id, architecture).map_err(host_error)?,
        };
        // Only a pulled image has a grant.
        let is_imported = image.as_ref().is_some_and(|image| self.grants().get(status_id(image)).is_none());
        if let Some(image) = image
            && let Some(source) = self.find_source(&image.rootfs)
        {
            let is_new = plan.sources.insert(image.rootfs.clone(), source).is_none();
            if is_new && !self.has_rootfs(&image.rootfs) {
                plan.added_bytes += image.size;
            }
            let target = Target { id: status_id(&image).to_owned(), rootfs: Some(image.rootfs.clone()) };
            plan.images.push((image, architecture));
            return Ok(Some(target));
        }
        if is_imported {
            return Err(KeepError::Removed { pod: pod.to_owned(), image: name.to_owned() });
        }
        // No registry needs to know the digest of an imported image.
        if self.store.imported.find(name, architecture, self.owner).map_err(host_error)?.is_some() {
            return Ok(None);
        }
        Ok(id.and_then(|id| digest_in_repository(id, name)).map(|id| Target { id, rootfs: None }))
    }

    /// Finds an image whose attachment has no record, among those that the cluster gets under `name` now.
    fn find_unrecorded(
        &self,
        name: &str,
        id: Option<&str>,
        architecture: Architecture,
    ) -> Result<Option<Image>, Error> {
        let mut candidates = vec![self.store.imported.find(name, architecture, self.owner)?];
        if let Some(repo_digest) = self.grants().get(name) {
            for cache in &self.caches {
                candidates.push(cache.find(&repo_digest, architecture).context("read the host's image cache")?);
            }
        }
        let mut images = candidates.into_iter().flatten().map(|pinned| pinned.image);
        Ok(images.find(|image| id.is_none_or(|id| id == status_id(image))))
    }

    fn find_source(&self, rootfs: &Digest) -> Option<PathBuf> {
        let mut paths = self.attachable_paths(rootfs);
        // A replica serves its rented nodes from copies, which do not protect the store's files.
        let copies = self.cluster_dir.join(Kind::RentedImages.declaration().name);
        paths.push(copies.join(rootfs.hex()).with_extension(ROOTFS));
        // Another host can have staged it.
        paths.push(self.path(rootfs, STAGED));
        paths.into_iter().find(|path| path.exists())
    }
}

fn host_error(error: Error) -> KeepError {
    KeepError::Host(error_chain(&error))
}

/// Returns `id` as `repository@digest`, if it is a digest in the repository of `name`.
fn digest_in_repository(id: &str, name: &str) -> Option<String> {
    let id = Reference::parse(id, DEFAULT_REGISTRY).ok()?;
    let name = Reference::parse(name, DEFAULT_REGISTRY).ok()?;
    (id.digest.is_some() && id.name() == name.name()).then(|| id.to_string())
}
