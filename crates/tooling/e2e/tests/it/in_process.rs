//! `server::start`: however a server ends, it leaves no task or port in the program that has started it.

use anyhow::{Context, Result};
use e2e::gateway::local_network;
use e2e::stores::Postgres;
use e2e::{WAIT_TIMEOUT, until};
use server::Handle;
use std::future::poll_fn;
use std::net::{Ipv4Addr, TcpStream};
use std::task::Poll;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The number of points at which a start is cancelled.
const CANCELLATIONS: usize = 12;

/// A gateway that rents nodes, and has every port. Its runtime runs nothing else.
struct Fixture {
    runtime: Runtime,
    flags: Vec<String>,
    ports: Vec<u16>,
    directory: TempDir,
    _network: atproto_server::LocalNetwork,
}

impl Fixture {
    fn new(extra_flags: &[String]) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let network = local_network()?;
        let mut flags = vec![
            format!("--state={}", directory.path().join("state").display()),
            format!("--agent={}", e2e::Artifacts::from_environment()?.agent.display()),
            format!("--plc-url={}", network.plc_url()),
            format!("--handle-resolver={}", network.pds_url()),
            format!("--market-relay={}", network.relay_url()),
            format!("--link-relay=http://127.0.0.1:{}", test_support::reserve_ports(1)),
        ];
        flags.extend(["--allow-anyone", "--atproto-allow-network=127.0.0.0/8"].map(String::from));
        flags.extend_from_slice(extra_flags);
        let mut ports = Vec::new();
        for flag in ["listen", "gateway-listen", "ingress-listen", "ssh-listen"] {
            let port = test_support::reserve_ports(1);
            flags.push(format!("--{flag}=127.0.0.1:{port}"));
            ports.push(port);
        }
        Ok(Self { runtime: Runtime::new()?, flags, ports, directory, _network: network })
    }

    /// Starts the server, and drops the future once it has been polled `max_polls` times. Also returns the polls.
    fn start(&self, max_polls: usize) -> Result<(Option<Handle>, usize)> {
        let mut config = socialweb_computer::server_config(&self.flags)?;
        config.providers = server_base::simulated_nodes::providers(&self.directory.path().join("nodes"));
        let mut start = Box::pin(server::start(config));
        let mut polls = 0;
        let limited = poll_fn(move |context| {
            polls += 1;
            match start.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(result.map(|handle| (Some(handle), polls))),
                Poll::Pending if polls == max_polls => Poll::Ready(Ok((None, polls))),
                Poll::Pending => Poll::Pending,
            }
        });
        self.runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, limited).await })?
    }

    fn open_ports(&self) -> usize {
        self.ports.iter().filter(|port| TcpStream::connect((Ipv4Addr::LOCALHOST, **port)).is_ok()).count()
    }

    fn wait_until_nothing_remains(&self, event: &str) -> Result<()> {
        let tasks = || self.runtime.metrics().num_alive_tasks();
        // A longer wait would accept a leaked task that ends at a timeout of its own.
        until("the end of the server", WAIT_TIMEOUT / 8, || Ok(tasks() == 0 && self.open_ports() == 0))
            .with_context(|| format!("{} tasks and {} ports remain after {event}", tasks(), self.open_ports()))
    }

    fn stop_in_every_way(&self) -> Result<()> {
        let (handle, _) = self.start(usize::MAX)?;
        let handle = handle.context("the start was cancelled")?;
        assert_eq!(handle.address().port(), self.ports[0]);
        assert_eq!(self.open_ports(), self.ports.len());
        self.runtime.block_on(handle.stop())?;

        // After `stop`, the next server starts without a wait.
        let (handle, polls) = self.start(usize::MAX)?;
        drop(handle);
        self.wait_until_nothing_remains("the drop of the handle")?;

        for max_polls in (1..polls).step_by(polls.div_ceil(CANCELLATIONS)) {
            drop(self.start(max_polls)?);
            self.wait_until_nothing_remains(&format!("a cancellation at poll {max_polls} of {polls}"))?;
        }
        let (handle, _) = self.start(usize::MAX)?;
        self.runtime.block_on(handle.context("the start was cancelled")?.stop())?;
        self.wait_until_nothing_remains("the stop")
    }
}

#[test]
fn a_server_leaves_nothing_after_a_stop_a_drop_or_a_cancelled_start() -> Result<()> {
    Fixture::new(&[])?.stop_in_every_way()
}

mod long {
    use super::*;

    #[test]
    fn a_replica_leaves_nothing_after_a_stop_a_drop_or_a_cancelled_start() -> Result<()> {
        let postgres = Postgres::start()?;
        let directory = tempfile::tempdir()?;
        let key_file = directory.path().join("key");
        let generate = ["admin", "key", "generate"];
        let generated = std::process::Command::new(e2e::Artifacts::from_environment()?.program)
            .args(generate)
            .arg(&key_file)
            .output()?;
        assert!(generated.status.success(), "{generated:?}");
        let flags = [format!("--store={}", postgres.url()), format!("--encryption-key-file={}", key_file.display())];
        Fixture::new(&flags)?.stop_in_every_way()
    }
}
