//! What is left on the host of a target that is down, and its end.

use super::Identity;
use crate::binding::{Binding, WorkloadDriver};
use crate::paths::Paths;
use crate::release;
use crate::source::mirrors;
use crate::store::Releases;
use cultcache::{File, Options};
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Something that is left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Remains {
    path: PathBuf,
    what: &'static str,
    /// The path itself, with all that is in it, and of a record also its lock and earlier generations beside it.
    parts: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A directory or a link.
    Whole,
    Record,
}

/// All that is there, but for the service's state and what only the operator brought.
pub(super) fn remains(binding: &Binding, paths: &Paths) -> io::Result<Vec<Remains>> {
    let target = &binding.target;
    let mut found = Vec::new();
    let mut add = |kind, path: &Path, what| found.push(Remains::at(kind, path, what));
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        add(Kind::Whole, binding.current_link().as_path(), "the link to the release that is shown");
    } else {
        add(Kind::Record, binding.write_lease_record().as_path(), "the write lease");
        // A key that the binding expects by its identity was brought, not made.
        if binding.runtime_identity.expected_signer_identity_id.is_none() {
            add(Kind::Record, Identity::of(binding).key.as_path(), "the signing key");
        }
        add(Kind::Record, binding.trust_anchor().as_path(), "the anchor of the signing key");
    }
    add(Kind::Whole, binding.runtime_root().as_path(), "what its processes needed");
    add(Kind::Whole, binding.release_root().as_path(), "the releases");
    add(Kind::Record, binding.deployment_brake().as_path(), "the stop of deployments");
    add(Kind::Record, binding.lifecycle_brake().as_path(), "the stop of restarts");
    for (name, runner) in &binding.runners {
        // One that the binding names may be another target's, too.
        if runner.cache_root.is_none() {
            add(Kind::Whole, binding.runner_cache(name).as_path(), "what its builds kept");
        }
    }
    for mirror in mirrors(&paths.mirrors(), target, &binding.repository) {
        add(Kind::Whole, &mirror, "a copy of its repository");
    }
    add(Kind::Record, &paths.last_words(target), "its last words");
    found.into_iter().filter_map(Result::transpose).collect()
}

/// What is left at places that only earlier bindings named. They may have been given to others since, so nobody but the
/// operator can say whose it is.
pub(super) fn elsewhere(binding: &Binding, paths: &Paths) -> io::Result<Vec<Remains>> {
    let all = |binding: &Binding| -> io::Result<Vec<Remains>> {
        Ok(remains(binding, paths)?.into_iter().chain(state(binding)?).collect())
    };
    let mut known = all(binding)?;
    let own = known.len();
    let records = Releases::new(&paths.state);
    for release in records.list(&binding.target)? {
        // What cannot be read holds nothing up.
        let Ok(built) = records.get(&binding.target, &release) else { continue };
        for found in all(built.plan.binding())? {
            if !known.iter().any(|known| known.path == found.path) {
                known.push(found);
            }
        }
    }
    Ok(known.split_off(own))
}

/// The service's state, as far as there is any.
pub(super) fn state(binding: &Binding) -> io::Result<Vec<Remains>> {
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        return Ok(Vec::new());
    }
    let now = Remains::at(Kind::Whole, binding.state_root().as_path(), "the state of the service");
    let previous = binding.workload.previous_state_root.iter();
    let previous = previous.map(|path| Remains::at(Kind::Whole, path.as_path(), "its state before the last migration"));
    std::iter::once(now).chain(previous).filter_map(Result::transpose).collect()
}

impl Remains {
    fn at(kind: Kind, path: &Path, what: &'static str) -> io::Result<Option<Self>> {
        let parts = match kind {
            Kind::Whole => path.symlink_metadata().map(|_| path.to_owned()).into_iter().collect(),
            Kind::Record => File::new(path, Options::default()).parts().map_err(|error| {
                io::Error::new(error.kind(), format!("cannot see what is left of {}: {error}", path.display()))
            })?,
        };
        Ok(Some(Self { path: path.to_owned(), what, parts }).filter(|remains| !remains.parts.is_empty()))
    }

    /// Removes it, and the directory around it if that is empty and has the target's name.
    pub(super) fn remove(&self, binding: &Binding) -> io::Result<()> {
        self.parts.iter().try_for_each(|part| release::remove(part))?;
        let parent = self.path.parent().unwrap_or(&self.path);
        if parent.file_name().is_some_and(|name| *name == *binding.target.as_str()) {
            // It stays when there is something in it.
            let _ = fs::remove_dir(parent);
        }
        Ok(())
    }
}

impl fmt::Display for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.path.display(), self.what)
    }
}
