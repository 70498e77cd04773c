//! `idunn-provision`: what operators and stewards do by hand, each with their own rights.

use super::{Item, Standing, drivers, identity, items, removal};
use crate::accounts;
use crate::binding::{Binding, WorkloadDriver};
use crate::bindings::{BindingError, Bindings, this_node};
use crate::cli::arguments::Host;
use crate::document::Document;
use crate::document::text::{Login, Word};
use crate::incarnation::command_for;
use crate::paths::Paths;
use crate::service::{Drivers, now};
use crate::stops::{self, Scope, StopFile};
use crate::store::Control;
use clap::{Args, Parser, Subcommand, ValueEnum};
use idunn_promotion::{Kind, Reading, Request, Stop};
use idunn_runtime::{Name, Role, SigningKey, TrustAnchor, unix_millis};
use std::error::Error;
use std::io::{self, BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long the daemon may take to let go of a target that is down.
const LETTING_GO: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// Prepares this host for Idunn's targets, and stops their deployments and restarts.
#[derive(Debug, Parser)]
#[command(name = "idunn-provision", version, arg_required_else_help = true)]
pub struct Arguments {
    /// Directory below which `etc/idunn` with the bindings is; what these name stays where they say, as in `/srv`
    #[arg(long, global = true, env = "IDUNN_ROOT", default_value = "/", value_name = "DIRECTORY")]
    root: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show what the binding of a target takes for granted on this host, and make what is missing
    ///
    /// Nothing that is there is changed. Ends with 0 when all is there.
    Target {
        /// The target
        target: Name,
        /// Only show it
        #[arg(long)]
        dry_run: bool,
        /// Do not ask
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
        /// What drivers find on this host.
        #[command(flatten)]
        host: Host,
    },
    /// Show what is left of a target that is down, and remove it
    ///
    /// Its binding and your own secrets stay, and its state unless you say otherwise.
    Remove {
        /// The target
        target: Name,
        /// Remove the state of the service, too: what it wrote is lost then
        #[arg(long)]
        state: bool,
        /// Only show it
        #[arg(long)]
        dry_run: bool,
        /// Do not ask
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
    },
    /// Make a signing key in a new file that only you can read, and print its identity
    Enroll(Key),
    /// Write the anchor by which Idunn knows a service's key into a new file
    Export {
        /// The service's key.
        #[arg(long, value_name = "FILE")]
        private_store: PathBuf,
        /// Where the anchor goes.
        #[arg(long, value_name = "FILE")]
        public_anchor: PathBuf,
        /// The service
        #[arg(long, value_name = "NAME")]
        target: Name,
        /// What it is called among all hosts; the target's name if absent
        #[arg(long, value_name = "NAME")]
        runtime_id: Option<Name>,
    },
    /// Stop deployments of a target before their next step that cannot be taken back
    DeploymentBrakeEngage(Engage),
    /// Let deployments of a target go on
    DeploymentBrakeClear(Clear),
    /// Say who stops deployments of a target, and why; ends with 1 if somebody does
    DeploymentBrakeStatus(Status),
    /// Stop restarts of a target that ended by itself
    LifecycleBrakeEngage(Engage),
    /// Let a target be restarted again
    LifecycleBrakeRelease(Clear),
    /// Say who stops restarts of a target, and why; ends with 1 if somebody does
    LifecycleBrakeStatus(Status),
}

#[derive(Debug, Args)]
struct Key {
    /// Whose key it is
    #[arg(long, value_enum, default_value_t)]
    role: KeyRole,
    /// Where the key goes
    #[arg(long, value_name = "FILE")]
    private_store: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum KeyRole {
    /// A service's
    #[default]
    Service,
    /// Idunn's own
    Idunn,
    /// Odin's
    Odin,
}

/// Which stop is meant: your own one of a target, or a file.
#[derive(Debug, Args)]
struct Which {
    /// The target, whose binding names your stop
    #[arg(required_unless_present = "store", conflicts_with = "store")]
    target: Option<Name>,
    /// The stop's file, if you cannot read the binding
    #[arg(long, value_name = "FILE", requires = "runtime_id")]
    store: Option<PathBuf>,
    /// What the target's service is called among all hosts
    #[arg(long, value_name = "NAME", requires = "store")]
    runtime_id: Option<Name>,
}

#[derive(Debug, Args)]
struct Engage {
    #[command(flatten)]
    which: Which,
    /// Why, for whoever waits
    #[arg(long)]
    reason: Word,
}

#[derive(Debug, Args)]
struct Clear {
    #[command(flatten)]
    which: Which,
    /// Why, for the record
    #[arg(long)]
    reason: Option<Word>,
}

#[derive(Debug, Args)]
struct Status {
    #[command(flatten)]
    which: Which,
    /// Whose the file must be; yours if absent
    #[arg(long, value_name = "LOGIN", requires = "store")]
    owner_user: Option<Login>,
}

/// Runs `idunn-provision` with these arguments.
#[must_use]
pub fn run(arguments: Arguments) -> ExitCode {
    // What is made here gets the modes that it is shown with.
    rustix::process::umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
    match dispatch(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {}", runtime::error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Answers whether all is as the caller would have it.
pub(super) fn dispatch(Arguments { root, command }: &Arguments) -> Result<bool> {
    let paths = Paths::below(root);
    let bindings = Bindings::new(paths.bindings(), this_node());
    match command {
        Command::Target { target, dry_run, yes, host } => {
            let binding = bindings.of(target)?;
            provision(&binding, &host.drivers(paths)?, *dry_run, *yes)
        }
        Command::Remove { target, state, dry_run, yes } => {
            let binding = bindings.of(target).map_err(|error| without_binding(&paths, target, error))?;
            remove(&paths, &binding, *state, *dry_run, *yes)
        }
        Command::Enroll(Key { role, private_store }) => {
            let role = match role {
                KeyRole::Service => Role::Service,
                KeyRole::Idunn => Role::Idunn,
                KeyRole::Odin => Role::Odin,
            };
            say(&SigningKey::create(private_store, role)?.id().to_string())
        }
        Command::Export { private_store, public_anchor, target, runtime_id } => {
            let key = SigningKey::open(private_store, Role::Service)?;
            let runtime = runtime_id.as_ref().unwrap_or(target);
            let anchor = TrustAnchor::for_presence(target.clone(), runtime.clone(), key.public_key(), unix_millis());
            identity::write(public_anchor, &anchor)?;
            say(&format!("{} vouches for {}", public_anchor.display(), key.id()))
        }
        Command::DeploymentBrakeEngage(Engage { which, reason }) => {
            which.own(&bindings, Scope::Deployment)?.engage(&accounts::caller(), reason.as_str())?;
            say("Deployments wait from their next step on that cannot be taken back.")
        }
        Command::LifecycleBrakeEngage(Engage { which, reason }) => {
            which.own(&bindings, Scope::Restart)?.engage(&accounts::caller(), reason.as_str())?;
            say("If the service ends, it stays down until this is released.")
        }
        Command::DeploymentBrakeClear(clear) => clear.run(&bindings, Scope::Deployment),
        Command::LifecycleBrakeRelease(clear) => clear.run(&bindings, Scope::Restart),
        Command::DeploymentBrakeStatus(status) => status.run(&bindings, Scope::Deployment),
        Command::LifecycleBrakeStatus(status) => status.run(&bindings, Scope::Restart),
    }
}

impl Which {
    /// The stop that the caller may change.
    fn own(&self, bindings: &Bindings, scope: Scope) -> Result<StopFile> {
        if let (Some(store), Some(runtime)) = (&self.store, &self.runtime_id) {
            return Ok(StopFile::new(store, scope, runtime.clone()));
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
        Ok(StopFile::new(path.as_path(), scope, binding.runtime_id().clone()))
    }
}

impl Clear {
    fn run(&self, bindings: &Bindings, scope: Scope) -> Result<bool> {
        let reason = self.reason.as_ref().map(Word::as_str).unwrap_or_default();
        if let Some(aside) = self.which.own(bindings, scope)?.clear(&accounts::caller(), reason)? {
            say(&format!("What was there could not be judged, and is now {}.", aside.display()))?;
        }
        say("It is clear.")
    }
}

impl Status {
    fn run(&self, bindings: &Bindings, scope: Scope) -> Result<bool> {
        if let Some(target) = &self.which.target {
            let binding = bindings.of(target)?;
            let stops = match scope {
                Scope::Deployment => stops::deployment(&binding),
                Scope::Restart => vec![stops::lifecycle(&binding)],
            };
            for stop in &stops {
                say(&stop.to_string())?;
                if !stop.admits() {
                    say(&format!("  try: {}", stop.clear))?;
                }
            }
            return Ok(stops.iter().all(Stop::admits));
        }
        let owner = match &self.owner_user {
            None => rustix::process::geteuid().as_raw(),
            Some(login) => accounts::user(login.as_str())?.ok_or_else(|| format!("there is no user {login}"))?.0,
        };
        let reading = self.which.own(bindings, scope)?.read(&[owner]);
        say(&match &reading {
            Reading::Absent => "absent".to_owned(),
            Reading::Clear => "clear".to_owned(),
            Reading::Engaged { by, reason } => format!("engaged by {by}: {reason}"),
            Reading::Unreadable(why) => format!("unreadable, which holds: {why}"),
        })?;
        Ok(matches!(reading, Reading::Absent | Reading::Clear))
    }
}

fn provision(binding: &Binding, drivers: &Drivers, dry_run: bool, yes: bool) -> Result<bool> {
    let (target, mut items) = (&binding.target, items(binding));
    items.extend(drivers::items(binding, drivers));
    let found: Vec<(Item, Standing)> = items.into_iter().map(|item| (item.clone(), item.look())).collect();
    for (item, standing) in &found {
        match standing {
            Standing::There => say(&format!("there    {item}")),
            Standing::Missing => say(&format!("missing  {item}")),
            Standing::Weak(why) => say(&format!("notice   {item}\n         {why}")),
            Standing::Wrong(why) => say(&format!("wrong    {item}\n         {why}")),
        }?;
    }
    let wrong = found.iter().filter(|(_, standing)| matches!(standing, Standing::Wrong(_))).count();
    let missing: Vec<&Item> =
        found.iter().filter(|(_, standing)| *standing == Standing::Missing).map(|(item, _)| item).collect();
    if !missing.is_empty() {
        if dry_run || !yes && !agreed("Make what is missing?")? {
            say("Nothing was changed.")?;
            return Ok(false);
        }
        for item in missing {
            item.make().map_err(|why| format!("cannot make {item}: {why}"))?;
            say(&format!("made     {item}"))?;
        }
    }
    let workload = &binding.workload;
    let is_service = workload.driver != WorkloadDriver::StaticRelease;
    let stateless = is_service && workload.state_group.is_none() && workload.state_root.is_none();
    let only = if stateless { "; if its recipe declares state, name a `workload.state_group` first" } else { "" };
    match wrong {
        0 => say(&format!("{target} can be deployed: `idunn up {target}`{only}")),
        _ => say("What is wrong is for you to mend; then run this again.").map(|_| false),
    }
}

fn remove(paths: &Paths, binding: &Document<Binding>, state_too: bool, dry_run: bool, yes: bool) -> Result<bool> {
    let target = &binding.target;
    let control = Control::new(&paths.state);
    if let Some(known) = control.target(target)? {
        known.check_removal()?;
    }
    crate::bindings::check_against_running(binding, &control, &crate::store::Releases::new(&paths.state))?;
    let (mut remains, state) = (removal::remains(binding, paths)?, removal::state(binding)?);
    for state in state {
        match state_too {
            true => remains.push(state),
            false => drop(say(&format!("stays    {state}: `--state` removes it, too"))?),
        }
    }
    for earlier in removal::elsewhere(binding, paths)? {
        say(&format!(
            "stays    {earlier}: an earlier binding named it; it is yours to remove if nobody else needs it"
        ))?;
    }
    if let Some(group) = &binding.workload.state_group {
        say(&format!("stays    group {group}: `groupdel {group}` if nobody else needs it"))?;
    }
    remains.iter().try_for_each(|remains| say(&format!("remove   {remains}")).map(drop))?;
    if dry_run || !yes && !agreed("Remove this? It cannot be brought back.")? {
        say("Nothing was changed.")?;
        return Ok(false);
    }
    // While somebody thought about the answer, others may have brought it up again.
    if let Some(now) = control.target(target)? {
        now.check_removal()?;
        if !now.is_removed() {
            forget(&control, target)?;
        }
    }
    for remains in &remains {
        remains.remove(binding).map_err(|why| format!("cannot remove {remains}: {why}"))?;
    }
    say(&format!("{target} is removed. {} is yours to remove.", binding.name()))
}

/// Only its binding says what belongs to a target, also to one that is still there when the binding is gone.
fn without_binding(paths: &Paths, target: &Name, error: BindingError) -> Box<dyn Error> {
    let known = Control::new(&paths.state).target(target).ok().flatten();
    if !matches!(error, BindingError::Unknown { .. }) || known.is_none_or(|known| known.is_removed()) {
        return error.into();
    }
    format!(
        "{error}; bring its binding back, which says what belongs to it, run `idunn down {target}`, then this again"
    )
    .into()
}

/// Has the daemon end what it still has of a target, and waits for that.
fn forget(control: &Control, target: &Name) -> Result<()> {
    if !control.is_claimed() {
        return Err("no daemon runs that could let go of it: start `idunn serve`".into());
    }
    let (id, at) = (command_for(target)?, now()?);
    let request = Request { id: id.clone(), kind: Kind::Remove, by: accounts::caller(), at };
    let asked = control.change::<Box<dyn Error>>(target, |state| {
        let state = state.ok_or("its record has just been removed")?;
        Ok(state.submit(request.clone(), 1)?)
    })?;
    let deadline = Instant::now() + LETTING_GO;
    while asked && Instant::now() < deadline {
        match control.target(target)?.filter(|state| !state.is_removed()) {
            None => return Ok(()),
            Some(state) if state.knows(&id) => std::thread::sleep(PAUSE),
            Some(_) => return Err(format!("{id} was called off, or {target} is used again: nothing is removed").into()),
        }
    }
    Err(format!("{id} is not over yet: `idunn status {target}` says what it waits for; then run this again").into())
}

fn agreed(question: &str) -> Result<bool> {
    if !io::stdin().is_terminal() {
        return Err("nobody is there to be asked: say `--yes` to have it done".into());
    }
    print!("{question} [y/N] ");
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

fn say(text: &str) -> Result<bool> {
    writeln!(io::stdout(), "{text}")?;
    Ok(true)
}
