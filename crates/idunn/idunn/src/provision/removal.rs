//! Lists and removes the files of a stopped target.
//!
//! `idunn-provision remove` calls this. A target is a service or static site, and the paths come from its binding, the
//! operator's configuration file. The record files are the write lease (which names the process that may write data),
//! the signing key, its anchor (public key), and the brakes (pause switches).

use super::Identity;
use crate::config::binding::{Binding, WorkloadDriver};
use crate::release;
use crate::source::mirrors;
use crate::store::ReleaseStore;
use crate::system::paths::Paths;
use cultcache::{File, Options};
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A file or directory that belongs to a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Resource {
    path: PathBuf,
    description: &'static str,
    /// The paths to delete. For a record file, these include its lock and its earlier versions.
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A directory or a link.
    Tree,
    /// A file of the `cultcache` record store, with its lock and backup files.
    Record,
}

/// Lists the target's existing files, except its state and the files that the operator supplied.
pub(super) fn resources(binding: &Binding, paths: &Paths) -> io::Result<Vec<Resource>> {
    let target = &binding.target;
    let mut candidates = Vec::new();
    let mut add = |kind, path: &Path, description| candidates.push(Resource::if_exists(kind, path, description));
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        add(Kind::Tree, binding.current_link().as_path(), "the symlink to the current release");
    } else {
        add(Kind::Record, binding.write_lease_record().as_path(), "the write lease");
        // A key that the binding pins by ID was supplied by the operator.
        if binding.runtime_identity.expected_signer_identity_id.is_none() {
            add(Kind::Record, Identity::of(binding).key.as_path(), "the signing key");
        }
        add(Kind::Record, binding.trust_anchor().as_path(), "the anchor of the signing key");
    }
    add(Kind::Tree, binding.runtime_root().as_path(), "the runtime directory");
    add(Kind::Tree, binding.release_root().as_path(), "the releases");
    add(Kind::Record, binding.deployment_brake().as_path(), "the deployment brake");
    add(Kind::Record, binding.lifecycle_brake().as_path(), "the lifecycle brake");
    for (name, runner) in &binding.runners {
        // An explicitly configured cache may be shared with another target.
        if runner.cache_root.is_none() {
            add(Kind::Tree, binding.runner_cache(name).as_path(), "the build cache");
        }
    }
    for mirror in mirrors(&paths.mirrors(), target, &binding.repository) {
        add(Kind::Tree, &mirror, "the repository mirror");
    }
    add(Kind::Record, &paths.exit_log(target), "the log of exited processes");
    add(Kind::Tree, &paths.state.join("reports").join(target.as_str()), "the signed reports");
    candidates.into_iter().filter_map(Result::transpose).collect()
}

/// Lists files at paths that only earlier bindings used. Another target may use them now, so the operator must decide.
pub(super) fn from_earlier_bindings(binding: &Binding, paths: &Paths) -> io::Result<Vec<Resource>> {
    let all_resources = |binding: &Binding| -> io::Result<Vec<Resource>> {
        Ok(resources(binding, paths)?.into_iter().chain(state_directories(binding)?).collect())
    };
    let mut known = all_resources(binding)?;
    let current_count = known.len();
    let records = ReleaseStore::new(&paths.state);
    for release in records.list(&binding.target)? {
        // An unreadable record must not block the removal.
        let Ok(built) = records.get(&binding.target, &release) else { continue };
        for resource in all_resources(built.plan.binding())? {
            if !known.iter().any(|known| known.path == resource.path) {
                known.push(resource);
            }
        }
    }
    Ok(known.split_off(current_count))
}

/// Lists the service's existing state directories.
pub(super) fn state_directories(binding: &Binding) -> io::Result<Vec<Resource>> {
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        return Ok(Vec::new());
    }
    let current = Resource::if_exists(Kind::Tree, binding.state_root().as_path(), "the state of the service");
    let previous = binding.workload.previous_state_root.iter();
    let previous =
        previous.map(|path| Resource::if_exists(Kind::Tree, path.as_path(), "its state before the last migration"));
    let snapshots = Resource::if_exists(Kind::Tree, &binding.default_snapshot_root(), "its snapshots and backups");
    [current, snapshots].into_iter().chain(previous).filter_map(Result::transpose).collect()
}

impl Resource {
    fn if_exists(kind: Kind, path: &Path, description: &'static str) -> io::Result<Option<Self>> {
        let files = match kind {
            Kind::Tree => path.symlink_metadata().map(|_| path.to_owned()).into_iter().collect(),
            Kind::Record => File::new(path, Options::default()).related_paths().map_err(|error| {
                io::Error::new(error.kind(), format!("cannot list the files of {}: {error}", path.display()))
            })?,
        };
        Ok(Some(Self { path: path.to_owned(), description, files }).filter(|resource| !resource.files.is_empty()))
    }

    /// Removes the resource. Also removes its parent directory if that is empty and named after the target.
    pub(super) fn remove(&self, binding: &Binding) -> io::Result<()> {
        self.files.iter().try_for_each(|file| release::remove(file))?;
        let parent = self.path.parent().unwrap_or(&self.path);
        if parent.file_name().is_some_and(|name| *name == *binding.target.as_str()) {
            // This fails if the directory is not empty.
            let _ = fs::remove_dir(parent);
        }
        Ok(())
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.path.display(), self.description)
    }
}
