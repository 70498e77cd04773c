//! Creates a machine: its files, its network links and its QEMU process.

use crate::guest::{self, Hardware, RECORD};
use crate::machine::now_ms;
use crate::network::{self, Links};
use crate::prepared::Prepared;
use crate::qemu::Memory;
use crate::record::{Record, Timings};
use crate::template::{self, Template};
use crate::vmm::{self, LogWriters};
use crate::{Error, HostOptions, files, seed};
use compute_api::NodeRequest;
use os_linux::process::{self, Process};
use std::path::Path;

/// Lists the machine's egress rules for the operator.
const EGRESS_RULES: &str = "egress.rules";

/// Everything that determines a new machine.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    pub request: NodeRequest,
    pub hardware: Hardware,
    pub prepared: Prepared,
    /// The snapshot to restore. Without one the machine boots.
    pub template: Option<Template>,
    pub requested_ms: u64,
}

impl Launch {
    /// Starts the machine in `dir`. The caller saves the returned record, or releases the machine after an error.
    pub(crate) fn run(
        &self,
        dir: &Path,
        logs: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        let Self { request, hardware, prepared, template, requested_ms } = self;
        let config = seed::boot_config(request, options)?;
        let seed_image = seed::image(request, &config)?;
        let join_drive = seed::join_drive(request)?;
        let boot_id = process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?;
        let rules = network::egress_rules(options, &network::required_endpoints(&config))?;
        let (vmm_links, network_links) =
            Links::pair(&rules).map_err(Error::file("create the network links of", dir))?;

        files::create_dir(dir)?;
        let timings = Timings { requested_ms: *requested_ms, ..Timings::default() };
        let mut record =
            Record { boot_id, copy: template.is_some(), process: None, network: None, timings, lost: None };
        record.write(&dir.join(RECORD))?;
        let listing: String = rules.iter().map(|rule| format!("{rule}\n")).collect();
        std::fs::write(dir.join(EGRESS_RULES), listing).map_err(Error::file("write the egress rules in", dir))?;

        let mut start_vmm = |links| {
            guest::write_drives(dir, &seed_image, &join_drive)?;
            match template {
                Some(template) => template.copy_disk_to(dir)?,
                None => guest::create_disk(dir, hardware.disk_mib)?,
            }
            let memory = template.as_ref().map_or(Memory::Empty, |template| Memory::Copy(template.memory.clone()));
            record.timings.started_ms = Some(now_ms());
            vmm::start(dir, guest::guest(dir, hardware.size, memory, prepared, options), links, logs, options)
        };
        let (process, network) = std::thread::scope(|scope| {
            let network = scope.spawn(|| network::connect(options, &request.cluster, &request.id.0, network_links));
            (start_vmm(vmm_links), network.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        let process = process?;
        let resumed = network.and_then(|network| {
            record.network = Some(network.into());
            template.as_ref().map_or(Ok(()), |template| template::resume(template, dir, options))
        });
        if let Err(error) = resumed {
            // The caller releases the machine next, which reports an error if the process is still running.
            let _ = process.kill();
            let _ = process.wait_ended(options.release_timeout);
            let _ = process.reap();
            return Err(error);
        }
        record.process = Some(process.id().into());
        Ok((record, process))
    }
}
