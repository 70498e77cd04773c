//! Starts a confined Firecracker process, and connects it to its network process.
//!
//! Firecracker opens everything by name. Its files are therefore mounted into the jail, and its network card is a TAP
//! interface of the jail, whose peer has the egress filter and belongs to the network process.

use super::{Setup, api, config, end};
use crate::guest::{CONSOLE_FILE, RECORD_FILE, process_name};
use crate::machine::now_ms;
use crate::network::{self, Links, egress};
use crate::record::Record;
use crate::sandbox::{self, cgroup};
use crate::vmm::{self, LogWriters};
use crate::{Error, HostOptions, files, launch};
use os_linux::jail::{self, Confinement, Jail, Network};
use os_linux::process::{DetachedOptions, Process, find_by_argument};
use os_linux::socket_filter::Instruction;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::process::{Resource, getrlimit};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};

// The names of files in a machine's directory.
const CONFIG_FILE: &str = "firecracker-config.json";
const LOG_PIPE_FILE: &str = "firecracker.fifo";

// Their paths in the jail.
const CONFIG_PATH: &str = "/config.json";
const LOG_PIPE_PATH: &str = "/log";

impl Setup {
    /// Starts the processes of the machine in `dir`, and adds them to `record`. The caller saves the record, or stops
    /// the processes after an error.
    pub(crate) fn start(
        &self,
        dir: &Path,
        mut record: Record,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        let filter = egress::compile(&launch::list_egress_rules(dir, &self.required_endpoints, options)?);
        let (mut jail, uplink) = create_jail(&self.program, &filter)?;
        self.add_files(&mut jail, dir, options)?;

        // Connect the network first, so that an error leaves no Firecracker to stop.
        let links = Links::from_tap(uplink, filter).map_err(Error::file("create the network links of", dir))?;
        let network_name = format!("rented/{}", self.machine_id);
        record.network_process = Some(network::connect(options, &network_name, &self.machine_id, links)?.into());
        (record.process, record.timings.started_ms) = (None, Some(now_ms()));
        record.write(&dir.join(RECORD_FILE))?;

        let name = process_name(dir);
        let mut command = base_command(&self.program);
        // Debian's kernels find virtio devices on PCI without further modules.
        command.args(["--id", &name, "--enable-pci", "--config-file", CONFIG_PATH]);
        command.args(["--log-path", LOG_PIPE_PATH, "--level", "Info", "--show-level"]);
        command.stdout(log_writers.spawn_writer(&dir.join(CONSOLE_FILE), options)?);
        command.stderr(create_log_pipe(&mut jail, dir, log_writers, options)?);
        let cgroups = cgroup::create(&name, vmm::cgroup_limits(self.cpus, self.memory_mib, 0, options))?;
        let process = spawn(command, jail, cgroups)?;
        record.process = Some(process.id().into());
        Ok((record, process))
    }

    fn add_files(&self, jail: &mut Jail, dir: &Path, options: &HostOptions) -> Result<(), Error> {
        let config_path = dir.join(CONFIG_FILE);
        let config = config::build(self, options.egress.bandwidth.disk);
        files::write_atomically(&config_path, &[config.to_string().as_bytes()])?;
        vmm::share_file(jail, &config_path, CONFIG_PATH)?;
        vmm::share_file(jail, &self.kernel, config::KERNEL_PATH)?;
        if let Some(initramfs) = &self.initramfs {
            vmm::share_file(jail, initramfs, config::INITRAMFS_PATH)?;
        }
        for (index, drive) in self.drives.iter().enumerate() {
            let share = if drive.writable { vmm::share_writable_file } else { vmm::share_file };
            share(jail, &drive.path, &config::drive_path(index))?;
        }
        Ok(())
    }
}

/// Creates a jail in which Firecracker can run. Returns it with the peer of its TAP interface.
pub(super) fn create_jail(program: &Path, filter: &[Instruction]) -> Result<(Jail, OwnedFd), Error> {
    let program_error = |source| Error::Program { program: program.display().to_string(), source };
    let Some(mut jail) = sandbox::qemu_jail(program, Network::Empty).map_err(program_error)? else {
        return Err(super::check::unusable("this host denies user namespaces; see `socialweb-computer host check`"));
    };
    let kvm = Path::new("/dev/kvm");
    jail.device(kvm).map_err(Error::file("share", kvm))?;
    jail.shared_dir(Path::new(api::SOCKET_DIR)).map_err(program_error)?;
    let peer = jail.add_tap(filter).map_err(|error| {
        super::check::unusable(&format!(
            "cannot create a TAP interface: {error}. It needs access to /dev/net/tun, and the kernel modules tun, \
             sch_ingress, cls_u32 and act_mirred"
        ))
    })?;
    Ok((jail, peer))
}

/// Builds a Firecracker command that serves its API, and has no input, output or environment.
pub(super) fn base_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("--api-sock").arg(Path::new(api::SOCKET_DIR).join(api::SOCKET_FILE));
    command.env_clear().current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

pub(super) fn spawn(command: Command, jail: Jail, cgroups: Vec<OwnedFd>) -> Result<Process, Error> {
    let program = command.get_program().display().to_string();
    let unlimited = DetachedOptions { max_file_bytes: getrlimit(Resource::Fsize).maximum.unwrap_or(u64::MAX) };
    jail::spawn(command, unlimited, Confinement { jail: Some(jail), cgroups, inherited: Vec::new() })
        .map_err(|source| Error::Program { program, source })
}

/// The running Firecracker processes of this name.
pub(crate) fn find_processes(name: &str) -> io::Result<Vec<Process>> {
    find_by_argument(name)?.into_iter().filter_map(|id| Process::open(id).transpose()).collect()
}

/// Creates the named pipe of Firecracker's log, which would otherwise be mixed with the guest's console. Returns a write
/// end, which keeps the log's writer running until Firecracker exits.
fn create_log_pipe(
    jail: &mut Jail,
    dir: &Path,
    log_writers: &mut LogWriters,
    options: &HostOptions,
) -> Result<OwnedFd, Error> {
    let path = dir.join(LOG_PIPE_FILE);
    files::remove(&path)?;
    let create = || -> io::Result<(File, OwnedFd)> {
        rustix::fs::mkfifoat(CWD, &path, Mode::from(0o600))?;
        // Opening one end waits for the other, except in this mode.
        let writer = rustix::fs::open(&path, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        Ok((File::open(&path)?, writer))
    };
    let (reader, writer) = create().map_err(Error::file("create", &path))?;
    vmm::share_writable_file(jail, &path, LOG_PIPE_PATH)?;
    log_writers.copy_to_log(reader.into(), &dir.join(end::LOG_FILE), options)?;
    Ok(writer)
}
