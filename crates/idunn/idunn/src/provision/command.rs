//! The `idunn-provision` command line. It runs with the permissions of the caller: the operator, or a steward (an
//! unprivileged user who may pause one target's deployments).
//!
//! A target is a service or static site, and its binding is the operator's configuration file. A brake is a file that
//! pauses deployments or, for the lifecycle brake, automatic restarts. Odin is the service discovery server.

use super::identity::KeyFormat;
use super::{Requirement, RequirementStatus, drivers, identity, removal, requirements};
use crate::cli::arguments::DriverOptions;
use crate::config::binding::{Binding, WorkloadDriver};
use crate::config::bindings::{BindingError, Bindings, host_name};
use crate::config::document::Document;
use crate::config::document::text::{Login, Word};
use crate::daemon::{Drivers, now};
use crate::release::instance::new_request_id;
use crate::store::StateStore;
use crate::store::brakes::{self, BrakeFile, Scope};
use crate::system::accounts;
use crate::system::paths::Paths;
use clap::{Args, Parser, Subcommand, ValueEnum};
use idunn_promotion::{Brake, BrakeState, Operation, Request};
use idunn_runtime::{Name, Role, SigningKey, TrustAnchor, unix_millis};
use std::error::Error;
use std::io::{self, BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to wait for the daemon to remove a target.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Prepares this host for Idunn's targets, and manages the brakes that pause deployments and restarts.
#[derive(Debug, Parser)]
#[command(name = "idunn-provision", version, arg_required_else_help = true)]
pub struct Arguments {
    /// Prefix for `etc/idunn` and `var/lib/idunn`; it does not apply to the paths in bindings
    #[arg(long, global = true, env = "IDUNN_ROOT", default_value = "/", value_name = "DIRECTORY")]
    root: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check the host resources that a target needs, and create the missing ones
    ///
    /// Never changes existing resources. Exits with 0 if the target can be deployed.
    Target {
        /// The target
        target: Name,
        /// List the changes without making them
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
        /// Format of the signing key [default: that of the existing key, or idunn]
        #[arg(long, value_enum, value_name = "FORMAT")]
        key_format: Option<KeyFormat>,
        /// Host settings for the drivers.
        #[command(flatten)]
        host: DriverOptions,
    },
    /// Remove the releases, keys and other files of a stopped target
    ///
    /// Keeps the binding and the secrets that you supplied. Keeps the state unless you pass `--state`.
    Remove {
        /// The target
        target: Name,
        /// Also delete the service's state permanently
        #[arg(long)]
        state: bool,
        /// List the changes without making them
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
    },
    /// Generate a signing key in a new private file, and print its ID
    Enroll(Key),
    /// Write the trust anchor (public key) of a service to a new file
    Export {
        /// The service's private key file
        #[arg(long, value_name = "FILE")]
        private_store: PathBuf,
        /// The trust anchor file to create
        #[arg(long, value_name = "FILE")]
        public_anchor: PathBuf,
        /// The service
        #[arg(long, value_name = "NAME")]
        target: Name,
        /// Name of the service across hosts [default: the target's name]
        #[arg(long, value_name = "NAME")]
        runtime_id: Option<Name>,
    },
    /// Write the daemon's public key to a new file, for services that are built on CultLib
    ExportIdunnPublicAnchor {
        /// The daemon's private key file [default: the one that `idunn serve` created]
        #[arg(long, value_name = "FILE")]
        private_store: Option<PathBuf>,
        /// The trust anchor file to create
        #[arg(long, value_name = "FILE")]
        public_anchor: PathBuf,
    },
    /// Pause a target's deployments before their next irreversible step
    DeploymentBrakeEngage(Engage),
    /// Resume a target's deployments
    DeploymentBrakeClear(Clear),
    /// Show the deployment brakes of a target; exits with 1 if deployments are paused
    DeploymentBrakeStatus(Status),
    /// Pause automatic restarts of a target
    LifecycleBrakeEngage(Engage),
    /// Resume automatic restarts of a target
    LifecycleBrakeRelease(Clear),
    /// Show the lifecycle brake of a target; exits with 1 if restarts are paused
    LifecycleBrakeStatus(Status),
}

#[derive(Debug, Args)]
struct Key {
    /// The role of the key
    #[arg(long, value_enum, default_value_t)]
    role: KeyRole,
    /// The format of the key file
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    key_format: KeyFormat,
    /// The private key file to create
    #[arg(long, value_name = "FILE")]
    private_store: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum KeyRole {
    /// A service's key
    #[default]
    Service,
    /// The daemon's key
    Idunn,
    /// Odin's key
    Odin,
}

/// Selects a brake by target or by file.
#[derive(Debug, Args)]
struct BrakeSelector {
    /// The target whose binding names the brake
    #[arg(required_unless_present = "store", conflicts_with = "store")]
    target: Option<Name>,
    /// The brake file, if you cannot read the binding
    #[arg(long, value_name = "FILE", requires = "runtime_id")]
    store: Option<PathBuf>,
    /// Name of the service across hosts
    #[arg(long, value_name = "NAME", requires = "store")]
    runtime_id: Option<Name>,
}

#[derive(Debug, Args)]
struct Engage {
    #[command(flatten)]
    brake: BrakeSelector,
    /// Reason to show to users who are waiting
    #[arg(long)]
    reason: Word,
}

#[derive(Debug, Args)]
struct Clear {
    #[command(flatten)]
    brake: BrakeSelector,
    /// Reason to record
    #[arg(long)]
    reason: Option<Word>,
}

#[derive(Debug, Args)]
struct Status {
    #[command(flatten)]
    brake: BrakeSelector,
    /// Expected owner of the file [default: the current user]
    #[arg(long, value_name = "LOGIN", requires = "store")]
    owner_user: Option<Login>,
}

/// Runs `idunn-provision` with these arguments.
pub fn run(arguments: Arguments) -> ExitCode {
    // Set the umask so that files get the modes that this command prints.
    rustix::process::umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
    match dispatch(&arguments) {
        Ok(exit_code) => exit_code,
        Err(error) => {
            eprintln!("error: {}", runtime::error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs the subcommand and returns its exit code.
pub(super) fn dispatch(Arguments { root, command }: &Arguments) -> Result<ExitCode> {
    let paths = Paths::below(root);
    let bindings = Bindings::new(paths.bindings(), host_name());
    match command {
        Command::Target { target, dry_run, yes, key_format, host } => {
            let binding = bindings.of(target)?;
            provision(&binding, &host.drivers(paths)?, *key_format, *dry_run, *yes)
        }
        Command::Remove { target, state, dry_run, yes } => {
            let binding = bindings.of(target).map_err(|error| explain_missing_binding(&paths, target, error))?;
            remove(&paths, &binding, *state, *dry_run, *yes)
        }
        Command::Enroll(Key { role, key_format, private_store }) => {
            let role = match role {
                KeyRole::Service => Role::Service,
                KeyRole::Idunn => Role::Idunn,
                KeyRole::Odin => Role::Odin,
            };
            report_success(&key_format.create(private_store, role)?.id().to_string())
        }
        Command::Export { private_store, public_anchor, target, runtime_id } => {
            let key = SigningKey::open(private_store, Role::Service)?;
            let runtime = runtime_id.as_ref().unwrap_or(target);
            let anchor = TrustAnchor::for_service(target.clone(), runtime.clone(), key.public_key(), unix_millis());
            identity::write_anchor(public_anchor, &anchor)?;
            report_success(&format!("wrote the trust anchor {} for key {}", public_anchor.display(), key.id()))
        }
        Command::ExportIdunnPublicAnchor { private_store, public_anchor } => {
            let key_file = private_store.clone().unwrap_or_else(|| paths.identity());
            let key = SigningKey::open(&key_file, Role::Idunn)?;
            identity::write_daemon_anchor(&key_file, public_anchor)
                .map_err(|error| format!("cannot create {}: {error}", public_anchor.display()))?;
            report_success(&format!("wrote the trust anchor {} for key {}", public_anchor.display(), key.id()))
        }
        Command::DeploymentBrakeEngage(Engage { brake, reason }) => {
            brake.resolve(&bindings, Scope::Deployment)?.engage(&accounts::caller(), reason.as_str())?;
            report_success("Deployments will pause before their next irreversible step.")
        }
        Command::LifecycleBrakeEngage(Engage { brake, reason }) => {
            brake.resolve(&bindings, Scope::Restart)?.engage(&accounts::caller(), reason.as_str())?;
            report_success("If the service exits, it stays down until the brake is released.")
        }
        Command::DeploymentBrakeClear(clear) => clear.run(&bindings, Scope::Deployment),
        Command::LifecycleBrakeRelease(clear) => clear.run(&bindings, Scope::Restart),
        Command::DeploymentBrakeStatus(status) => status.run(&bindings, Scope::Deployment),
        Command::LifecycleBrakeStatus(status) => status.run(&bindings, Scope::Restart),
    }
}

impl BrakeSelector {
    /// Returns the brake that the caller may change.
    fn resolve(&self, bindings: &Bindings, scope: Scope) -> Result<BrakeFile> {
        if let (Some(store), Some(runtime)) = (&self.store, &self.runtime_id) {
            return Ok(BrakeFile::new(store, scope, runtime.clone()));
        }
        let target = self.target.as_ref().ok_or("name a target")?;
        let binding = bindings.of(target)?;
        let steward = binding.brakes.steward.as_ref().filter(|steward| {
            let account = accounts::user(steward.user.as_str());
            account.is_ok_and(|found| found.is_some_and(|(uid, _)| uid == rustix::process::geteuid().as_raw()))
        });
        let path = match (scope, steward) {
            (Scope::Deployment, Some(steward)) => steward.store.clone(),
            (Scope::Deployment, None) => binding.deployment_brake(),
            (Scope::Restart, _) => binding.lifecycle_brake(),
        };
        Ok(BrakeFile::new(path.as_path(), scope, binding.runtime_id().clone()))
    }
}

impl Clear {
    fn run(&self, bindings: &Bindings, scope: Scope) -> Result<ExitCode> {
        let reason = self.reason.as_ref().map(Word::as_str).unwrap_or_default();
        if let Some(backup) = self.brake.resolve(bindings, scope)?.clear(&accounts::caller(), reason)? {
            print(&format!("The invalid brake file was moved to {}.", backup.display()))?;
        }
        report_success("The brake is cleared.")
    }
}

impl Status {
    fn run(&self, bindings: &Bindings, scope: Scope) -> Result<ExitCode> {
        if let Some(target) = &self.brake.target {
            let binding = bindings.of(target)?;
            let observed_brakes = match scope {
                Scope::Deployment => brakes::deployment(&binding),
                Scope::Restart => vec![brakes::lifecycle(&binding)],
            };
            for brake in &observed_brakes {
                print(&brake.to_string())?;
                if !brake.is_clear() {
                    print(&format!("  try: {}", brake.clear_command))?;
                }
            }
            return Ok(success_if(observed_brakes.iter().all(Brake::is_clear)));
        }
        let owner = match &self.owner_user {
            None => rustix::process::geteuid().as_raw(),
            Some(login) => accounts::user(login.as_str())?.ok_or_else(|| format!("there is no user {login}"))?.0,
        };
        let brake_state = self.brake.resolve(bindings, scope)?.read(&[owner]);
        print(&match &brake_state {
            BrakeState::Absent => "absent".to_owned(),
            BrakeState::Clear => "clear".to_owned(),
            BrakeState::Engaged { by, reason } => format!("engaged by {by}: {reason}"),
            BrakeState::Unreadable(cause) => format!("unreadable, which counts as engaged: {cause}"),
        })?;
        Ok(success_if(matches!(brake_state, BrakeState::Absent | BrakeState::Clear)))
    }
}

fn provision(
    binding: &Document<Binding>,
    drivers: &Drivers,
    key_format: Option<KeyFormat>,
    dry_run: bool,
    skip_confirmation: bool,
) -> Result<ExitCode> {
    let (target, mut requirements) = (&binding.target, requirements(binding));
    for requirement in &mut requirements {
        if let Requirement::Identity(identity) = requirement {
            identity.key_format = key_format;
        }
    }
    requirements.extend(drivers::requirements(binding, drivers));
    let checked: Vec<(Requirement, RequirementStatus)> =
        requirements.into_iter().map(|requirement| (requirement.clone(), requirement.check())).collect();
    for (requirement, status) in &checked {
        match status {
            RequirementStatus::Present => print(&format!("ok       {requirement}")),
            RequirementStatus::Missing => print(&format!("missing  {requirement}")),
            RequirementStatus::Warning(reason) => print(&format!("notice   {requirement}\n         {reason}")),
            RequirementStatus::Invalid(reason) => print(&format!("wrong    {requirement}\n         {reason}")),
        }?;
    }
    let invalid_count = checked.iter().filter(|(_, status)| matches!(status, RequirementStatus::Invalid(_))).count();
    let missing: Vec<&Requirement> = checked
        .iter()
        .filter(|(_, status)| *status == RequirementStatus::Missing)
        .map(|(requirement, _)| requirement)
        .collect();
    let creates_identity = missing.iter().any(|requirement| matches!(requirement, Requirement::Identity(_)));
    if creates_identity && key_format.is_none() && binding.has_upstream_format() {
        print("notice   the binding is in GameCult's format: a service built on CultLib needs `--key-format cultlib`")?;
    }
    if !missing.is_empty() {
        if dry_run || !skip_confirmation && !confirm("Create the missing resources?")? {
            print("Nothing was changed.")?;
            return Ok(ExitCode::FAILURE);
        }
        for requirement in missing {
            requirement.create().map_err(|reason| format!("cannot create {requirement}: {reason}"))?;
            print(&format!("created  {requirement}"))?;
        }
    }
    let workload = &binding.workload;
    let is_service = workload.driver != WorkloadDriver::StaticRelease;
    let stateless = is_service && workload.state_group.is_none() && workload.state_root.is_none();
    let hint = if stateless { "; if its recipe declares state, name a `workload.state_group` first" } else { "" };
    match invalid_count {
        0 => report_success(&format!("{target} can be deployed: `idunn up {target}`{hint}")),
        _ => print("Fix the problems above, then run this command again.").map(|()| ExitCode::FAILURE),
    }
}

fn remove(
    paths: &Paths,
    binding: &Document<Binding>,
    include_state: bool,
    dry_run: bool,
    skip_confirmation: bool,
) -> Result<ExitCode> {
    let target = &binding.target;
    let state_store = StateStore::new(&paths.state);
    if let Some(record) = state_store.target(target)? {
        record.check_removal()?;
    }
    crate::config::bindings::check_against_running(
        binding,
        &state_store,
        &crate::store::ReleaseStore::new(&paths.state),
    )?;
    let (mut resources, state_directories) =
        (removal::resources(binding, paths)?, removal::state_directories(binding)?);
    for state in state_directories {
        match include_state {
            true => resources.push(state),
            false => print(&format!("keep     {state}: pass `--state` to remove it"))?,
        }
    }
    for earlier in removal::from_earlier_bindings(binding, paths)? {
        print(&format!("keep     {earlier}: an earlier binding named it; remove it manually if it is unused"))?;
    }
    if let Some(group) = &binding.workload.state_group {
        print(&format!("keep     group {group}: run `groupdel {group}` if it is unused"))?;
    }
    resources.iter().try_for_each(|resource| print(&format!("remove   {resource}")))?;
    if dry_run || !skip_confirmation && !confirm("Remove these files? This cannot be undone.")? {
        print("Nothing was changed.")?;
        return Ok(ExitCode::FAILURE);
    }
    // The target may have been deployed again during the prompt.
    if let Some(record) = state_store.target(target)? {
        record.check_removal()?;
        if !record.is_removed() {
            request_removal(&state_store, target)?;
        }
    }
    for resource in &resources {
        resource.remove(binding).map_err(|reason| format!("cannot remove {resource}: {reason}"))?;
    }
    report_success(&format!("{target} is removed. You can now delete {}.", binding.name()))
}

/// Adds a hint if a deployed target has no binding, which removal needs in order to find the target's files.
fn explain_missing_binding(paths: &Paths, target: &Name, error: BindingError) -> Box<dyn Error> {
    let record = StateStore::new(&paths.state).target(target).ok().flatten();
    if !matches!(error, BindingError::Unknown { .. }) || record.is_none_or(|record| record.is_removed()) {
        return error.into();
    }
    format!(
        "{error}; restore its binding, which lists its files, then run `idunn down {target}` and this command again"
    )
    .into()
}

/// Asks the daemon to remove a target, and waits for the result.
fn request_removal(state_store: &StateStore, target: &Name) -> Result<()> {
    if !state_store.has_daemon() {
        return Err("removal needs a running daemon: start `idunn serve`".into());
    }
    let (id, submitted_at) = (new_request_id(target)?, now()?);
    let request =
        Request { id: id.clone(), kind: Operation::Remove, requested_by: accounts::caller(), at: submitted_at };
    let submitted = state_store.change::<Box<dyn Error>>(target, |state| {
        let state = state.ok_or("its record has just been removed")?;
        // A queue limit of 1 rejects the removal if another request is waiting.
        Ok(state.submit(request.clone(), 1)?)
    })?;
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while submitted && Instant::now() < deadline {
        match state_store.target(target)?.filter(|state| !state.is_removed()) {
            None => return Ok(()),
            Some(state) if state.has_command(&id) => std::thread::sleep(POLL_INTERVAL),
            Some(_) => {
                return Err(format!("{id} was cancelled, or {target} was deployed again: nothing was removed").into());
            }
        }
    }
    Err(format!("{id} has not finished: see `idunn status {target}`, then run this command again").into())
}

fn confirm(question: &str) -> Result<bool> {
    if !io::stdin().is_terminal() {
        return Err("cannot ask for confirmation, because stdin is not a terminal: pass `--yes`".into());
    }
    print!("{question} [y/N] ");
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Prints a line.
fn print(text: &str) -> Result<()> {
    Ok(writeln!(io::stdout(), "{text}")?)
}

/// Prints the last line of a successful subcommand.
fn report_success(text: &str) -> Result<ExitCode> {
    print(text)?;
    Ok(ExitCode::SUCCESS)
}

fn success_if(condition: bool) -> ExitCode {
    if condition { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
