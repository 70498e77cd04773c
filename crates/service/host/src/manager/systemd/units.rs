//! The unit files of a role: one for the server, and one that holds the cgroups of its VMs.

use crate::layout::Role;
use crate::manager::{MAX_STORED_SOCKETS, RESTART_DELAY, STOP_TIMEOUT, ServiceSpec};
use crate::supervisor::{GRANT, SUBCOMMAND};
use crate::vm_resources;

pub(super) fn server_unit(role: Role, spec: &ServiceSpec) -> String {
    let program = spec.program.to_string_lossy();
    let words = std::iter::once(&*program).chain(spec.arguments.iter().map(String::as_str));
    let command = words.map(quote).collect::<Vec<_>>().join(" ");
    let (user, restart_delay, stop_timeout) = (&spec.user, RESTART_DELAY.as_secs(), STOP_TIMEOUT.as_secs());
    let (vm_unit, slice) = (vm_resources::unit_name(role), vm_resources::slice_name(role));
    let grant_command = [&*program, SUBCOMMAND, GRANT, &role.to_string(), user].map(quote).join(" ");
    format!(
        "# Written by `socialweb-computer install {role}`. To change it, use `systemctl edit`.
[Unit]
Description=socialweb-computer {role}
Wants=network-online.target {vm_unit}
After=network-online.target {vm_unit}
# Never stop restarting: systemd closes the stored sockets of a failed unit.
StartLimitIntervalSec=0

[Service]
Type=notify
# Only this command runs as root. It fails with a release that lacks it.
ExecStartPre=-+{grant_command}
ExecStart={command}
User={user}
Slice={slice}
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

pub(super) fn vm_unit(role: Role, spec: &ServiceSpec) -> String {
    let (user, slice) = (&spec.user, vm_resources::slice_name(role));
    format!(
        "# Written by `socialweb-computer install {role}`. To change it, use `systemctl edit`.
[Unit]
Description=VMs of the socialweb-computer {role}
# systemd cannot start this unit again while a VM runs in it.
RefuseManualStop=yes

[Service]
Type=exec
# systemd removes the cgroup of a unit that has no process.
ExecStart=sleep infinity
User={user}
Slice={slice}
Delegate=cpu memory pids
NoNewPrivileges=yes
KillMode=process
OOMPolicy=continue
TasksMax=infinity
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
        let (program, user) = ("/opt/server".into(), "server".into());
        let spec = ServiceSpec { program, arguments, user, home: "/".into(), vm_resources: None };
        let expected = r#"ExecStart=/opt/server --state "/srv/50%% of \"$$HOME\"\\x""#;
        assert!(server_unit(Role::Gateway, &spec).lines().any(|line| line == expected));
    }
}
