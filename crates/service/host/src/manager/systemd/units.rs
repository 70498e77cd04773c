//! The unit files of a service: one for the server, and one that holds the cgroups of its VMs.

use crate::manager::{MAX_STORED_SOCKETS, RESTART_DELAY, STOP_TIMEOUT, ServiceSpec};
use crate::service_id::ServiceId;
use crate::supervisor::{GRANT, SUBCOMMAND};
use crate::vm_resources;

pub(super) fn server_unit(id: &ServiceId, spec: &ServiceSpec) -> String {
    let program = spec.program.to_string_lossy();
    let words = std::iter::once(&*program).chain(spec.arguments.iter().map(String::as_str));
    let command = words.map(quote).collect::<Vec<_>>().join(" ");
    let (user, restart_delay, stop_timeout) = (&spec.user, RESTART_DELAY.as_secs(), STOP_TIMEOUT.as_secs());
    let slice = vm_resources::slice_name(id);
    let mut dependencies = "network-online.target".to_owned();
    let mut grant = String::new();
    if id.kind().runs_vms() {
        dependencies = format!("{dependencies} {}", vm_resources::unit_name(id));
        let command = [&*program, SUBCOMMAND, GRANT, &id.to_string(), user].map(quote).join(" ");
        grant = format!(
            "# Only this command runs as root. It fails with a release that lacks it.\nExecStartPre=-+{command}\n"
        );
    }
    format!(
        "# Written by `socialweb-computer service install {id}`. To change it, use `systemctl edit`.
[Unit]
Description=socialweb-computer {id}
Wants={dependencies}
After={dependencies}
# Never stop restarting: systemd closes the stored sockets of a failed unit.
StartLimitIntervalSec=0

[Service]
Type=notify
{grant}ExecStart={command}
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

pub(super) fn vm_unit(id: &ServiceId, spec: &ServiceSpec) -> String {
    let user = &spec.user;
    let slice = vm_resources::slice_name(id);
    format!(
        "# Written by `socialweb-computer service install {id}`. To change it, use `systemctl edit`.
[Unit]
Description=VMs of the socialweb-computer {id}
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

/// Returns an installed unit with the current names of the commands. Release 0.1.5 writes other names, also when it
/// upgrades to this one. They work until the next switch rewrites the file.
pub(super) fn with_current_commands(unit: &str) -> String {
    unit.replace("`socialweb-computer install ", "`socialweb-computer service install ")
        .replace(" run service ", " service run ")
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
        assert!(server_unit(&"gateway".parse().unwrap(), &spec).lines().any(|line| line == expected));
    }

    #[test]
    fn a_unit_of_release_0_1_5_has_the_same_definition() {
        let arguments = ["service", "run", "gateway", "--config-file", "/c"].map(String::from).into();
        let spec =
            ServiceSpec { program: "/p".into(), arguments, user: "u".into(), home: "/".into(), vm_resources: None };
        let unit = server_unit(&"gateway".parse().unwrap(), &spec);
        let stored = unit.replace("service install", "install").replace("/p service run", "/p run service");
        assert_ne!(stored, unit);
        assert_eq!(with_current_commands(&stored), unit);
    }

    #[test]
    fn a_named_bidder_has_its_own_slice_and_a_requester_has_no_vm_unit() {
        let spec = ServiceSpec {
            program: "/p".into(),
            arguments: Vec::new(),
            user: "u".into(),
            home: "/".into(),
            vm_resources: None,
        };
        let bidder = server_unit(&"bidder@large-2".parse().unwrap(), &spec);
        for line in [
            "Slice=system-socialweb-bidder_large_2.slice",
            "Wants=network-online.target socialweb-computer-bidder-large-2-vms.service",
            r#"ExecStartPre=-+/p supervise grant-vm-resources "bidder@large-2" u"#,
        ] {
            assert!(bidder.lines().any(|actual| actual == line), "{bidder}");
        }
        let requester = server_unit(&"requester".parse().unwrap(), &spec);
        assert!(!requester.contains("vms.service") && !requester.contains("ExecStartPre"), "{requester}");
    }
}
