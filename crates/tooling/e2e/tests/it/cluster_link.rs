//! The server's *link*: an iroh endpoint that forwards connections from other hosts to the Kubernetes API through a relay
//! server. A ClusterLink object publishes its *ticket*, the address that peers dial.

use anyhow::{Result, ensure};
use e2e::gateway::{block_on, string};
use e2e::market::{Launch, LinkRelay};
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use links::{Endpoint, Ticket};
use std::net::{Ipv4Addr, SocketAddr};

/// Forwards a local port to the ticket's endpoint, as `dumbpipe connect-tcp` does.
async fn start_proxy(ticket: Ticket) -> Result<SocketAddr> {
    let options = links::Options { udp: links::Udp::Off, ..links::Options::default() };
    let endpoint = Endpoint::bind(links::SecretKey::generate(), options).await?;
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(links::dumbpipe::proxy(listener, endpoint.client(ticket)));
    Ok(address)
}

#[test]
fn ticket_reaches_the_api_across_restarts_of_server_and_relay() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let env = TestEnv::with_mode(Mode::ChildProcess, &["--link-relay", &relay.url])?;
    let root = env.root_kubectl();
    let wait_for_phase = |phase: &str| {
        until(phase, WAIT_TIMEOUT, || {
            Ok(root.list(&["clusterlinks"])?.iter().any(|link| link["status"]["phase"] == phase))
        })
    };
    wait_for_phase("Listening")?;
    let ticket = string(&root.get("clusterlink/apiserver")?["status"]["ticket"])?;
    let server_flag = format!("--server=https://{}/clusters/root", block_on(start_proxy(ticket.parse()?))?);
    let read_ticket_over_link = || {
        until("the unchanged ticket", WAIT_TIMEOUT, || {
            Ok(root.run(&[&server_flag, "get", "clusterlinks", "--output=wide"])?.output.contains(&ticket))
        })
    };
    read_ticket_over_link()?;

    env.crash();
    env.start()?;
    read_ticket_over_link()?;

    relay.crash();
    wait_for_phase("Pending")?;
    relay.restart()?;
    wait_for_phase("Listening")?;
    read_ticket_over_link()?;
    env.teardown()?;
    relay.teardown()
}

#[test]
fn invalid_link_and_relay_flags_are_explained() -> Result<()> {
    let (program, directory) = (Artifacts::from_environment()?.program, tempfile::tempdir()?);
    std::fs::write(directory.path().join("key.pem"), rcgen::KeyPair::generate()?.serialize_pem())?;
    let occupied = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = occupied.local_addr()?;
    for (line, expected) in [
        (format!("serve --link-relay {address}"), "starts with https://"),
        (format!("serve --link-relay http://user:password@{address}"), "no credentials"),
        (format!("serve --link-relay https://{address} --link-relay-ca key.pem"), "no private key"),
        (format!("relay link --listen {address}"), "Address already in use"),
        (format!("relay link --listen {address} --tls-cert key.pem"), "--tls-key"),
        (format!("relay link --listen {address} --tls-cert key.pem --tls-key key.pem"), "cannot load key.pem"),
        (format!("relay link --listen {address} --client-rate-limit 8Gi"), "4095Mi"),
        (format!("relay link --listen {address} --admit k8s.example.com"), "kubectl get clusterlink"),
    ] {
        let mut command = std::process::Command::new(&program);
        command.args(line.split(' ')).current_dir(&directory).env("SOCIALWEB_STATE", directory.path());
        let output = command.output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && stderr.contains(expected), "{line}: {stderr}");
    }
    Ok(())
}
