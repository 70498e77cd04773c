//! Runs a server as a system unit of systemd.

use super::{
    MAX_STORED_SOCKETS, POLL_INTERVAL, Phase, RESTART_DELAY, STOP_TIMEOUT, ServiceManager, ServiceSpec, Status,
};
use crate::error::{Error, Result};
use crate::files;
use crate::layout::{Layout, Role};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use supervision::systemd::Bus;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Systemd {
    layout: Layout,
    unit: String,
    bus: Bus,
}

impl Systemd {
    pub(super) fn new(layout: Layout) -> Self {
        Self { unit: layout.unit_name(), layout, bus: Bus::new(REQUEST_TIMEOUT) }
    }
}

impl ServiceManager for Systemd {
    fn is_registered(&self, spec: &ServiceSpec) -> Result<bool> {
        let is_current = files::read(&self.layout.unit_file())? == Some(unit_text(self.layout.role, spec).into_bytes());
        Ok(is_current && self.layout.unit_link().exists())
    }

    fn register(&self, spec: &ServiceSpec) -> Result<()> {
        let (file, link) = (self.layout.unit_file(), self.layout.unit_link());
        files::create_directory(link.parent().expect("the link is in a directory"), 0o755)?;
        files::replace(&file, unit_text(self.layout.role, spec).as_bytes(), 0o644)?;
        files::replace_link(&link, &file)?;
        Ok(self.bus.reload()?)
    }

    fn unregister(&self) -> Result<()> {
        files::remove(&self.layout.unit_link())?;
        files::remove(&self.layout.unit_file())?;
        self.bus.reset_failed(&self.unit)?;
        Ok(self.bus.reload()?)
    }

    fn restart(&self, _spec: &ServiceSpec) -> Result<()> {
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
        let cgroup = self.bus.state(&self.unit)?.map(|state| state.control_group).unwrap_or_default();
        if cgroup.is_empty() {
            return Ok(Vec::new());
        }
        // The second path is that of cgroup v1.
        for hierarchy in ["/sys/fs/cgroup", "/sys/fs/cgroup/systemd"] {
            if let Some(pids) = files::read(Path::new(&format!("{hierarchy}{cgroup}/cgroup.procs")))? {
                return Ok(String::from_utf8_lossy(&pids).lines().filter_map(|pid| pid.parse().ok()).collect());
            }
        }
        Ok(Vec::new())
    }

    fn log_tail(&self) -> String {
        let _ = Command::new("journalctl").arg("--sync").output();
        let arguments = ["--quiet", "--no-pager", "--output=cat", "--lines=15", "--unit", &self.unit];
        let output = Command::new("journalctl").args(arguments).output();
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }
}

fn unit_text(role: Role, spec: &ServiceSpec) -> String {
    let program = spec.program.to_string_lossy();
    let words = std::iter::once(&*program).chain(spec.arguments.iter().map(String::as_str));
    let command = words.map(quote).collect::<Vec<_>>().join(" ");
    let (user, restart_delay, stop_timeout) = (&spec.user, RESTART_DELAY.as_secs(), STOP_TIMEOUT.as_secs());
    format!(
        "# Written by `socialweb-computer install {role}`. To change it, use `systemctl edit`.
[Unit]
Description=socialweb-computer {role}
Wants=network-online.target
After=network-online.target
# Never stop restarting: systemd closes the stored sockets of a failed unit.
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
User={user}
AmbientCapabilities=CAP_NET_BIND_SERVICE
NoNewPrivileges=yes
Restart=always
RestartSec={restart_delay}
TimeoutStartSec=30min
TimeoutStopSec={stop_timeout}
# Listening sockets stay open while the server restarts.
FileDescriptorStoreMax={MAX_STORED_SOCKETS}
# VMs outlive the server, and the loss of one does not stop it.
KillMode=process
OOMPolicy=continue
TasksMax=infinity
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"
    )
}

/// Quotes a word of `ExecStart`, so that systemd neither splits nor expands it.
fn quote(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.=".contains(c)) {
        return word.to_owned();
    }
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_arguments_are_quoted() {
        let arguments = ["--state", r#"/srv/50% of "$HOME"\x"#].map(String::from).into();
        let spec = ServiceSpec { program: "/opt/server".into(), arguments, user: "server".into(), home: "/".into() };
        let expected = r#"ExecStart=/opt/server --state "/srv/50%% of \"$$HOME\"\\x""#;
        assert!(unit_text(Role::Gateway, &spec).lines().any(|line| line == expected));
    }
}
