//! Loads the host's bindings, the operator's configuration file for each target (a service or static site). They are
//! never cached, so an edit applies to the next deployment.
//!
//! Bindings control what is deployed, so only root and the current user may have write access to them.

use crate::config::binding::{Binding, check_together};
use crate::config::document::{self, Document, Problem, Problems};
use crate::store::{ReleaseStore, StateStore};
use crate::system::permissions::{UntrustedPathError, check_permissions};
use idunn_runtime::Name;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The directory of bindings.
#[derive(Clone, Debug)]
pub(crate) struct Bindings {
    directory: PathBuf,
    node: String,
}

/// An error from loading a binding.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BindingError {
    /// The target has no binding.
    #[error("{directory} has no binding for {target}; known targets: {known}")]
    Unknown {
        /// The requested target.
        target: String,
        /// The bindings directory.
        directory: PathBuf,
        /// The targets that have a binding.
        known: String,
    },
    /// The binding is invalid or conflicts with another.
    #[error(transparent)]
    Wrong(#[from] Problems),
    /// Another host runs the target.
    #[error("{target} is placed on {node}, and this host is {this}")]
    Elsewhere {
        /// The target.
        target: Name,
        /// The host that runs it.
        node: String,
        /// The name of this host.
        this: String,
    },
    /// Other users can write to the directory.
    #[error("the bindings directory is not trusted: {0}")]
    Exposed(String),
    /// The directory cannot be read.
    #[error("cannot read the bindings in {directory}")]
    Io {
        /// The directory.
        directory: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// The result of loading a bindings directory.
#[derive(Debug)]
pub(crate) struct LoadedBindings {
    loader: Bindings,
    /// The valid bindings, sorted by file name.
    pub bindings: Vec<Document<Binding>>,
    /// Validation errors and conflicts between bindings.
    pub problems: Vec<Problem>,
}

impl Bindings {
    /// Creates a loader for `directory` on the host named `node`.
    pub(crate) fn new(directory: PathBuf, node: String) -> Self {
        Self { directory, node }
    }

    /// Loads all bindings. A missing directory counts as empty.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed or other users can write to it.
    pub(crate) fn all(&self) -> Result<LoadedBindings, BindingError> {
        let io_error = |source| BindingError::Io { directory: self.directory.clone(), source };
        let mut files = Vec::new();
        match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error(error)),
            Ok(entries) => {
                check_writers(&self.directory, "directory").map_err(BindingError::Exposed)?;
                for entry in entries {
                    files.push(entry.map_err(io_error)?.path());
                }
            }
        }
        files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        let mut loaded = LoadedBindings { loader: self.clone(), bindings: Vec::new(), problems: Vec::new() };
        for file in files {
            match read_binding(&file) {
                Ok(binding) => loaded.bindings.push(binding),
                Err(Problems(problems)) => loaded.problems.extend(problems),
            }
        }
        let all_bindings: Vec<&Document<Binding>> = loaded.bindings.iter().collect();
        if let Err(Problems(problems)) = check_together(&all_bindings) {
            loaded.problems.extend(problems);
        }
        Ok(loaded)
    }

    /// Loads the binding of one target. See [`LoadedBindings::of`].
    ///
    /// # Errors
    /// Fails if the target has no valid binding for this host.
    pub(crate) fn of(&self, target: &Name) -> Result<Document<Binding>, BindingError> {
        self.all()?.of(target).cloned()
    }
}

impl LoadedBindings {
    /// Returns the binding of one target. Other bindings matter only if they conflict with it.
    ///
    /// # Errors
    /// Fails if the target has no valid binding for this host.
    pub(crate) fn of(&self, target: &Name) -> Result<&Document<Binding>, BindingError> {
        let fail_if_any = |is_relevant: &dyn Fn(&Problem) -> bool| {
            let problems: Vec<Problem> = self.problems.iter().filter(|problem| is_relevant(problem)).cloned().collect();
            if problems.is_empty() { Ok(()) } else { Err(Problems(problems)) }
        };
        let Some(binding) = self.bindings.iter().find(|binding| binding.target == *target) else {
            // The target's file may exist but be invalid.
            let is_named_after_target =
                |file: &str| Path::new(file).file_stem().is_some_and(|stem| *stem == *target.as_str());
            fail_if_any(&|problem| is_named_after_target(&problem.file))?;
            let known_targets: Vec<&str> = self.bindings.iter().map(|binding| binding.target.as_str()).collect();
            let known_targets = if known_targets.is_empty() { "none yet".to_owned() } else { known_targets.join(", ") };
            let (target, directory) = (target.to_string(), self.loader.directory.clone());
            return Err(BindingError::Unknown { target, directory, known: known_targets });
        };
        fail_if_any(&|problem| problem.file == binding.name())?;
        // `problems` reports a conflict only for the file that sorts last, but either one may be the mistake.
        for other in self.bindings.iter().filter(|other| other.target != *target) {
            check_together(&[other, binding])?;
        }
        match binding.placement.as_ref().and_then(|placement| placement.nodes.first()) {
            Some(node) if node.as_str() != self.loader.node => {
                let (target, node) = (target.clone(), node.to_string());
                Err(BindingError::Elsewhere { target, node, this: self.loader.node.clone() })
            }
            _ => Ok(binding),
        }
    }
}

/// Refuses a binding that claims a host name, port or directory of a running service or a deployed site. That target
/// uses the binding that it was built with, whose file may have been edited or removed since.
pub(crate) fn check_against_running(
    binding: &Document<Binding>,
    state_store: &StateStore,
    releases: &ReleaseStore,
) -> Result<(), String> {
    let states = state_store.targets().map_err(|error| runtime::error_chain(&error))?.records;
    for state in states.values().filter(|state| state.target != binding.target) {
        let release = state.serving().map(|current| current.release).or(state.site.map(|site| site.current));
        if let Some(release) = release
            && let Ok(other) = releases.get(&state.target, &release.id)
        {
            check_together(&[other.plan.binding(), binding]).map_err(|problems| {
                format!("the binding conflicts with the running release of {}: {problems}", state.target)
            })?;
        }
    }
    Ok(())
}

/// Returns the host name in lower case.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase()
}

/// Checks that only root and the current user can write to `path`. The error suggests a fix.
pub(crate) fn check_writers(path: &Path, kind: &str) -> Result<(), String> {
    let owners = [0, rustix::process::geteuid().as_raw()];
    check_permissions(path, &owners, kind).map_err(|error| match error {
        UntrustedPathError::WrongOwner { .. } => format!("{error}: `chown root {}` if you trust it", path.display()),
        UntrustedPathError::Invalid(reason) => reason,
    })
}

/// Applies [`check_writers`] to a file and its directory. For a symlink, also checks the directory of the file that it
/// points to.
pub(crate) fn check_trusted(path: &Path) -> Result<(), String> {
    let resolve =
        |path: &Path| path.canonicalize().map_err(|error| format!("{} cannot be used: {error}", path.display()));
    let file = resolve(path)?;
    for directory in [path, &file].into_iter().filter_map(Path::parent) {
        check_writers(&resolve(directory)?, "directory")?;
    }
    check_writers(&file, "file")
}

fn read_binding(path: &Path) -> Result<Document<Binding>, Problems> {
    let contents = || document::read_bounded(path).map_err(|error| format!("cannot be read: {error}"));
    let to_problems = |reason| Problems(vec![Problem::of_file(path, reason)]);
    let bytes = check_writers(path, "file").and_then(|()| contents()).map_err(to_problems)?;
    Document::read(&path.display().to_string(), &bytes)
}
