//! `idunn env`: edits the private file of variables that a binding names in `workload.environment_file`. The first change
//! creates the file and adds that field. No command prints a value.

use super::changes::{rejected_variables, variables_advice};
use super::{CommandError, Context, Result, parse_name, print};
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::config::document::text::{AbsolutePath, EnvironmentName};
use crate::config::environment_file::{EnvironmentFile, MAX_VALUE_BYTES};
use crate::release::secrets::is_set_by_idunn;
use crate::system::command::{CancelToken, Deadline, lock_file};
use crate::util::atomic_file::replace_file;
use clap::Subcommand;
use durable_files::AtomicFile;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, IsTerminal, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub(crate) enum Env {
    /// Set variables
    Set {
        /// The target
        target: String,
        /// `NAME=value`, or one `NAME` whose value is on standard input, where other users cannot see it
        #[arg(required = true, value_name = "NAME[=VALUE]")]
        assignments: Vec<String>,
    },
    /// Remove variables
    Unset {
        /// The target
        target: String,
        /// The variables
        #[arg(required = true, value_name = "NAME")]
        names: Vec<EnvironmentName>,
    },
    /// Set the variables of a `.env` file
    Import {
        /// The target
        target: String,
        /// A file of `NAME=value` lines
        file: PathBuf,
    },
    /// List the names of the variables
    List {
        /// The target
        target: String,
    },
}

/// The new value of each variable, or `None` to remove it.
type Changes = BTreeMap<EnvironmentName, Option<String>>;

pub(super) fn env(ctx: &Context, command: Env) -> Result<u8> {
    match command {
        Env::Set { target, assignments } => {
            // Fail before prompting for a value.
            program_binding(ctx, &target)?;
            change(ctx, &target, &parse_assignments(&assignments)?)
        }
        Env::Unset { target, names } => change(ctx, &target, &names.into_iter().map(|name| (name, None)).collect()),
        Env::Import { target, file } => {
            let mut changes = Changes::new();
            for (name, value) in EnvironmentFile::read_for_import(&file)?.variables() {
                if is_set_by_idunn(&name) {
                    eprintln!("note: {name} is skipped, because Idunn sets it");
                } else {
                    changes.insert(name, Some(value));
                }
            }
            if changes.is_empty() {
                return Err(CommandError::Other(format!("{} has no variable to import", file.display())));
            }
            change(ctx, &target, &changes)
        }
        Env::List { target } => {
            let Some(path) = program_binding(ctx, &target)?.workload.environment_file.clone() else { return Ok(0) };
            let names: String =
                EnvironmentFile::read(path.as_path())?.variables().keys().map(|name| format!("{name}\n")).collect();
            print(&names).map(|()| 0)
        }
    }
}

fn program_binding(ctx: &Context, target: &str) -> Result<Document<Binding>> {
    let binding = ctx.bindings.of(&parse_name(target)?)?;
    if binding.is_site() {
        return Err(CommandError::Other(format!(
            "{target} is a static site: its build gets the variables in `runners.build.environment` of {}",
            binding.name()
        )));
    }
    if ctx.deployed_service(target).is_ok_and(|(_, built)| built.plan.recipe().program.is_none()) {
        return Err(CommandError::Other(format!(
            "{target} is a `[service]`: set `workload.environment` and `workload.secret_files` in {}",
            binding.name()
        )));
    }
    Ok(binding)
}

fn parse_assignments(assignments: &[String]) -> Result<Changes> {
    let mut changes = Changes::new();
    for (position, assignment) in (1_usize..).zip(assignments) {
        // The argument may be a misplaced secret, so errors do not quote it.
        let malformed = || CommandError::Other(format!("argument {position} is not of the form `NAME=value`"));
        let (name, value) = match assignment.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None if assignments.len() == 1 => (assignment.as_str(), None),
            None => return Err(malformed()),
        };
        let name: EnvironmentName = name.parse().map_err(|_| malformed())?;
        if is_set_by_idunn(&name) {
            return Err(CommandError::Other(format!("Idunn sets {name} itself")));
        }
        let value = value.map_or_else(|| read_value(&name), Ok)?;
        if value.len() > MAX_VALUE_BYTES || value.contains('\0') {
            return Err(CommandError::Other(format!(
                "the value of {name} must be text of at most 64 KiB: use `secret_files`"
            )));
        }
        changes.insert(name, Some(value));
    }
    Ok(changes)
}

/// Reads one line from a terminal without showing it, or else all of standard input.
fn read_value(name: &EnvironmentName) -> Result<String> {
    let input = io::stdin();
    let read_error = |error: io::Error| CommandError::Other(format!("cannot read the value of {name}: {error}"));
    let mut value = String::new();
    if input.is_terminal() {
        let original = tcgetattr(&input).map_err(io::Error::from)?;
        let mut silent = original.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&input, OptionalActions::Now, &silent).map_err(io::Error::from)?;
        eprint!("{name}: ");
        let read = input.read_line(&mut value);
        tcsetattr(&input, OptionalActions::Now, &original).map_err(io::Error::from)?;
        eprintln!();
        read.map_err(read_error)?;
    } else {
        input.take(2 * MAX_VALUE_BYTES as u64).read_to_string(&mut value).map_err(read_error)?;
    }
    match value.trim_end_matches(['\r', '\n']) {
        "" => Err(CommandError::Other(format!("standard input has no value for {name}; `{name}=` sets an empty one"))),
        value => Ok(value.to_owned()),
    }
}

fn change(ctx: &Context, target: &str, changes: &Changes) -> Result<u8> {
    let directory = ctx.paths.configuration.join("environment");
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    let _lock = lock_file(File::open(&directory)?, &Deadline::new(LOCK_TIMEOUT, CancelToken::default()))?;
    let binding = program_binding(ctx, target)?;
    let (path, edited_binding) = match binding.workload.environment_file.clone() {
        Some(path) => (path, None),
        None => default_file(&directory, &binding).map(|(path, edited)| (path, Some(edited)))?,
    };
    let file = durable_files::ignore_not_found(EnvironmentFile::read(path.as_path()))?.unwrap_or_default();
    let existing = file.variables();
    if let Some((name, _)) = changes.iter().find(|(name, value)| value.is_none() && !existing.contains_key(*name)) {
        return Err(CommandError::Other(format!("{path} does not set {name}: see `idunn env list {target}`")));
    }
    let rejected = rejected_variables(ctx, &binding, &existing);
    let text = file.with_changes(changes);
    EnvironmentFile::parse(text.as_bytes())
        .map_err(|error| CommandError::Other(format!("cannot change {path}: {error}")))?;
    replace_file(path.as_path(), 0o600, text.as_bytes())
        .map_err(|error| CommandError::Other(format!("cannot write {path}: {error}")))?;
    let mut report = String::new();
    if let Some(edited) = edited_binding {
        let mode = fs::metadata(binding.name())?.permissions().mode() & 0o777;
        AtomicFile::new(Path::new(binding.name())).temporary_extension("new").mode(mode).write(edited.text())?;
        report += &format!("added `workload.environment_file` to {}\n", binding.name());
    }
    for (name, value) in changes {
        let is_in_binding =
            binding.workload.environment.contains_key(name) || binding.workload.secret_files.contains_key(name);
        let note = if is_in_binding && value.is_some() { ", which overrides the binding" } else { "" };
        report += &format!("{} {name}{note}\n", if value.is_some() { "set" } else { "removed" });
    }
    if let Some((deployment, mut names)) = rejected {
        for (name, value) in changes {
            if existing.get(name) != value.as_ref() {
                names.retain(|rejected| rejected != name.as_str());
            }
        }
        if !names.is_empty() {
            eprintln!(
                "warning: {path} still has the rejected change of {}. {deployment} failed with it, and the next start \
                 tries it again; if it was the cause, correct it first",
                names.join(", ")
            );
        }
    }
    print(&format!("{report}{}\n", variables_advice(ctx, target, path.as_path()))).map(|()| 0)
}

/// Returns the default path of a target's variables, and its binding with that path.
fn default_file(directory: &Path, binding: &Document<Binding>) -> Result<(AbsolutePath, Document<Binding>)> {
    let path = std::path::absolute(directory)?.join(format!("{}.env", binding.target.as_str().replace(':', "=")));
    let edit = || {
        let path: AbsolutePath = path.to_str()?.parse().ok()?;
        let edited = binding.with_environment_file(&path)?;
        Some((path, edited))
    };
    edit().ok_or_else(|| CommandError::Other(format!("set `workload.environment_file` in {} first", binding.name())))
}
