//! `service run`: runs a server from a configuration file. An installed service runs this command.

use super::{bidder, config_file, requester, server_config};
use crate::arguments::ServeOptions;
use crate::arguments::bidder::{BidderOptions, StateDirFlag};
use crate::arguments::requester::RequesterOptions;
use crate::arguments::service::RunServiceOptions;
use crate::arguments::vault::OPENBAO_DIRECTORY;
use crate::paths::Paths;
use crate::{kubeconfig, output};
use anyhow::{Context, Result};
use clap::{Args, FromArgMatches};
use host::process::{Child, ProcessType};
use host::{BuildInfo, ServerKind, ServiceId, vm_resources};
use server_base::encryption;
use std::path::Path;
use std::process::ExitCode;

/// The format in which this build writes the state directory. Release 0.1.0 wrote format 1, and format 2 encrypts the
/// store. Increase it when the previous release can no longer use what this build has written: `service upgrade` and
/// `service rollback` compare it.
const STATE_FORMAT: u32 = 2;

/// Runs the command.
pub(crate) fn run(paths: &Paths, options: &RunServiceOptions) -> Result<ExitCode> {
    super::withhold_capabilities_from_children();
    let id = &options.service.id()?;
    let delegation = microvm::Delegation {
        user_namespace: Some(vm_resources::delegated_user_namespace(id)),
        cgroup: Some(vm_resources::delegated_cgroup(id)),
    };
    delegation.apply();
    let has_explicit_state = paths.explicit_state().is_some();
    // The default state directory may belong to `serve`, which says nothing about a bidder's file.
    let uses_bidder_default = id.kind() == ServerKind::Bidder && options.check && !has_explicit_state;
    let paths =
        if uses_bidder_default { StateDirFlag::default().apply(paths)? } else { paths.clone() }.to_absolute()?;
    let file = std::path::absolute(&options.config_file)?;
    let keys = config_file::read(&file, id.kind())?;
    match id.kind() {
        ServerKind::Gateway => {
            let flags = ServeOptions::from_arg_matches(&config_file::load(&file, &keys, &[])?)?;
            if options.check {
                let config = server_config(&paths, flags)?;
                config.validate()?;
                // The server checks the format of an external store when it starts.
                if config.storage.url.is_some() {
                    return print_build();
                }
                return check(&paths, config.storage.key_file.as_deref());
            }
            // Best effort: `SCHED_BATCH` keeps woken controllers from preempting request handlers.
            let _ = os_linux::sched::set_batch_policy();
            crate::block_on(with_mirror(&paths, id, super::run(&paths, flags.into())))
        }
        ServerKind::Bidder => {
            let state_flag = format!("--state-dir={}", paths.state()?.display());
            let flags = BidderOptions::from_arg_matches(&config_file::load(&file, &keys, &[state_flag])?)?;
            if options.check {
                let config = bidder::bidder_config(&paths, flags)?;
                config.validate()?;
                return check(&paths, config.key_file.as_deref());
            }
            crate::block_on(with_mirror(&paths, id, bidder::run(&paths, flags)))
        }
        ServerKind::Requester => {
            let flags = RequesterOptions::from_arg_matches(&config_file::load(&file, &keys, &[])?)?;
            let paths = if has_explicit_state { paths } else { paths.with_state(requester::state_dir(&paths)?) };
            let config = requester::config(paths.state()?, flags)?;
            if options.check {
                config.validate()?;
                return check(&paths, config.key_file.as_deref());
            }
            crate::block_on(with_mirror(&paths, id, requester::run(config)))
        }
    }
}

/// Returns the flags of a server, which are the keys of its configuration file.
pub(crate) fn flags(kind: ServerKind) -> clap::Command {
    match kind {
        ServerKind::Gateway => ServeOptions::augment_args(clap::Command::new("serve")),
        ServerKind::Bidder => BidderOptions::augment_args(clap::Command::new("bidder run")),
        ServerKind::Requester => RequesterOptions::augment_args(clap::Command::new("requester run")),
    }
}

/// Lists the QEMU and OpenBao processes of a server.
pub(crate) fn list_children(state_dir: &Path) -> std::io::Result<Vec<Child>> {
    let mut children = list_qemu_processes(state_dir)?;
    if let Some((id, expected_executable)) = vault_openbao::find_server(&state_dir.join(OPENBAO_DIRECTORY))? {
        children.push(Child { kind: ProcessType::Server, name: "openbao".to_owned(), id, expected_executable });
    }
    Ok(children)
}

fn list_qemu_processes(state_dir: &Path) -> std::io::Result<Vec<Child>> {
    let microvm::Inventory { machines, networks, switches, qemu, firecrackers, .. } =
        microvm::Inventory::read(state_dir)?;
    let machines = machines.into_iter().map(|process| (ProcessType::Vm, process));
    let networks = networks.into_iter().map(|process| (ProcessType::Network, process));
    let to_child = |(kind, (name, id))| {
        let expected_executable = firecrackers.get(&name).unwrap_or(&qemu).clone();
        Child { kind, name, id, expected_executable }
    };
    // A switch keeps its release across an upgrade, so no other file is expected of it.
    let switches = switches.into_iter().map(|(name, id)| {
        let expected_executable = format!("/proc/{}/exe", id.pid).into();
        Child { kind: ProcessType::Network, name, id, expected_executable }
    });
    Ok(machines.chain(networks).map(to_child).chain(switches).collect())
}

/// Checks the header of the store and its key without opening it, because the running server holds its lock.
fn check(paths: &Paths, key_file: Option<&Path>) -> Result<ExitCode> {
    let state_dir = paths.state()?;
    let status = encryption::settings(&state_dir, key_file).status().map_err(encryption::with_hint);
    status.with_context(|| format!("this build cannot open the store in {}", state_dir.display()))?;
    print_build()
}

fn print_build() -> Result<ExitCode> {
    let build = BuildInfo { version: env!("CARGO_PKG_VERSION").to_owned(), state_format: STATE_FORMAT };
    let mut report = serde_json::to_value(build)?;
    report["confinement"] = microvm::Confinement::probe().ok().map(microvm::Confinement::name).into();
    // `service upgrade` and `service rollback` refuse a gateway without these fields.
    report["privateClusters"] = true.into();
    report["isolatedClusters"] = true.into();
    output::write_line(&report.to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a server, and publishes its HostProcess objects meanwhile.
async fn with_mirror(
    paths: &Paths,
    id: &ServiceId,
    server: impl Future<Output = Result<ExitCode>>,
) -> Result<ExitCode> {
    let admin_kubeconfig = paths.admin_kubeconfig()?;
    let connect = move || Ok(kubeconfig::client(&admin_kubeconfig)?);
    // The vault's controller publishes the OpenBao process, also for a server that is not installed.
    let mirror = host::mirror::run(id.clone(), paths.state()?, list_qemu_processes, connect);
    let mirror = runtime::spawn(async move {
        tokio::select! {
            _ = mirror => {}
            () = socket_handover::successor::released() => {}
        }
    });
    let result = Box::pin(server).await;
    mirror.abort();
    result
}
