//! Builds the request for a new VM from the flags, and checks it before anything is rented.

use super::files;
use super::lease::Terms;
use super::webrtc::SSH_PORT;
use crate::account_names::Directory;
use crate::arguments::vm::{Transport, TunnelFlag, TunnelTransport, VmFlags};
use crate::output::Format;
use anyhow::{Context, Result, ensure};
use atproto::{AtIdentifier, Did};
use jiff::Timestamp;
use rental_client::{Request, SecretFile, Tunnel, WebRtcTunnel};
use serde_json::json;

pub(super) struct Plan {
    pub(super) request: Request,
    pub(super) secrets: Vec<SecretFile>,
}

/// The DIDs of `--bidder` and `--deny-bidder`.
pub(super) struct Bidders {
    allowed: Vec<Did>,
    denied: Vec<Did>,
}

impl Bidders {
    pub(super) fn has_handles(flags: &VmFlags) -> bool {
        flags.bidders.iter().chain(&flags.denied_bidders).any(|account| matches!(account, AtIdentifier::Handle(_)))
    }

    pub(super) async fn resolve(flags: &VmFlags, directory: Directory<'_>) -> Result<Self> {
        let allowed = directory.to_dids(&flags.bidders).await.context("invalid --bidder")?;
        let denied = directory.to_dids(&flags.denied_bidders).await.context("invalid --deny-bidder")?;
        directory.check_bidder_lists(&allowed, &denied).await?;
        Ok(Self { allowed, denied })
    }
}

impl Plan {
    pub(super) fn new(flags: &VmFlags, bidders: Bidders, transport: Transport) -> Result<Self> {
        ensure!(
            flags.opentunnel_server.is_none() || flags.has_tunnel(TunnelTransport::Opentunnel),
            "--opentunnel-server needs a --tunnel of the form TAG:PORT:opentunnel"
        );
        let random_name = || format!("vm-{}", data_encoding::HEXLOWER.encode(&atproto::random_bytes::<4>()));
        let mut request = Request::new(flags.name.clone().unwrap_or_else(random_name));
        request.architecture = flags.architecture;
        request.cpus = flags.cpus;
        request.memory.clone_from(&flags.mem);
        request.disk.clone_from(&flags.disk);
        request.image.clone_from(&flags.image);
        request.policy.clone_from(&flags.policy);
        request.policy_args = flags.policy_args.iter().cloned().collect();
        (request.bidders, request.denied_bidders) = (bidders.allowed, bidders.denied);
        request.ready_timeout_seconds = flags.ready_timeout;
        request.terminal = flags.terminal.unwrap_or(flags.hold);
        request.allow_renting = flags.allow_renting;
        request.nested_requester = flags.nested_requester;
        request.agent =
            flags.agent.as_ref().map(|command| rental_client::Agent::new(command, flags.agent_env_file.clone()));
        request.guest_tools.clone_from(&flags.guest_tools);
        request.sealed_secrets = flags.sealed_secrets;
        for TunnelFlag { tag, port, transport } in flags.tunnels.iter().cloned() {
            match transport {
                TunnelTransport::IngressRelay => {
                    let server = flags.ingress_relay.as_ref().map(atproto::http::origin);
                    request.tunnels.push(Tunnel { tag, port, server });
                }
                TunnelTransport::Opentunnel => {
                    let server = flags.opentunnel_server.as_ref().map(atproto::http::origin);
                    request.opentunnels.push(Tunnel { tag, port, server });
                }
                TunnelTransport::Webrtc => request.webrtc_tunnels.push(WebRtcTunnel::new(tag, port)),
            }
        }
        if transport == Transport::Webrtc && !request.webrtc_tunnels.iter().any(|tunnel| tunnel.port == SSH_PORT) {
            ensure!(
                flags.tunnels.iter().all(|tunnel| tunnel.tag != "ssh"),
                "--transport webrtc adds the tunnel ssh:{SSH_PORT}:webrtc; choose another tag for your --tunnel"
            );
            request.webrtc_tunnels.push(WebRtcTunnel::new("ssh", SSH_PORT));
        }
        if let Some(path) = &flags.user_data {
            request.user_data = Some(files::read("--user-data", path, files::parse_user_data)?);
        }
        for path in &flags.ssh_keys {
            request.authorized_keys.extend(files::read("--ssh-key", path, files::parse_public_keys)?);
        }
        let secrets = flags.secrets.as_ref().map(|path| files::read("--secrets", path, files::parse_secrets));
        let secrets = secrets.transpose()?.unwrap_or_default();

        let now = Timestamp::now();
        let terms = Terms::new(flags, now);
        (request.expires_at, request.labels) = (terms.expiry(now), terms.to_labels());
        // A terminal that the user has not asked for must not exclude any bidder.
        if request.terminal && flags.terminal.is_none() {
            request.labels.insert(rental_client::OPTIONAL_TERMINAL_LABEL.into(), "true".into());
        }
        request.validate()?;
        Ok(Self { request, secrets })
    }

    /// Prints the request, with the size of each secret instead of its value.
    pub(super) fn print(&self, output: Format) -> Result<()> {
        let describe = |file: &SecretFile| json!({"path": file.path, "mode": file.mode, "bytes": file.value.len()});
        let plan = json!({"request": self.request, "secrets": self.secrets.iter().map(describe).collect::<Vec<_>>()});
        let yaml = yaml_serde::to_string(&plan)?;
        output.print(&plan, || yaml)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_with_the_implicit_ssh_tunnel_is_explained() {
        let tunnel = TunnelFlag { tag: "ssh".into(), port: 80, transport: TunnelTransport::IngressRelay };
        let flags = VmFlags { tunnels: vec![tunnel], ..VmFlags::default() };
        let bidders = Bidders { allowed: Vec::new(), denied: Vec::new() };
        let error = Plan::new(&flags, bidders, Transport::Webrtc).err().unwrap();
        assert!(error.to_string().starts_with("--transport webrtc adds the tunnel ssh:22:webrtc"), "{error}");
    }
}
