//! Creates a machine: its files, its network links and its QEMU process.
//!
//! A machine is the VM of one node. It either boots or is restored from a *template*, a snapshot of a booted VM. Its
//! seed image holds the boot configuration, and its join drive holds the token for joining the cluster. Its network
//! cards are sockets to the *network process*, a helper that acts as the cluster's NAT, and to the cluster's switch.
//! The `Record` is the state file from which a restarted control plane finds the processes.

use crate::guest::{self, EGRESS_RULES_FILE, Hardware, RECORD_FILE};
use crate::machine::now_ms;
use crate::network::egress::Rule;
use crate::network::{self, Links};
use crate::prepared::BootFiles;
use crate::qemu::Memory;
use crate::record::{Record, Timings};
use crate::suspension::Setup;
use crate::template::{self, Template};
use crate::vmm::{self, LogWriters};
use crate::{Error, HostOptions, files, seed};
use compute_api::NodeRequest;
use os_linux::process::{Process, ProcessId};
use std::net::SocketAddrV4;
use std::path::Path;

/// The parameters of a new machine.
#[derive(Clone, Debug)]
pub(crate) struct LaunchSpec {
    pub request: NodeRequest,
    pub hardware: Hardware,
    pub boot_files: BootFiles,
    /// The snapshot to restore. Without one the machine boots.
    pub template: Option<Template>,
    /// When the machine was requested, in milliseconds since the Unix epoch.
    pub requested_ms: u64,
}

impl LaunchSpec {
    /// Starts the machine in `dir`. The caller saves the returned record, or releases the machine after an error.
    pub(crate) fn run(
        &self,
        dir: &Path,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        let Self { request, hardware, boot_files, template, requested_ms } = self;
        let seed = seed::Seed::build(request, options)?;
        let join_drive = seed::build_join_drive(request)?;
        let mut record = Record::new(Timings { requested_ms: *requested_ms, ..Timings::default() })?;
        record.from_snapshot = template.is_some();
        let links = create_dir_and_links(dir, &record, &seed.required_endpoints, options)?;
        if let Some(pod_cidr) = seed::pod_cidr(request)? {
            network::store_pod_cidr(dir, pod_cidr)?;
        }
        Setup::store(dir, *hardware, boot_files, &seed, options)?;

        let start_vmm = |links| {
            guest::write_drives(dir, &seed.image, &join_drive)?;
            match template {
                Some(template) => template.copy_disk_to(dir)?,
                None => guest::create_disk(dir, hardware.disk_mib)?,
            }
            let memory =
                template.as_ref().map_or(Memory::Anonymous, |template| Memory::Snapshot(template.memory_file.clone()));
            record.timings.started_ms = Some(now_ms());
            let guest = guest::node_vm_config(dir, *hardware, memory, boot_files, options);
            let process = vmm::start(dir, guest, links, log_writers, options)?;
            if let Some(template) = template {
                template::load(template, dir, options).inspect_err(|_| kill(&process, options))?;
            }
            Ok::<_, Error>(process)
        };
        let (process, network_process) = start_processes(&request.id.0, &seed.network_name, links, start_vmm, options)?;
        if template.is_some() {
            // The network drops the frames of a guest that it has only partly connected.
            template::resume(dir, options).inspect_err(|_| kill(&process, options))?;
        }
        (record.process, record.network_process) = (Some(process.id().into()), Some(network_process.into()));
        Ok((record, process))
    }
}

/// Starts a machine's VMM, and meanwhile connects its links to the network process. Returns both processes.
pub(crate) fn start_processes<E: From<Error>>(
    machine_id: &str,
    network_name: &str,
    (vmm_links, network_links): (Links, Links),
    start_vmm: impl FnOnce(Links) -> Result<Process, E>,
    options: &HostOptions,
) -> Result<(Process, ProcessId), E> {
    let (process, network_process) = std::thread::scope(|scope| {
        let network_thread = scope.spawn(|| network::connect(options, network_name, machine_id, network_links));
        (start_vmm(vmm_links), network_thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let process = process?;
    let network_process = network_process.inspect_err(|_| kill(&process, options))?;
    Ok((process, network_process))
}

/// Kills a VMM that has nothing to flush. The caller then cleans up the machine, which reports an error if the process
/// is still running.
pub(crate) fn kill(process: &Process, options: &HostOptions) {
    let _ = process.kill();
    let _ = process.wait_ended(options.release_timeout);
    let _ = process.reap();
}

/// Creates a machine's directory with its record, and its network links, which may reach `required_endpoints`. Returns
/// the VMM's ends of the links and the network process's ends.
pub(crate) fn create_dir_and_links(
    dir: &Path,
    record: &Record,
    required_endpoints: &[SocketAddrV4],
    options: &HostOptions,
) -> Result<(Links, Links), Error> {
    files::create_dir(dir)?;
    record.write(&dir.join(RECORD_FILE))?;
    create_links(dir, required_endpoints, options)
}

/// Creates the network links of the machine in `dir`, and lists their egress rules there.
pub(crate) fn create_links(
    dir: &Path,
    required_endpoints: &[SocketAddrV4],
    options: &HostOptions,
) -> Result<(Links, Links), Error> {
    let rules = list_egress_rules(dir, required_endpoints, options)?;
    Links::pair(&rules).map_err(Error::file("create the network links of", dir))
}

/// Returns the egress rules of the machine in `dir`, and lists them there.
pub(crate) fn list_egress_rules(
    dir: &Path,
    required_endpoints: &[SocketAddrV4],
    options: &HostOptions,
) -> Result<Vec<Rule>, Error> {
    let rules = network::egress_rules(options, required_endpoints)?;
    let rules_text: String = rules.iter().map(|rule| format!("{rule}\n")).collect();
    std::fs::write(dir.join(EGRESS_RULES_FILE), rules_text).map_err(Error::file("write the egress rules in", dir))?;
    Ok(rules)
}
