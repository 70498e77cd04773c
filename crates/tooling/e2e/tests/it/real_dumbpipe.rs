//! Tests the guest's `dumbpipe` against the original from crates.io. Run it with `cargo xtask e2e real-dumbpipe`.
//!
//! The original always tries public relays and discovery, so the test runs in a network namespace without a route to
//! them. Its ports are therefore free. Requires root.

use anyhow::{Context, Result, ensure};
use e2e::hosts::with_hub_without_vms;
use e2e::market::{Launch, LinkRelay};
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use links::Ticket;
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use test_artifacts::DUMBPIPE_VARIABLE;

const BANNER: &[u8] = b"the server speaks first\n";
const CHUNK_BYTES: usize = 32 << 10;

/// A running `dumbpipe`. Dropping it kills the process.
struct Dumbpipe {
    process: Child,
    log: PathBuf,
}

impl Dumbpipe {
    fn start(program: &Path, root: &Path, arguments: &str) -> Result<Self> {
        let log = root.join(format!("{}.log", atproto::random_token()));
        let mut command = Command::new(program);
        command.arg0("dumbpipe").args(arguments.split(' ')).args(["--ipv4-addr", "127.0.0.1:0"]);
        command.current_dir(root).env("SOCIALWEB_GUEST_ROOT", root).env_remove("IROH_SECRET");
        Ok(Self { process: command.stderr(File::create(&log)?).spawn()?, log })
    }

    /// Returns the full and the short ticket of `listen-tcp -v`.
    fn tickets(&self) -> Result<[Ticket; 2]> {
        let is_complete = |log: String| log.contains("\nor:\ndumbpipe connect-tcp ") && log.ends_with('\n');
        until("the tickets", WAIT_TIMEOUT, || Ok(is_complete(fs::read_to_string(&self.log)?)))?;
        let log = fs::read_to_string(&self.log)?;
        let mut tickets = log.lines().filter_map(|line| line.strip_prefix("dumbpipe connect-tcp "));
        let mut next = || anyhow::Ok(tickets.next().context("a ticket is missing")?.parse::<Ticket>()?);
        Ok([next()?, next()?])
    }
}

impl Drop for Dumbpipe {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
        eprintln!("{}", fs::read_to_string(&self.log).unwrap_or_default());
    }
}

/// Starts a server that sends [`BANNER`] and then echoes, and returns its address.
fn start_echo_server() -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            std::thread::spawn(move || (&socket).write_all(BANNER).and_then(|()| io::copy(&mut &socket, &mut &socket)));
        }
    });
    Ok(address)
}

/// Opens three connections at once, and exchanges 1 MiB on each.
fn check_echo<S: Read + Write>(connect: impl Fn() -> io::Result<S>) -> Result<()> {
    let mut sockets = Vec::new();
    until("three connections", WAIT_TIMEOUT, || {
        sockets.extend(connect());
        Ok(sockets.len() == 3)
    })?;
    for socket in &mut sockets {
        let mut banner = [0; BANNER.len()];
        socket.read_exact(&mut banner)?;
        assert_eq!(banner, BANNER);
    }
    for _ in 0..(1 << 20) / CHUNK_BYTES {
        for socket in &mut sockets {
            let (sent, mut received) = (atproto::random_bytes::<CHUNK_BYTES>(), [0; CHUNK_BYTES]);
            socket.write_all(&sent)?;
            socket.read_exact(&mut received)?;
            ensure!(sent == received, "the data was altered");
        }
    }
    Ok(())
}

fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).map(|()| socket)
}

fn connect_unix(path: &Path) -> io::Result<UnixStream> {
    let socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).map(|()| socket)
}

#[test]
fn the_original_and_ours_connect_to_each_other() -> Result<()> {
    with_hub_without_vms(|_| {
        let original = std::env::var_os(DUMBPIPE_VARIABLE).map(PathBuf::from);
        let original = original.context("run this test with `cargo xtask e2e real-dumbpipe`")?;
        let (artifacts, directory, server) =
            (Artifacts::from_environment()?, tempfile::tempdir()?, start_echo_server()?);
        let (ours, root) = (&artifacts.program, directory.path());
        let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        fs::create_dir_all(root.join("etc/socialweb-guest-agent"))?;
        let config = json!({"base": "http://127.0.0.1:1", "linkRelays": [relay.url]});
        fs::write(root.join("etc/socialweb-guest-agent/bidder.json"), config.to_string())?;

        let listen = format!("listen-tcp -v --host {server}");
        let (our_listener, original_listener) =
            (Dumbpipe::start(ours, root, &listen)?, Dumbpipe::start(&original, root, &listen)?);
        // Our ticket names only the link relay. The original has no relay here, so its ticket names its UDP address.
        let ([our_ticket, _], [original_ticket, short_ticket]) =
            (our_listener.tickets()?, original_listener.tickets()?);
        for (program, ticket, port) in [(&original, &our_ticket, 2001), (ours, &original_ticket, 2002)] {
            let (address, socket) = (format!("127.0.0.1:{port}"), format!("{port}.sock"));
            let _tcp = Dumbpipe::start(program, root, &format!("connect-tcp --addr {address} {ticket}"))?;
            let _unix = Dumbpipe::start(program, root, &format!("connect-unix --socket-path {socket} {ticket}"))?;
            let name = program.display();
            check_echo(|| connect_tcp(&address)).with_context(|| format!("{name} connect-tcp"))?;
            check_echo(|| connect_unix(&root.join(&socket))).with_context(|| format!("{name} connect-unix"))?;
        }

        // The transport script of a rental relies on the short ticket and on this warning.
        assert_ne!(original_ticket, short_ticket);
        assert_eq!(short_ticket, Ticket::new(original_ticket.id(), []));
        let log = fs::read_to_string(&original_listener.log)?;
        ensure!(log.lines().any(|line| line == "Warning: Failed to connect to the home relay"), "{log}");
        relay.teardown()
    })
}
