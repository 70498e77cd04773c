//! `idunn init`: generates the two files that Idunn needs to deploy a repository. The recipe (build and run
//! instructions) goes into the repository, and the binding (the operator's configuration) into `/etc/idunn`.
//!
//! An existing recipe is reused, and no file is overwritten. With `--odin`, the files deploy Odin, Idunn's own service
//! discovery server.

mod app_json;
mod binding;
mod django;
mod go;
mod language;
mod node;
mod notes;
mod php;
mod procfile;
mod python;
mod recipe;
mod ruby;
mod site;
mod trial;

use super::{CommandError, Context, Result, parse_name, print};
use crate::build::runner::set_owner;
use crate::config::admission::admit;
use crate::config::binding::{Binding, check_together};
use crate::config::document::text::{GroupName, HttpsUrl, Origin, PublicUrl, RelativePath};
use crate::config::document::{self, Document};
use crate::config::recipe::Recipe;
use idunn_runtime::Name;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::net::SocketAddrV4;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const RECIPE_PATH: &str = "deployment/idunn/recipe.toml";

/// `idunn init`
#[derive(Debug, clap::Args)]
pub(crate) struct Init {
    /// The project: a Git working tree with at least one commit, or a directory in one
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// The name of the target [default: the existing recipe's, else the directory's name]
    #[arg(long, value_name = "NAME")]
    target: Option<Name>,
    /// The repository to deploy from [default: the remote `origin` if it uses HTTPS, else the directory]
    #[arg(long, value_name = "URL")]
    origin: Option<Origin>,
    /// The address for clients [default: the first free port from 127.0.0.1:8080]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddrV4>,
    /// Serve the target through nginx, which a site's address and a service's static files require
    #[arg(long, conflicts_with = "odin")]
    nginx: bool,
    /// Also serve the target under this host name, through nginx. An `https://` URL gets automatic certificates, which
    /// accepts the authority's terms of service
    #[arg(long, value_name = "URL", conflicts_with = "odin")]
    public_url: Option<PublicUrl>,
    /// The directory of the ACME certificate authority [default: Let's Encrypt]
    #[arg(long, value_name = "URL", requires = "public_url")]
    acme_directory: Option<HttpsUrl>,
    /// Publish this directory of the project as a static site, after the `build` script if there is one
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["command", "odin"])]
    site: Option<RelativePath>,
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
    /// Write only the recipe, as on a computer that is not the host
    #[arg(long, conflicts_with = "odin")]
    recipe_only: bool,
    /// The command that starts the program [default: detected]
    #[arg(last = true)]
    command: Vec<String>,
}

impl Init {
    fn uses_nginx(&self) -> bool {
        self.nginx || self.public_url.is_some()
    }
}

/// The directory that `idunn init` was given.
struct Project {
    worktree: PathBuf,
    directory: PathBuf,
    /// The path from the working tree to the directory, unless they are the same.
    subdirectory: Option<String>,
}

impl Project {
    fn find(directory: &Path) -> Result<Self> {
        let worktree = PathBuf::from(git(directory, &["rev-parse", "--show-toplevel"], "run `git init` there")?);
        let prefix = git(directory, &["rev-parse", "--show-prefix"], "run `git init` there")?;
        let subdirectory = prefix.strip_suffix('/').map(str::to_owned);
        let directory = subdirectory.as_ref().map_or_else(|| worktree.clone(), |path| worktree.join(path));
        Ok(Self { worktree, directory, subdirectory })
    }

    /// Converts a path that is relative to the project into one that is relative to the repository.
    fn in_repository(&self, path: &str) -> String {
        match (&self.subdirectory, path) {
            (None, _) => path.to_owned(),
            (Some(subdirectory), ".") => subdirectory.clone(),
            (Some(subdirectory), _) => format!("{subdirectory}/{path}"),
        }
    }
}

pub(super) fn init(ctx: &Context, root: &Path, options: &Init) -> Result<u8> {
    let project = Project::find(&options.directory)?;
    let recipe_path = project.directory.join(RECIPE_PATH);
    let has_recipe = recipe_path.try_exists()?;
    let (text, mut new_files) = if has_recipe {
        (document::read_bounded(&recipe_path)?, Vec::new())
    } else {
        let target = options.target.clone().map_or_else(|| default_target(&project.directory), Ok)?;
        let (text, other_files) = recipe::generate(&project, &target, options)?;
        (text.clone().into_bytes(), [vec![(recipe_path.clone(), text)], other_files].concat())
    };
    new_files.retain(|(path, _)| !path.exists());
    let recipe: Document<Recipe> = Document::read(&recipe_path.display().to_string(), &text)?;
    let target = options.target.as_ref().unwrap_or(&recipe.target);
    let options_conflict = options.site.is_some() || options.stateless && recipe.state.is_some();
    let is_odin = recipe.provides.iter().any(|provided| provided.capability.as_str() == crate::odin::CAPABILITY);
    if has_recipe && (options_conflict || options.odin && !is_odin || !options.command.is_empty()) {
        return Err(CommandError::Other(format!(
            "{} exists, and the options would change it: edit or remove it",
            recipe.name()
        )));
    }
    if options.recipe_only {
        let report = create_project_files(&project, &new_files)?;
        return print(&format!(
            "{report}Commit and push the recipe. `idunn init` in a clone on the host then writes the binding.\n"
        ))
        .map(|()| 0);
    }
    let binding_path = ctx.paths.bindings().join(format!("{target}.toml"));
    let odin_path = options.odin.then(|| ctx.paths.odin());
    for path in odin_path.iter().chain([&binding_path]) {
        if path.try_exists()? {
            return Err(CommandError::Other(format!("{} exists: edit or remove it", path.display())));
        }
    }
    let other_bindings = ctx.bindings.all()?.bindings;
    let text = binding::generate(&project, &std::path::absolute(root)?, target, &recipe, &other_bindings, options)?;
    let binding: Document<Binding> = Document::read(&binding_path.display().to_string(), text.as_bytes())?;
    other_bindings.iter().try_for_each(|other| check_together(&[other, &binding]))?;
    let existing_directory = binding_path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    if rustix::fs::access(existing_directory, rustix::fs::Access::WRITE_OK).is_err() {
        return Err(CommandError::Other(format!(
            "cannot write {}: on the host, run this command as root; elsewhere, pass `--recipe-only`",
            binding_path.display()
        )));
    }

    // Printed last, so that a closed stdout cannot leave the files half written.
    let mut report = create_project_files(&project, &new_files)?;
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
    notes::for_project(&project, &recipe, &binding).iter().for_each(|note| eprintln!("note: {note}"));
    let new_files = new_files.iter().filter_map(|(path, _)| path.strip_prefix(&project.worktree).ok());
    let new_files: Vec<String> = new_files.map(|path| path.display().to_string()).collect();
    print(&next_steps(&recipe, &binding, &new_files))?;
    Ok(0)
}

/// Creates files that belong to the owner of the working tree, and returns the messages about them.
fn create_project_files(project: &Project, files: &[(PathBuf, String)]) -> Result<String> {
    let mut report = String::new();
    let owner = project.worktree.metadata()?;
    for (path, text) in files {
        let new_paths: Vec<&Path> = path.ancestors().take_while(|path| !path.exists()).collect();
        report += &create_file(path, text)?;
        new_paths.into_iter().try_for_each(|path| set_owner(path, (owner.uid(), owner.gid())))?;
    }
    Ok(report)
}

fn next_steps(recipe: &Recipe, binding: &Binding, new_files: &[String]) -> String {
    let target = &binding.target;
    let and_push = if binding.repository.origin.is_local() { "" } else { " and push" };
    let files = if new_files.is_empty() { binding.repository.recipe_path.to_string() } else { new_files.join(" and ") };
    let mut text =
        format!("Commit{and_push} {files}, then run:\n  idunn-provision target {target}\n  idunn up {target}\n");
    let site = recipe.static_release.as_ref().and_then(|site| recipe.artifact(&site.artifact));
    text.extend(site.map(|site| {
        let (source, link, destination) = (&site.source, binding.current_link(), &site.destination);
        format!("Every file in `{source}`, including hidden files, will be published in {link}/{destination}.\n")
    }));
    text.extend(binding.route.as_ref().map(|route| {
        let url = route.public_url.as_ref().map_or(route.stable_endpoint.as_str(), |url| url.as_str());
        format!("The {} will be at {url}.\n", if site.is_some() { "site" } else { "service" })
    }));
    text
}

/// Reads a text file of the project. Returns `None` if it does not exist.
fn read_text(path: &Path) -> Result<Option<String>> {
    let bytes = durable_files::ignore_not_found(document::read_bounded(path))
        .map_err(|error| CommandError::Other(format!("cannot read {}: {error}", path.display())))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned()))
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
fn default_target(project_dir: &Path) -> Result<Name> {
    let directory = project_dir.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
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

/// Formats one part of a dotted TOML key.
fn toml_key(name: &str) -> String {
    if name.contains(['.', ':']) { toml_string(name) } else { name.to_owned() }
}

/// Formats a TOML string. TOML accepts every escape that `serde_json` writes.
fn toml_string(text: impl ToString) -> String {
    serde_json::Value::String(text.to_string()).to_string()
}

/// Formats a TOML array of strings.
fn toml_array(items: impl IntoIterator<Item = impl ToString>) -> String {
    format!("[{}]", items.into_iter().map(toml_string).collect::<Vec<_>>().join(", "))
}
