//! The bindings of this host, read anew whenever somebody asks: an operator's edit counts from the next deployment on.
//!
//! Whoever can write them decides what is deployed here, so none counts that others than root and this user can write.

use crate::binding::{Binding, check_together};
use crate::document::{self, Document, Problem, Problems};
use crate::guard::{Doubt, guarded};
use crate::store::{Control, Releases};
use idunn_runtime::Name;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The directory of bindings.
#[derive(Clone, Debug)]
pub struct Bindings {
    directory: PathBuf,
    node: String,
}

/// Why there is no binding.
#[derive(Debug, thiserror::Error)]
pub enum BindingError {
    /// Nobody wrote one.
    #[error("{directory} has no binding for {target}; it has: {known}")]
    Unknown {
        /// The target that was asked for.
        target: String,
        /// Where bindings are.
        directory: PathBuf,
        /// The targets that have one.
        known: String,
    },
    /// It is wrong, alone or together with others.
    #[error(transparent)]
    Wrong(#[from] Problems),
    /// Another host runs the target.
    #[error("{target} is placed on {node}, and this host is {this}")]
    Elsewhere {
        /// The target.
        target: Name,
        /// Where it runs.
        node: String,
        /// What this host is called.
        this: String,
    },
    /// Others can write the directory.
    #[error("no binding counts: {0}")]
    Exposed(String),
    /// The directory cannot be read.
    #[error("cannot read the bindings in {directory}")]
    Io {
        /// The directory.
        directory: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

/// All bindings of a directory, and what is wrong with the others.
#[derive(Debug)]
pub struct Found {
    from: Bindings,
    /// Those that can be read, in the order of their files.
    pub bindings: Vec<Document<Binding>>,
    /// What is wrong, also among them.
    pub problems: Vec<Problem>,
}

impl Bindings {
    /// The bindings in a directory, as the host `node` sees them.
    #[must_use]
    pub fn new(directory: PathBuf, node: String) -> Self {
        Self { directory, node }
    }

    /// Reads all.
    ///
    /// # Errors
    /// When the directory cannot be listed, or others can write it. A missing one is empty.
    pub fn all(&self) -> Result<Found, BindingError> {
        let failed = |source| BindingError::Io { directory: self.directory.clone(), source };
        let mut files = Vec::new();
        match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
            Ok(entries) => {
                check_writers(&self.directory, "directory").map_err(BindingError::Exposed)?;
                for entry in entries {
                    files.push(entry.map_err(failed)?.path());
                }
            }
        }
        files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        let mut found = Found { from: self.clone(), bindings: Vec::new(), problems: Vec::new() };
        for file in files {
            match read(&file) {
                Ok(binding) => found.bindings.push(binding),
                Err(Problems(problems)) => found.problems.extend(problems),
            }
        }
        let together: Vec<&Document<Binding>> = found.bindings.iter().collect();
        if let Err(Problems(problems)) = check_together(&together) {
            found.problems.extend(problems);
        }
        Ok(found)
    }

    /// The binding of one target, as [`Found::of`].
    ///
    /// # Errors
    /// When there is none that holds here.
    pub fn of(&self, target: &Name) -> Result<Document<Binding>, BindingError> {
        self.all()?.of(target).cloned()
    }
}

impl Found {
    /// The binding of one target. Other bindings matter only if they conflict with it.
    ///
    /// # Errors
    /// When there is none that holds here.
    pub fn of(&self, target: &Name) -> Result<&Document<Binding>, BindingError> {
        let wrong = |is_its: &dyn Fn(&Problem) -> bool| {
            let problems: Vec<Problem> = self.problems.iter().filter(|problem| is_its(problem)).cloned().collect();
            if problems.is_empty() { Ok(()) } else { Err(Problems(problems)) }
        };
        let Some(binding) = self.bindings.iter().find(|binding| binding.target == *target) else {
            // The file that should have it may be the one that is wrong.
            let stem = |file: &str| Path::new(file).file_stem().is_some_and(|stem| *stem == *target.as_str());
            wrong(&|problem| stem(&problem.file))?;
            let known: Vec<&str> = self.bindings.iter().map(|binding| binding.target.as_str()).collect();
            let known = if known.is_empty() { "none yet".to_owned() } else { known.join(", ") };
            let (target, directory) = (target.to_string(), self.from.directory.clone());
            return Err(BindingError::Unknown { target, directory, known });
        };
        wrong(&|problem| problem.file == binding.name())?;
        // `problems` reports a conflict only for the file that sorts last, but either one may be the mistake.
        for other in self.bindings.iter().filter(|other| other.target != *target) {
            check_together(&[other, binding])?;
        }
        match binding.placement.as_ref().and_then(|placement| placement.nodes.first()) {
            Some(node) if node.as_str() != self.from.node => {
                let (target, node) = (target.clone(), node.to_string());
                Err(BindingError::Elsewhere { target, node, this: self.from.node.clone() })
            }
            _ => Ok(binding),
        }
    }
}

/// Refuses a binding that claims a host name, port or directory of a running service. That service uses the binding that
/// it was built with, whose file may have been edited or removed since.
pub(crate) fn check_against_running(
    binding: &Document<Binding>,
    control: &Control,
    releases: &Releases,
) -> Result<(), String> {
    let states = control.targets().map_err(|error| runtime::error_chain(&error))?.records;
    for state in states.values().filter(|state| state.target != binding.target) {
        if let Some(admitted) = state.serving()
            && let Ok(other) = releases.get(&state.target, &admitted.sealed.release)
        {
            check_together(&[other.plan.binding(), binding]).map_err(|problems| {
                format!("the binding conflicts with the running release of {}: {problems}", state.target)
            })?;
        }
    }
    Ok(())
}

/// What this host is called, as far as a name can say it.
#[must_use]
pub fn this_node() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase()
}

/// Whether nobody but root and this user can have written a binding, or the directory of all, and what helps if not.
pub(crate) fn check_writers(path: &Path, kind: &str) -> Result<(), String> {
    let owners = [0, rustix::process::geteuid().as_raw()];
    guarded(path, &owners, kind).map_err(|doubt| match doubt {
        Doubt::Foreign { .. } => format!("{doubt}: `chown root {}` if you trust it", path.display()),
        Doubt::Unfit(why) => why,
    })
}

/// Whether nobody but root and this user decides what is at a path that a binding names, be it a link. A file that is
/// missing is the operator's to bring.
pub(crate) fn check_trusted(path: &Path) -> Result<(), String> {
    let real = |path: &Path| path.canonicalize().map_err(|error| format!("{} cannot be used: {error}", path.display()));
    let file = real(path)?;
    for directory in [path, &file].into_iter().filter_map(Path::parent) {
        check_writers(&real(directory)?, "directory")?;
    }
    check_writers(&file, "file")
}

fn read(path: &Path) -> Result<Document<Binding>, Problems> {
    let contents = || document::contents(path).map_err(|error| format!("cannot be read: {error}"));
    let wrong = |why| Problems(vec![Problem::of_file(path, why)]);
    let bytes = check_writers(path, "file").and_then(|()| contents()).map_err(wrong)?;
    Document::read(&path.display().to_string(), &bytes)
}
