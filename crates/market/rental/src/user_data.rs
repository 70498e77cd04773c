//! Renders the user data of a plain VM. It is public.
//!
//! A VM has no inbound port, so it runs `dumbpipe`, which forwards links to its SSH server. The bidder supplies that
//! program, and publishes the ticket that it finds in `/run/guest-fqdn`.

use crate::{Request, Result};
use market_protocol::cloud_config::CloudConfig;
use serde_json::json;

/// sshd reads both files by default.
const AUTHORIZED_KEYS_PATHS: [&str; 2] = ["/root/.ssh/authorized_keys", "/root/.ssh/authorized_keys2"];

/// The transport's script waits for this file. systemd loads a new unit on demand, so a slow `daemon-reload` is not
/// needed.
const START_TRANSPORT: &str = ": > /var/lib/iroh-ssh.enabled; systemctl start --no-block iroh.service";

const TRANSPORT_SCRIPT: &str = include_str!("user_data/iroh-ssh.sh");
const EARLY_START_SCRIPT: &str = include_str!("user_data/start-early.sh");

const TRANSPORT_UNIT: &str = "[Unit]
Description=SSH over iroh
After=ssh.service
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/sh /usr/local/lib/iroh-ssh.sh
Restart=always
RestartSec=1

[Install]
WantedBy=multi-user.target
";

/// Adds SSH access for `public_key` and the request's keys to the user's cloud-config.
///
/// The transport starts after the user's commands, so a VM that is ready has run them.
pub(crate) fn render(request: &Request, public_key: &str) -> Result<CloudConfig> {
    let mut config = request.cloud_config()?;
    let keys: String =
        request.public_keys()?.iter().map(String::as_str).chain([public_key]).flat_map(|key| [key, "\n"]).collect();
    let [first_path, second_path] = AUTHORIZED_KEYS_PATHS;
    let keys_path = if config.has_file(first_path) { second_path } else { first_path };
    config.add_file(keys_path, 0o600, keys);
    config.add_file("/usr/local/lib/iroh-ssh.sh", 0o755, TRANSPORT_SCRIPT);
    add_service(&mut config, "iroh.service", TRANSPORT_UNIT);
    crate::guest_services::configure(request, &mut config);
    crate::terminal::configure(request, &mut config);
    config.append_command(&["eval", START_TRANSPORT]);
    if request.user_data.is_some() {
        // cloud-init joins all commands into one shell script, which the user's `exit` or `set -e` can end early.
        config.prepend_command(&["trap", START_TRANSPORT, "EXIT"]);
    }
    if !needs_final_stage(request) {
        let boot_commands = json!([["sh", "-c", EARLY_START_SCRIPT]]);
        config.merge(CloudConfig::parse(&format!("#cloud-config\nbootcmd: {boot_commands}"))?);
    }
    Ok(config)
}

/// Whether cloud-init's final stage may have work that must precede the first SSH session. A requester's own image can
/// configure such work too, and `runcmd` installs guest tools and starts the service of a VM that rents others.
fn needs_final_stage(request: &Request) -> bool {
    request.user_data.is_some() || request.image.is_some() || request.allow_renting || !request.guest_tools.is_empty()
}

/// Adds a systemd unit that starts after each reboot. On the first boot, a command must start it.
pub(crate) fn add_service(config: &mut CloudConfig, name: &str, unit: &str) {
    config.add_file(&format!("/etc/systemd/system/{name}"), 0o644, unit);
    // This has the effect of `systemctl enable`, without its slow reload.
    let drop_in = format!("/etc/systemd/system/multi-user.target.d/{name}.conf");
    config.add_file(&drop_in, 0o644, format!("[Unit]\nWants={name}\n"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    /// Runs the transport's script with a `dumbpipe` that prints `output`, on a host that has a reporter unit. The
    /// user's commands end at the script's first `sleep`. Returns the programs that ran, and the published address.
    fn run_transport(output: &str) -> (String, Option<String>) {
        let root = tempfile::tempdir().unwrap();
        let path = |path: &str| root.path().join(path);
        for directory in ["bin", "run", "var/lib", "etc/systemd/system"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        fs::write(path("etc/systemd/system/guest-onnetwork.service"), "").unwrap();
        let print = format!("printf '{output}' >&2");
        for (name, body) in [("dumbpipe", print.as_str()), ("sleep", ": > var/lib/iroh-ssh.enabled"), ("systemctl", "")]
        {
            let program = path(&format!("bin/{name}"));
            fs::write(&program, format!("#!/bin/sh\necho {name} \"$@\" >> calls\n{body}\n")).unwrap();
            fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", TRANSPORT_SCRIPT]).current_dir(&root).env("SOCIALWEB_GUEST_ROOT", root.path());
        shell.env("PATH", format!("{}:/usr/bin:/bin", path("bin").display())).output().unwrap();
        (fs::read_to_string(path("calls")).unwrap(), fs::read_to_string(path("run/guest-fqdn")).ok())
    }

    const TICKETS: &str = "dumbpipe connect-tcp withaddresses\nor:\ndumbpipe connect-tcp short\n";

    #[test]
    fn only_a_ticket_with_a_relay_and_without_addresses_is_published() {
        assert_eq!(run_transport(TICKETS).1.as_deref(), Some("iroh://short\n"));
        assert_eq!(run_transport(&format!("Warning: Failed to connect to the home relay\n{TICKETS}")).1, None);
    }

    #[test]
    fn another_hosts_reporter_runs_after_the_users_commands() {
        let expected = "sleep 0.2\ndumbpipe listen-tcp -v --host 127.0.0.1:22\n\
                        systemctl restart --no-block guest-onnetwork.service\n";
        assert_eq!(run_transport(TICKETS).0, expected);
        let user_data = render(&Request::new("web"), "key").unwrap().render();
        assert!(user_data.contains(": > /var/lib/iroh-ssh.enabled") && !user_data.contains("guest-onnetwork.service"));
    }

    #[test]
    fn the_transport_starts_early_only_if_the_final_stage_has_no_work() {
        let starts_early = |fields| {
            let request: Request = serde_json::from_value(fields).unwrap();
            render(&request, "key").unwrap().render().contains("\nbootcmd:")
        };
        assert!(!starts_early(json!({"userData": "#cloud-config\npackages: [git]"})));
        assert!(!starts_early(json!({"image": {"url": "https://images.test", "sha256": ""}})));
        assert!(!starts_early(json!({"allowRenting": true})));
        assert!(starts_early(json!({})));
    }

    #[test]
    fn the_users_own_keys_and_commands_are_kept() {
        let mut request = Request::new("web");
        assert_eq!(render(&request, "key").unwrap().file(AUTHORIZED_KEYS_PATHS[0]), Some("key\n"));
        request.user_data = Some(
            "#cloud-config\nwrite_files: [{path: /root/.ssh/authorized_keys, content: own}]\nruncmd: [mine]".into(),
        );
        let config = render(&request, "key").unwrap();
        assert_eq!(AUTHORIZED_KEYS_PATHS.map(|path| config.file(path)), [Some("own"), Some("key\n")]);
        let text = config.render();
        let positions = [text.find("EXIT"), text.find("mine"), text.rfind("systemctl start")].map(Option::unwrap);
        assert!(positions.is_sorted(), "{text}");
    }
}
