//! `idunn init`: generates the two files that Idunn needs to deploy a repository. The recipe (build and run
//! instructions) goes into the repository, and the binding (the operator's configuration) into `/etc/idunn`.
//!
//! An existing recipe is reused, and no file is overwritten. With `--odin`, the files deploy Odin, Idunn's own service
//! discovery server.

mod binding;
mod recipe;

use super::{CommandError, Context, Result, parse_name, print};
use crate::build::runner::set_owner;
use crate::config::admission::admit;
use crate::config::binding::{Binding, check_together};
use crate::config::document::text::{GroupName, Origin};
use crate::config::document::{self, Document};
use crate::config::recipe::Recipe;
use idunn_runtime::Name;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::net::SocketAddrV4;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

const RECIPE_PATH: &str = "deployment/idunn/recipe.toml";

/// `idunn init`
#[derive(Debug, clap::Args)]
pub struct Init {
    /// A Git working tree with at least one commit
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// The name of the target [default: the directory's name]
    #[arg(long, value_name = "NAME")]
    target: Option<Name>,
    /// The repository to deploy from [default: the remote `origin` if it uses HTTPS, else the directory]
    #[arg(long, value_name = "URL")]
    origin: Option<Origin>,
    /// The address for clients [default: the first free port from 127.0.0.1:8080]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddrV4>,
    /// Where to start looking for three free private ports
    #[arg(long, default_value_t = 18_000, value_name = "PORT")]
    private_ports: u16,
    /// The workload driver
    #[arg(long, default_value = "process", value_parser = ["process", "systemd-transient"])]
    driver: String,
    /// The program keeps no files, so old and new releases may run side by side
    #[arg(long)]
    stateless: bool,
    /// The group that owns the state directory [default: idunn-NAME]
    #[arg(long, value_name = "GROUP", conflicts_with = "stateless")]
    state_group: Option<GroupName>,
    /// Set up Odin as a managed service, and require its confirmation for every deployment on this host
    #[arg(long, conflicts_with_all = ["command", "state_group"])]
    odin: bool,
    /// The command that starts the program [default: detected]
    #[arg(last = true)]
    command: Vec<String>,
}

pub(super) fn init(ctx: &Context, root: &Path, options: &Init) -> Result<u8> {
    let worktree = PathBuf::from(git(&options.directory, &["rev-parse", "--show-toplevel"], "run `git init` there")?);
    let recipe_path = worktree.join(RECIPE_PATH);
    let has_recipe = recipe_path.try_exists()?;
    let text = if has_recipe {
        document::read_bounded(&recipe_path)?
    } else {
        let target = options.target.clone().map_or_else(|| default_target(&worktree), Ok)?;
        recipe::generate(&worktree, &target, options)?.into_bytes()
    };
    let recipe: Document<Recipe> = Document::read(&recipe_path.display().to_string(), &text)?;
    let target = &recipe.target;
    let options_conflict = options.target.as_ref().is_some_and(|requested| requested != target)
        || options.stateless && recipe.state.is_some();
    let is_odin = recipe.provides.iter().any(|provided| provided.capability.as_str() == crate::odin::CAPABILITY);
    if has_recipe && (options_conflict || options.odin && !is_odin || !options.command.is_empty()) {
        return Err(CommandError::Other(format!(
            "{} exists, and the options would change it: edit or remove it",
            recipe.name()
        )));
    }
    let binding_path = ctx.paths.bindings().join(format!("{target}.toml"));
    let odin_path = options.odin.then(|| ctx.paths.odin());
    for path in odin_path.iter().chain([&binding_path]) {
        if path.try_exists()? {
            return Err(CommandError::Other(format!("{} exists: edit or remove it", path.display())));
        }
    }
    let other_bindings = ctx.bindings.all()?.bindings;
    let text = binding::generate(&worktree, &std::path::absolute(root)?, &recipe, &other_bindings, options)?;
    let binding: Document<Binding> = Document::read(&binding_path.display().to_string(), text.as_bytes())?;
    other_bindings.iter().try_for_each(|other| check_together(&[other, &binding]))?;

    // Printed last, so that a closed stdout cannot leave the files half written.
    let mut report = String::new();
    if !has_recipe {
        let new_paths: Vec<&Path> = recipe_path.ancestors().take_while(|path| !path.exists()).collect();
        report += &create_file(&recipe_path, recipe.text())?;
        let owner = worktree.metadata()?;
        new_paths.into_iter().try_for_each(|path| set_owner(path, (owner.uid(), owner.gid())))?;
    }
    report += &create_file(&binding_path, binding.text())?;
    if let Some(path) = odin_path {
        report += &create_file(&path, &format!("target = {}\n", toml_string(target)))?;
    }
    print(&report)?;
    // Report anything that the recipe requests and the generated binding does not grant.
    if let Err(problems) = admit(&recipe, &binding) {
        print(&format!("Complete the binding before you deploy:\n{problems}\n"))?;
    }
    let local_origin = binding.repository.origin.is_local().then(|| Path::new(binding.repository.origin.as_str()));
    let toolchains = binding.runners.values().flat_map(|runner| &runner.root).map(|root| root.as_path());
    local_origin.into_iter().chain(toolchains).for_each(warn_if_private);
    print(&next_steps(&recipe, &binding))?;
    Ok(0)
}

fn next_steps(recipe: &Recipe, binding: &Binding) -> String {
    let target = &binding.target;
    let and_push = if binding.repository.origin.is_local() { "" } else { " and push" };
    let site = recipe.static_release.as_ref().and_then(|site| recipe.artifact(&site.artifact));
    let result = match (&binding.route, site) {
        (Some(route), _) => format!("The service will be at {}.\n", route.stable_endpoint),
        (None, Some(site)) => format!(
            "Every file in `{}`, including hidden files, will be published in {}/{}.\n",
            site.source,
            binding.current_link(),
            site.destination
        ),
        (None, None) => String::new(),
    };
    format!(
        "Commit{and_push} {RECIPE_PATH}, then run:\n  idunn-provision target {target}\n  idunn up {target}\n{result}"
    )
}

/// Warns if the unprivileged build user cannot reach `path`.
fn warn_if_private(path: &Path) {
    let is_private = |path: &&Path| path.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0);
    if let Some(private_ancestor) = path.ancestors().find(is_private).filter(|_| crate::system::command::is_root()) {
        eprintln!(
            "warning: builds run as an unprivileged user that cannot enter {}: move {} and update the binding",
            private_ancestor.display(),
            path.display()
        );
    }
}

/// Derives the name of the service or site (the target) from the directory's name.
fn default_target(worktree: &Path) -> Result<Name> {
    let directory = worktree.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    parse_name(directory.replace(|character: char| !character.is_ascii_alphanumeric(), "-").trim_matches('-'))
        .map_err(|_| CommandError::Other(format!("cannot derive a name from {directory:?}: pass `--target NAME`")))
}

/// Creates a file and returns the message about it.
fn create_file(path: &Path, text: &str) -> Result<String> {
    let write = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o755).create(path.parent().unwrap_or(path))?;
        File::options().write(true).create_new(true).mode(0o644).open(path)?.write_all(text.as_bytes())
    };
    write().map_err(|error| CommandError::Other(format!("cannot write {}: {error}", path.display())))?;
    Ok(format!("Wrote {}:\n{text}\n", path.display()))
}

/// Runs a Git query. The error ends with `fix`.
fn git(worktree: &Path, arguments: &[&str], fix: &str) -> Result<String> {
    let output = Command::new("git")
        .arg("-C")
        .arg(worktree)
        .args(arguments)
        .output()
        .map_err(|error| CommandError::Other(format!("cannot run git: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(CommandError::Other(format!(
        "{}: {}; {fix}",
        worktree.display(),
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}

/// Formats a TOML string. TOML accepts every escape that `serde_json` writes.
fn toml_string(text: impl ToString) -> String {
    serde_json::Value::String(text.to_string()).to_string()
}

/// Formats a TOML array of strings.
fn toml_array(items: impl IntoIterator<Item = impl ToString>) -> String {
    format!("[{}]", items.into_iter().map(toml_string).collect::<Vec<_>>().join(", "))
}
