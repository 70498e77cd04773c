//! Renders the user data of a plain VM. It is public.
//!
//! A VM has no inbound port, so it runs `dumbpipe`, which forwards links to its SSH server. The bidder supplies that
//! program, and publishes the ticket that it finds in `/run/guest-fqdn`.

use crate::{Request, Result};
use market_protocol::cloud_config::CloudConfig;

/// sshd reads both files by default.
const AUTHORIZED_KEYS_PATHS: [&str; 2] = ["/root/.ssh/authorized_keys", "/root/.ssh/authorized_keys2"];

const START_TRANSPORT: [&str; 4] = ["systemctl", "start", "--no-block", "iroh.service"];

/// The key is kept, because a bidder publishes only the first address.
const TRANSPORT_SCRIPT: &str = r#"#!/bin/sh
set -eu
key=/var/lib/iroh/secret
if [ ! -s "$key" ]; then
  mkdir -p /var/lib/iroh
  (umask 077; od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n' > "$key.new")
  mv "$key.new" "$key"
fi
IROH_SECRET=$(cat "$key") dumbpipe listen-tcp --host 127.0.0.1:22 2>&1 | while read -r line; do
  case $line in
    "dumbpipe connect-tcp "*)
      echo "iroh://${line##* }" > /run/guest-fqdn.new
      mv /run/guest-fqdn.new /run/guest-fqdn ;;
    *) echo "$line" ;;
  esac
done
"#;

const TRANSPORT_UNIT: &str = "[Unit]
Description=SSH over iroh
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
    config.add_file("/etc/systemd/system/iroh.service", 0o644, TRANSPORT_UNIT);
    crate::terminal::configure(request, &mut config);
    // systemd loads a new unit on demand, so a slow `daemon-reload` is not needed.
    config.append_command(&START_TRANSPORT);
    if request.user_data.is_some() {
        // cloud-init joins all commands into one shell script, which the user's `exit` or `set -e` can end early.
        config.prepend_command(&["trap", &START_TRANSPORT.join(" "), "EXIT"]);
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let positions = [text.find("EXIT"), text.find("mine"), text.rfind("--no-block")].map(Option::unwrap);
        assert!(positions.is_sorted(), "{text}");
    }
}
