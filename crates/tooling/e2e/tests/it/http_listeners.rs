//! Slow headers, large headers and a drain on each public listener. Idunn's tests apply the same checks to its own.

use crate::ingress::SITE_MANIFEST;
use anyhow::{Context, Result, ensure};
use e2e::gateway::local_network;
use e2e::ingress::{Site, free_port};
use e2e::market::Market;
use e2e::{Artifacts, Cli, TestEnv};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{self, BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use test_support::ProcessGuard;
use test_support::http_listeners::{HttpListener, Socket, check_drain, check_large_headers, check_slow_headers};

/// `relay ingress`, `relay atproto` and `relay link`, each in its own process.
struct Relays {
    listeners: Vec<HttpListener>,
    processes: Vec<ProcessGuard>,
    _cli: Cli,
}

impl Relays {
    fn start() -> Result<Self> {
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let atproto_command = format!("relay atproto --plc-url=http://127.0.0.1:{}", free_port()?);
        let (mut listeners, mut processes) = (Vec::new(), Vec::new());
        for (name, command, seconds, bytes) in [
            ("relay ingress", "relay ingress", 30, 64 << 10),
            ("relay atproto", atproto_command.as_str(), 10, 16 << 10),
            ("relay link", "relay link", 30, 16 << 10),
        ] {
            let mut command = cli.command(&format!("{command} --listen=127.0.0.1:0"));
            let mut process = ProcessGuard::spawn(command.stdout(Stdio::piped()));
            // The first line ends with the address.
            let mut line = String::new();
            BufReader::new(process.child().stdout.as_mut().context("stdout is not a pipe")?).read_line(&mut line)?;
            let (_, port) = line.trim().rsplit_once(':').with_context(|| format!("{name} has printed {line:?}"))?;
            listeners.push(HttpListener::new(name, loopback(port.parse()?)).limits(seconds, bytes));
            processes.push(process);
        }
        Ok(Self { listeners, processes, _cli: cli })
    }

    fn stop(processes: &mut [ProcessGuard]) -> Result<()> {
        for process in processes.iter_mut() {
            kill_process(Pid::from_child(process.child()), Signal::TERM)?;
        }
        for process in processes {
            let status = process.child().wait()?;
            ensure!(status.success(), "a relay has exited with {status}");
        }
        Ok(())
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[test]
fn the_standalone_relays_refuse_large_headers_and_drain() -> Result<()> {
    let mut relays = Relays::start()?;
    check_large_headers(&relays.listeners);
    check_drain(&relays.listeners, || Relays::stop(&mut relays.processes))
}

mod long {
    use super::*;

    /// Clients resolve the subdomains of `localhost` to loopback without DNS.
    const DOMAIN: &str = "one.localhost";

    fn start_tls(host: &str, stream: TcpStream) -> io::Result<Box<dyn Socket>> {
        let name = rustls::pki_types::ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let config = Arc::new(transport::tls::unverified_client());
        let client = rustls::ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Box::new(rustls::StreamOwned::new(client, stream)))
    }

    #[test]
    fn the_standalone_relays_disconnect_slow_clients() -> Result<()> {
        let mut relays = Relays::start()?;
        check_slow_headers(&relays.listeners);
        Relays::stop(&mut relays.processes)
    }

    #[test]
    fn the_listeners_of_a_server_conform() -> Result<()> {
        let (network, files, port) = (local_network()?, tempfile::tempdir()?, free_port()?);
        let mut flags = vec![
            format!("--domain={DOMAIN}"),
            format!("--gateway-listen=127.0.0.1:{port}"),
            format!("--ingress-listen=127.0.0.1:{port}"),
            format!("--link-relay-ca={}", files.path().join("ingress.crt").display()),
            format!("--plc-url={}", network.plc_url()),
            format!("--handle-resolver={}", network.pds_url()),
        ];
        for (service, names) in
            [("gateway", vec![DOMAIN.to_owned()]), ("ingress", vec![format!("*.{DOMAIN}"), format!("*.vms.{DOMAIN}")])]
        {
            let issued = rcgen::generate_simple_self_signed(names)?;
            for (part, extension, pem) in
                [("cert", "crt", issued.cert.pem()), ("key", "key", issued.signing_key.serialize_pem())]
            {
                let file = files.path().join(service).with_extension(extension);
                std::fs::write(&file, pem)?;
                flags.push(format!("--{service}-tls-{part}={}", file.display()));
            }
        }
        let constant_flags = ["--no-acme", "--no-prepare", "--allow-anyone", "--atproto-allow-network=127.0.0.0/8"];
        let env = TestEnv::simulated(&flags.iter().map(String::as_str).chain(constant_flags).collect::<Vec<_>>())?;
        // The Ingress proxy keeps a connection open only after the response of an application.
        env.cluster("shop", &[])?.apply(SITE_MANIFEST)?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;

        let listeners = [
            ("the API server", format!("api.{DOMAIN}"), 90, 64 << 10),
            ("the gateway", DOMAIN.to_owned(), 30, 32 << 10),
            ("the Ingress proxy", site.host, 10, 64 << 10),
            ("the ingress relay", format!("vms.{DOMAIN}"), 30, 64 << 10),
            ("the link relay", format!("link.{DOMAIN}"), 10, 16 << 10),
        ]
        .map(|(name, host, seconds, bytes)| {
            HttpListener::new(name, loopback(port)).tls(&host, start_tls).limits(seconds, bytes)
        });
        listeners.iter().for_each(HttpListener::wait_until_ready);
        check_large_headers(&listeners);
        check_slow_headers(&listeners);
        check_drain(&listeners, || env.stop())?;
        env.discard()
    }

    /// `dev up` serves them on loopback, and they stop without a drain.
    #[test]
    fn the_embedded_atproto_servers_limit_headers() -> Result<()> {
        let network = local_network()?;
        let mut listeners = Vec::new();
        for (name, url) in [("the PLC directory", network.plc_url()), ("the PDS", network.pds_url())] {
            listeners.push(HttpListener::new(name, loopback(url.port().context("the URL has no port")?)));
        }
        check_large_headers(&listeners);
        check_slow_headers(&listeners);
        Ok(())
    }

    #[test]
    fn the_listener_of_a_bidder_conforms() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        let bidder = &market.bidders[0];
        let ports: Value = serde_json::from_slice(&std::fs::read(bidder.state().join("bidder.json"))?)?;
        let port = ports["guest"].as_u64().context("the bidder has no port")?.try_into()?;
        let listeners = [HttpListener::new("the bidder", loopback(port)).limits(30, 16 << 10)];
        check_large_headers(&listeners);
        check_slow_headers(&listeners);
        check_drain(&listeners, || bidder.stop())?;
        market.teardown()
    }
}
