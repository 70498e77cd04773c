//! The `service` commands, which manage a server as a service of this host.

mod bidder_guide;

use crate::arguments::service::{
    InstallOptions, OptionalRole, RootFlag, ServiceCommand, SwitchFlags, UninstallOptions, UnitsCommand,
};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::serve;
use crate::serve::service::{flags, list_children};
use anyhow::{Context, Result, bail, ensure};
use host::process::HostProcess;
use host::{Installation, Layout, Role, upgrade};
use serde_json::{Value, json};
use std::path::absolute;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Runs a command. The systemd client blocks, so these commands have no async runtime.
pub(crate) fn run(paths: &Paths, output: Format, command: ServiceCommand) -> Result<ExitCode> {
    match command {
        ServiceCommand::Install(options) => install(paths, output, options)?,
        ServiceCommand::Uninstall(options) => uninstall(output, &options)?,
        ServiceCommand::Upgrade(options) => switch(output, &options.switch, |layout, switch_options| {
            upgrade::upgrade(layout, &options.binary, options.sha256, switch_options)
        })?,
        ServiceCommand::Rollback(flags) => switch(output, &flags, upgrade::rollback)?,
        ServiceCommand::Units(command) => return units(output, command),
        ServiceCommand::Run(options) => return crate::serve::service::run(paths, &options),
    }
    Ok(ExitCode::SUCCESS)
}

fn layout(root: &RootFlag, role: Role) -> Result<Layout> {
    Ok(Layout { root: absolute(&root.root).context("invalid --root")?, role })
}

/// Returns all installations, and fails if there are none.
fn installed(root: &RootFlag) -> Result<Vec<Installation>> {
    let mut installations = Vec::new();
    for role in Role::ALL {
        installations.extend(Installation::open(&layout(root, role)?)?);
    }
    let root = root.root.display();
    ensure!(
        !installations.is_empty(),
        "nothing is installed in {root}; run `socialweb-computer service install gateway|bidder`"
    );
    Ok(installations)
}

/// Returns the layout of the named role, or else of the only installed one.
fn select(root: &RootFlag, service: &OptionalRole) -> Result<Layout> {
    if let Some(role) = service.role {
        return layout(root, role);
    }
    match &installed(root)?[..] {
        [only] => Ok(only.layout().clone()),
        _ => bail!("a gateway and a bidder are installed; add `gateway` or `bidder` to the command"),
    }
}

fn to_json(installation: &Installation) -> Value {
    json!({
        "role": installation.layout().role, "manager": installation.manager_kind(), "user": installation.user(),
        "configFile": installation.layout().config_file(), "state": installation.state_dir(),
        "current": installation.current(), "previous": installation.previous(),
    })
}

fn install(paths: &Paths, output: Format, options: InstallOptions) -> Result<()> {
    let layout = layout(&options.root, options.role)?;
    ensure!(layout.role == Role::Bidder || !options.guided, "--guided applies only to a bidder");
    let is_guided = bidder_guide::is_wanted(&options, &layout);
    let settings = options.settings.0;
    ensure!(
        layout.role == Role::Gateway || settings.is_empty(),
        "the flags of `serve` apply only to a gateway; put a bidder's settings into its --config-file"
    );
    let options = host::install::Options {
        config_file: options.config_file,
        manager: options.manager,
        user: options.user,
        state_dir: paths.explicit_state().map(absolute).transpose()?,
        cache_dir: paths.explicit_cache().map(absolute).transpose()?,
        timeout: options.timeout.get(),
    };
    let (installation, restarted) = if is_guided {
        bidder_guide::install(paths, &layout, &options)?
    } else {
        host::install::install_with(&layout, &options, &settings, &flags(layout.role))?
    };
    let next_steps = (layout.role == Role::Bidder && !is_guided).then(|| bidder_guide::next_steps(&installation));
    let mut result = to_json(&installation);
    result["changed"] = restarted.into();
    let confinement = installation.confinement()?;
    result["confinement"] = confinement.clone().into();
    // The installed release may know keys that this program does not.
    let setup = (layout.role == Role::Gateway).then(|| serve::read_setup(paths, &layout.config_file()).ok()?).flatten();
    if let Some(setup) = &setup {
        result["setup"] = serde_json::to_value(setup)?;
    }
    output.print(&result, || {
        let summary =
            if restarted { "is running" } else { "is already running; `service upgrade` changes its release" };
        format!(
            "the {} {summary}\nrelease:        {}\nmanager:        {}\naccount:        {}\nconfiguration:  {}\nstate:          {}\nconfinement:    {}{}",
            layout.role,
            installation.current(),
            installation.manager_kind(),
            installation.user(),
            layout.config_file().display(),
            installation.state_dir().display(),
            describe_confinement(confinement.as_deref()),
            setup.map(|setup| format!("\n\n{setup}")).or(next_steps).unwrap_or_default()
        )
    })
}

fn describe_confinement(name: Option<&str>) -> &str {
    match name {
        Some("dedicated-uid") => "each VM has its own uid and namespaces",
        Some("user-namespace") => "each VM has its own namespaces, and the uid of the service",
        Some("none") => "NONE: a guest that exploits QEMU can read the server's keys; see `host check`",
        Some(other) => other,
        None => "unknown, because the installed release does not report it; run `service upgrade`",
    }
}

fn uninstall(output: Format, options: &UninstallOptions) -> Result<()> {
    let choices = host::uninstall::Options { purge: options.purge, kill_vms: options.kill_vms };
    let outcome = host::uninstall::uninstall(&layout(&options.root, options.role)?, choices, list_children)?;
    output.print(&outcome, || {
        let kept: String = outcome.kept.iter().map(|path| format!("\nkept {}", path.display())).collect();
        format!(
            "the {} {}{kept}",
            options.role,
            if outcome.was_installed { "is uninstalled" } else { "is not installed" }
        )
    })
}

fn switch(
    output: Format,
    flags: &SwitchFlags,
    operation: impl FnOnce(&Layout, upgrade::Options) -> Result<upgrade::Outcome, host::Error>,
) -> Result<()> {
    let layout = select(&flags.root, &flags.service)?;
    // A lost SSH connection must not prevent the undo. The handler stays installed after its runtime has ended.
    crate::block_on(async { Ok(signal(SignalKind::hangup()).map(drop)?) })?;
    let options = upgrade::Options { timeout: flags.timeout.get(), allow_format_change: flags.allow_format_change };
    let outcome = operation(&layout, options)?;
    output.print(&outcome, || {
        let previous = outcome.previous.as_ref().map(|previous| format!("; `service rollback` returns to {previous}"));
        let verb = if outcome.changed { "now runs" } else { "already has" };
        format!("the {} {verb} {}{}", layout.role, outcome.current, previous.unwrap_or_default())
    })
}

fn units(output: Format, command: UnitsCommand) -> Result<ExitCode> {
    let report = |layout: Layout, running: bool| {
        output.print(&json!({"role": layout.role, "running": running}), || {
            format!("the {} is {}", layout.role, if running { "running" } else { "stopped; its VMs keep running" })
        })
    };
    match command {
        UnitsCommand::List(root) => list(output, &installed(&root)?)?,
        UnitsCommand::Audit(root) => return audit(output, &installed(&root)?),
        UnitsCommand::Restart { service, timeout, root } => {
            let layout = select(&root, &service)?;
            upgrade::restart(&layout, timeout.get())?;
            report(layout, true)?;
        }
        UnitsCommand::Stop { service, root } => {
            let layout = select(&root, &service)?;
            Installation::stop(&layout)?;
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
    let objects: Vec<Value> = processes.iter().map(HostProcess::to_object).collect();
    let services: Vec<Value> = installations.iter().map(to_json).collect();
    output.print(&json!({"services": services, "processes": objects}), || {
        let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
        let service_row = |service: &Installation| {
            let (role, previous) = (service.layout().role, or_dash(service.previous().map(ToString::to_string)));
            vec![role.to_string(), service.manager_kind().to_string(), service.current().to_string(), previous]
        };
        let process_row = |process: &HostProcess| {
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
        let role = installation.layout().role;
        for host::audit::Finding { subject, problem } in host::audit::audit(installation, list_children)? {
            passed &= problem.is_none();
            lines.push(match &problem {
                None => format!("ok    {role}: {subject}"),
                Some(problem) => format!("FAIL  {role}: {subject}: {problem}"),
            });
            findings.push(json!({"role": role, "subject": subject, "problem": problem}));
        }
    }
    output.print(&json!({"passed": passed, "findings": findings}), || lines.join("\n"))?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
