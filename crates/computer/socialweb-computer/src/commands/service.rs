//! The `service` commands, which manage a server as a service of this host.

mod backup_guide;
mod bidder_guide;
mod capacity;

use crate::arguments::service::{
    InstallOptions, OptionalRole, RootFlag, ServiceCommand, SwitchFlags, UninstallOptions, UnitsCommand,
};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::serve;
use crate::serve::service::{flags, list_children};
use anyhow::{Context, Result, bail, ensure};
use backup_guide::BackupChoice;
use host::process::ServiceProcess;
use host::{Installation, ServerKind, ServiceId, ServiceLayout, upgrade};
use serde_json::{Value, json};
use std::path::{Path, absolute};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Runs a command. The systemd client blocks, so these commands have no async runtime.
pub(crate) fn run(paths: &Paths, output: Format, command: ServiceCommand) -> Result<ExitCode> {
    match command {
        ServiceCommand::Install(options) => install(paths, output, options)?,
        ServiceCommand::Uninstall(options) => uninstall(output, &options)?,
        ServiceCommand::Upgrade(options) => switch(output, &options.switch, |layout, switch_options| {
            layout.upgrade(&options.binary, options.sha256, switch_options)
        })?,
        ServiceCommand::Rollback(flags) => switch(output, &flags, ServiceLayout::rollback)?,
        ServiceCommand::Units(command) => return units(output, command),
        ServiceCommand::Run(options) => return crate::serve::service::run(paths, &options),
    }
    Ok(ExitCode::SUCCESS)
}

fn layout(root: &RootFlag, id: ServiceId) -> Result<ServiceLayout> {
    Ok(ServiceLayout::new(absolute(&root.root).context("invalid --root")?, id))
}

fn open_all(root: &Path) -> Result<Vec<Installation>> {
    let mut installations = Vec::new();
    for layout in ServiceLayout::list(root)? {
        installations.extend(layout.open()?);
    }
    Ok(installations)
}

fn warn_about_capacity(root: &Path) {
    let warnings = match open_all(root) {
        Ok(installations) => capacity::warnings(&installations),
        Err(error) => vec![format!("cannot add up the capacity of the bidders: {error:#}")],
    };
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}

/// Returns all installations, and fails if there are none.
fn installed(root: &RootFlag) -> Result<Vec<Installation>> {
    let installations = open_all(&absolute(&root.root).context("invalid --root")?)?;
    let root = root.root.display();
    ensure!(
        !installations.is_empty(),
        "nothing is installed in {root}; run `socialweb-computer service install gateway|bidder|requester`"
    );
    Ok(installations)
}

/// Returns the layout of the named service, or else of the only installed one.
fn select(root: &RootFlag, service: &OptionalRole) -> Result<ServiceLayout> {
    if let Some(id) = service.id()? {
        return layout(root, id);
    }
    match &installed(root)?[..] {
        [only] => Ok(only.service().clone()),
        several => {
            let ids: Vec<_> = several.iter().map(|installation| format!("`{}`", installation.service().id)).collect();
            bail!("several services are installed; add {} to the command", ids.join(" or "))
        }
    }
}

fn to_json(installation: &Installation) -> Value {
    let id = &installation.service().id;
    json!({
        "role": id.kind().as_str(), "name": id.name(), "manager": installation.manager_kind(), "user": installation.user(),
        "configFile": installation.service().config_file(), "state": installation.state_dir(),
        "current": installation.current(), "previous": installation.previous(),
    })
}

fn install(paths: &Paths, output: Format, options: InstallOptions) -> Result<()> {
    let (id, mut settings) = options.settings.for_service(&options.role)?;
    let kind = id.kind();
    let layout = layout(&options.root, id)?;
    ensure!(kind == ServerKind::Bidder || !options.guided, "--guided applies only to a bidder");
    let is_guided = bidder_guide::is_wanted(&options, &layout, &settings);
    if kind == ServerKind::Bidder
        && let Some(value) = std::env::var_os(bidder_guide::JOIN_VARIABLE)
    {
        bidder_guide::add_join_variable(&mut settings, &value)?;
    }
    let is_gateway = kind == ServerKind::Gateway;
    ensure!(is_gateway || !options.no_backups, "--no-backups applies only to a gateway");
    let backups = if is_gateway { Some(BackupChoice::get(&options, &layout, &mut settings)?) } else { None };
    let mut options = host::install::Options {
        config_file: options.config_file,
        manager: options.manager,
        user: options.user,
        state_dir: paths.explicit_state().map(absolute).transpose()?,
        cache_dir: paths.explicit_cache().map(absolute).transpose()?,
        timeout: options.timeout.get(),
        ..host::install::Options::default()
    };
    if let Some(backups) = &backups {
        backups.grant_access(&mut options);
    }
    let was_restored = host::is_restored(options.state_dir.as_ref().unwrap_or(&layout.default_state_dir()));
    let (installation, restarted) = if is_guided {
        bidder_guide::install(paths, &layout, &options, settings)?
    } else {
        layout.install(&options, &settings, &flags(kind))?
    };
    warn_about_capacity(&layout.root);
    let next_steps = match kind {
        ServerKind::Bidder if !is_guided => Some(bidder_guide::next_steps(&installation)),
        ServerKind::Requester => Some(requester_steps(&installation)),
        _ => None,
    };
    let mut result = to_json(&installation);
    result["changed"] = restarted.into();
    let confinement = if kind.runs_vms() { installation.confinement()? } else { None };
    result["confinement"] = confinement.clone().into();
    // The installed release may know keys that this program does not.
    let setup = (layout.id.kind() == ServerKind::Gateway)
        .then(|| serve::read_setup(paths, &layout.config_file()).ok()?)
        .flatten();
    if let Some(setup) = &setup {
        result["setup"] = serde_json::to_value(setup)?;
    }
    output.print(&result, || {
        let summary =
            if restarted { "is running" } else { "is already running; `service upgrade` changes its release" };
        format!(
            "the {} {summary}\nrelease:        {}\nmanager:        {}\naccount:        {}\nconfiguration:  {}\nstate:          {}\nconfinement:    {}{}",
            layout.id,
            installation.current(),
            installation.manager_kind(),
            installation.user(),
            layout.config_file().display(),
            installation.state_dir().display(),
            if kind.runs_vms() { describe_confinement(confinement.as_deref()) } else { "it runs no VMs on this host" },
            setup.map(|setup| format!("\n\n{setup}")).or(next_steps).unwrap_or_default()
        )
    })?;
    match backups {
        Some(backups) => backups.finish(&paths.with_state(installation.state_dir().to_owned()), was_restored),
        None => Ok(()),
    }
}

fn requester_steps(installation: &Installation) -> String {
    let command = format!("socialweb-computer --state {}", installation.state_dir().display());
    let mut steps = Vec::new();
    if !bidder_guide::read_config(&installation.service().config_file()).contains_key("password-file") {
        steps.push(format!("sign in:      {command} requester sign-in"));
    }
    steps.push(format!("use kubectl:  {command} requester kubeconfig"));
    steps.push(format!("rent a VM:    {command} vm run --requester"));
    format!("\n\nnext steps\n  {}", steps.join("\n  "))
}

fn describe_confinement(name: Option<&str>) -> &str {
    match name {
        Some("dedicated-uid") => "each VM has its own uid and namespaces",
        Some("user-namespace") => "each VM has its own namespaces, and the uid of the service",
        Some("none") => "NONE: a guest that exploits QEMU can read the server's keys; see `host check`",
        Some(other) => other,
        None => "unknown; see `host check`",
    }
}

fn uninstall(output: Format, options: &UninstallOptions) -> Result<()> {
    let choices = host::uninstall::Options { purge: options.purge, kill_vms: options.kill_vms };
    let layout = layout(&options.root, options.service.id()?)?;
    let release_rentals = |state_dir: &Path| {
        if layout.id.kind() != ServerKind::Requester {
            return Ok(());
        }
        let result = crate::block_on(super::requester::prepare_uninstall(state_dir, choices));
        result.map_err(|error| host::Error::Refused(format!("{error:#}")))
    };
    let outcome = layout.uninstall(release_rentals, choices, list_children)?;
    output.print(&outcome, || {
        let kept: String = outcome.kept.iter().map(|path| format!("\nkept {}", path.display())).collect();
        format!("the {} {}{kept}", layout.id, if outcome.was_installed { "is uninstalled" } else { "is not installed" })
    })
}

fn switch(
    output: Format,
    flags: &SwitchFlags,
    operation: impl FnOnce(&ServiceLayout, upgrade::Options) -> Result<upgrade::Outcome, host::Error>,
) -> Result<()> {
    let layout = select(&flags.root, &flags.service)?;
    // A lost SSH connection must not prevent the undo. The handler stays installed after its runtime has ended.
    crate::block_on(async { Ok(signal(SignalKind::hangup()).map(drop)?) })?;
    let options = upgrade::Options { timeout: flags.timeout.get(), allow_format_change: flags.allow_format_change };
    let outcome = operation(&layout, options)?;
    if layout.id.kind() == ServerKind::Gateway
        && let Ok(Some(installation)) = layout.open()
        && installation.has_lost_client_downloads()
    {
        eprintln!(
            "warning: this release has no client for /download; upgrade with the program in a package's bin directory, \
             or copy the client's archives to {}",
            installation.state_dir().join("downloads").display()
        );
    }
    output.print(&outcome, || {
        let previous = outcome.previous.as_ref().map(|previous| format!("; `service rollback` returns to {previous}"));
        let verb = if outcome.changed { "now runs" } else { "already has" };
        format!("the {} {verb} {}{}", layout.id, outcome.current, previous.unwrap_or_default())
    })
}

fn units(output: Format, command: UnitsCommand) -> Result<ExitCode> {
    let report = |layout: ServiceLayout, running: bool| {
        output.print(&json!({"role": layout.id.kind().as_str(), "name": layout.id.name(), "running": running}), || {
            format!("the {} is {}", layout.id, if running { "running" } else { "stopped; its VMs keep running" })
        })
    };
    match command {
        UnitsCommand::List(root) => {
            list(output, &installed(&root)?)?;
            warn_about_capacity(&absolute(&root.root)?);
        }
        UnitsCommand::Audit(root) => return audit(output, &installed(&root)?),
        UnitsCommand::Restart { service, timeout, root } => {
            let layout = select(&root, &service)?;
            layout.restart(timeout.get())?;
            warn_about_capacity(&layout.root);
            report(layout, true)?;
        }
        UnitsCommand::Stop { service, root } => {
            let layout = select(&root, &service)?;
            layout.stop()?;
            report(layout, false)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(output: Format, installations: &[Installation]) -> Result<()> {
    let mut processes = Vec::new();
    for installation in installations {
        processes.extend(host::process::list(installation, list_children)?);
    }
    let objects: Vec<Value> = processes.iter().map(ServiceProcess::to_object).collect();
    let services: Vec<Value> = installations.iter().map(to_json).collect();
    output.print(&json!({"services": services, "processes": objects}), || {
        let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
        let service_row = |service: &Installation| {
            let id = &service.service().id;
            let previous = or_dash(service.previous().map(ToString::to_string));
            vec![id.to_string(), service.manager_kind().to_string(), service.current().to_string(), previous]
        };
        let process_row = |process: &ServiceProcess| {
            let pid = or_dash(process.pid.map(|pid| pid.to_string()));
            let executable = or_dash(process.executable.as_ref().map(|path| path.display().to_string()));
            vec![process.name.clone(), format!("{:?}", process.phase), pid, executable]
        };
        format!(
            "{}\n{}",
            table(
                &["SERVICE", "MANAGER", "RELEASE", "PREVIOUS"],
                &installations.iter().map(service_row).collect::<Vec<_>>()
            ),
            table(&["PROCESS", "PHASE", "PID", "EXECUTABLE"], &processes.iter().map(process_row).collect::<Vec<_>>())
        )
    })
}

fn audit(output: Format, installations: &[Installation]) -> Result<ExitCode> {
    let (mut findings, mut lines, mut passed) = (Vec::new(), Vec::new(), true);
    for installation in installations {
        let id = &installation.service().id;
        for host::audit::Finding { subject, problem } in host::audit::audit(installation, list_children)? {
            passed &= problem.is_none();
            lines.push(match &problem {
                None => format!("ok    {id}: {subject}"),
                Some(problem) => format!("FAIL  {id}: {subject}: {problem}"),
            });
            findings
                .push(json!({"role": id.kind().as_str(), "name": id.name(), "subject": subject, "problem": problem}));
        }
    }
    output.print(&json!({"passed": passed, "findings": findings}), || lines.join("\n"))?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
