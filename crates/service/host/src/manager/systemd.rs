//! Runs a server as a system unit of systemd.

mod units;

use super::{POLL_INTERVAL, Phase, STOP_TIMEOUT, ServiceManager, ServiceSpec, Status};
use crate::error::{Error, Result};
use crate::layout::ServiceLayout;
use crate::{files, process, vm_resources};
use runtime::IoContext;
use socket_handover::successor;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use supervision::systemd::{Bus, State};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients wait from the handover until this process has noticed it.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(10);
const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
/// The cgroup of the VMs that were started without one of their own.
const EARLIER_VMS_CGROUP: &str = "earlier";

pub(super) struct Systemd {
    layout: ServiceLayout,
    unit: String,
    vm_unit: String,
    bus: Bus,
}

impl Systemd {
    pub(super) fn new(layout: ServiceLayout) -> Self {
        let unit = layout.unit_name();
        let vm_unit = vm_resources::unit_name(&layout.id);
        Self { unit, vm_unit, layout, bus: Bus::new(REQUEST_TIMEOUT) }
    }

    /// The path and the content of each unit file.
    fn unit_files(&self, spec: &ServiceSpec) -> Vec<(PathBuf, String)> {
        let id = &self.layout.id;
        let mut files = Vec::new();
        if id.kind().runs_vms() {
            files.push((self.layout.unit_file(&self.vm_unit), units::vm_unit(id, spec)));
        }
        files.push((self.layout.unit_file(&self.unit), units::server_unit(id, spec)));
        files
    }

    fn has_current_files(&self, spec: &ServiceSpec) -> Result<bool> {
        for (file, text) in self.unit_files(spec) {
            if files::read(&file)? != Some(text.into_bytes()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn write_files(&self, spec: &ServiceSpec) -> Result<()> {
        self.unit_files(spec).iter().try_for_each(|(file, text)| files::replace(file, text.as_bytes(), 0o644))
    }

    fn state(&self, unit: &str) -> Result<State> {
        Ok(self.bus.state(unit)?.unwrap_or_default())
    }

    /// Makes a server that supports it hand over, and waits until it is no longer the unit's main process. This must
    /// precede the restart, because older versions of systemd ignore `MAINPID` from a unit that is stopping.
    fn request_handover(&self) -> Result<()> {
        let server = self.state(&self.unit)?;
        if server.active_state != "active" || server.has_job || !successor::is_supported_by(server.main_pid) {
            return Ok(());
        }
        let send = || process::open(server.main_pid)?.map_or(Ok(()), |process| process.signal(successor::SIGNAL));
        send().context("signal the server")?;
        let started = Instant::now();
        while self.state(&self.unit)?.main_pid == server.main_pid && started.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(HANDOVER_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Moves the VMs out of the cgroup in which an earlier definition has started the server. systemd keeps a unit in
    /// its old slice until its cgroup is empty, and the server cannot limit new VMs from there.
    fn empty_earlier_cgroup(&self) -> Result<()> {
        let server = self.state(&self.unit)?;
        let server_dir = PathBuf::from(format!("{CGROUP_MOUNT}{}", server.control_group));
        let is_earlier = server_dir == Path::new(CGROUP_MOUNT).join("system.slice").join(&self.unit);
        if !is_earlier || !server_dir.exists() || !self.layout.unit_file(&self.vm_unit).exists() {
            return Ok(());
        }
        self.bus.start(&self.vm_unit)?;
        let started = Instant::now();
        while self.state(&self.vm_unit)?.has_job && started.elapsed() < REQUEST_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        let target = vm_resources::delegated_cgroup(&self.layout.id).join(EARLIER_VMS_CGROUP);
        if !target.exists() {
            fs::create_dir(&target).path_context("create the cgroup", &target)?;
        }
        for pid in processes_in(&server_dir)?.into_iter().filter(|pid| *pid != server.main_pid) {
            // The process may have exited. If it stays, the next restart tries again.
            let _ = fs::write(target.join("cgroup.procs"), pid.to_string());
        }
        Ok(())
    }
}

impl ServiceManager for Systemd {
    fn is_registered(&self, spec: &ServiceSpec) -> Result<bool> {
        for (file, expected) in self.unit_files(spec) {
            let installed = files::read(&file)?.unwrap_or_default();
            if units::with_current_commands(&String::from_utf8_lossy(&installed)) != expected {
                return Ok(false);
            }
        }
        Ok(self.layout.unit_link().exists())
    }

    fn register(&self, spec: &ServiceSpec) -> Result<()> {
        let link = self.layout.unit_link();
        files::create_directory(link.parent().expect("the link is in a directory"), 0o755)?;
        self.write_files(spec)?;
        files::replace_link(&link, &self.layout.unit_file(&self.unit))?;
        Ok(self.bus.reload()?)
    }

    fn update(&self, spec: &ServiceSpec) -> Result<()> {
        if self.has_current_files(spec)? {
            return Ok(());
        }
        self.write_files(spec)?;
        Ok(self.bus.reload()?)
    }

    fn unregister(&self) -> Result<()> {
        // The unit refuses to be stopped.
        if self.state(&self.vm_unit)?.main_pid != 0 {
            self.bus.kill(&self.vm_unit)?;
        }
        let started = Instant::now();
        while self.state(&self.vm_unit)?.main_pid != 0 && started.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        files::remove(&self.layout.unit_link())?;
        for unit in [&self.unit, &self.vm_unit] {
            files::remove(&self.layout.unit_file(unit))?;
            self.bus.reset_failed(unit)?;
        }
        self.bus.stop(&vm_resources::slice_name(&self.layout.id))?;
        Ok(self.bus.reload()?)
    }

    fn restart(&self, _spec: &ServiceSpec) -> Result<()> {
        if let Err(error) = self.empty_earlier_cgroup() {
            // The restart matters more, and `doctor` reports the missing limits.
            tracing::warn!(error = runtime::error_chain(&error), "cannot move the running VMs to their unit");
        }
        if let Err(error) = self.request_handover() {
            tracing::warn!(error = runtime::error_chain(&error), "cannot request a handover; stopping the server");
        }
        Ok(self.bus.restart(&self.unit)?)
    }

    fn stop(&self) -> Result<()> {
        self.bus.stop(&self.unit)?;
        let started = Instant::now();
        while self.status()?.phase == Phase::Starting {
            if started.elapsed() > 3 * STOP_TIMEOUT {
                return Err(Error::Refused(format!("{0} does not stop; see `systemctl status {0}`", self.unit)));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn status(&self) -> Result<Status> {
        let Some(state) = self.bus.state(&self.unit)? else { return Ok(Status::STOPPED) };
        let phase = match (state.active_state.as_str(), state.sub_state.as_str()) {
            _ if state.has_job => Phase::Starting,
            ("active", _) => Phase::Running,
            ("failed", _) | (_, "auto-restart") => Phase::Failed,
            ("inactive", _) => Phase::Stopped,
            _ => Phase::Starting,
        };
        let (pid, last_exit) = (Some(state.main_pid).filter(|pid| *pid != 0), state.exit_status());
        Ok(Status { phase, pid, last_exit: last_exit.map(|exit| exit.to_string()), supervisor_pid: None })
    }

    fn members(&self) -> Result<Vec<u32>> {
        let (server, vms) = (self.state(&self.unit)?, self.state(&self.vm_unit)?);
        let mut pids = Vec::new();
        for cgroup in [server.control_group, vms.control_group].iter().filter(|cgroup| !cgroup.is_empty()) {
            // The second path is that of cgroup v1.
            for hierarchy in [CGROUP_MOUNT, "/sys/fs/cgroup/systemd"] {
                pids.extend(processes_in(Path::new(&format!("{hierarchy}{cgroup}")))?);
            }
        }
        pids.retain(|pid| *pid != vms.main_pid);
        Ok(pids)
    }

    fn log_tail(&self) -> String {
        let _ = Command::new("journalctl").arg("--sync").output();
        let arguments = ["--quiet", "--no-pager", "--output=cat", "--lines=15", "--unit", &self.unit];
        let output = Command::new("journalctl").args(arguments).output();
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }
}

/// The PIDs in a cgroup and in its descendants.
fn processes_in(cgroup_dir: &Path) -> Result<Vec<u32>> {
    let pids = files::read(&cgroup_dir.join("cgroup.procs"))?.unwrap_or_default();
    let mut pids: Vec<u32> = String::from_utf8_lossy(&pids).lines().filter_map(|pid| pid.parse().ok()).collect();
    for child in fs::read_dir(cgroup_dir).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir()) {
        pids.extend(processes_in(&child.path())?);
    }
    Ok(pids)
}
