//! Simulates several hosts with network namespaces. Requires root.
//!
//! A test runs in a namespace of its own, the *hub*, which has no route to the real network. Each further [`Host`] is
//! connected only to the hub, and its firewall drops inbound connections. Hosts reach each other only if the hub has a
//! public host.
//!
//! The hub also has its own mount namespace, in which a test can replace the resolver and the trusted CAs.

use crate::{Artifacts, Named, WAIT_TIMEOUT, program, until};
use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs, io};

/// The address at which hosts reach servers in the hub.
pub const HUB_IP: Ipv4Addr = Ipv4Addr::new(192, 168, 100, 1);

/// The system's trusted CAs, which [`Hub::trust`] replaces.
pub const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Marks the test process that runs in the hub.
const IN_HUB_VARIABLE: &str = "E2E_IN_HUB_NAMESPACE";

/// The proxies and CA bundles of the real network, which would override those of the hub.
const OUTSIDE_VARIABLES: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR", "CURL_CA_BUNDLE"];

const FORWARDING_SETTING: &str = "/proc/sys/net/ipv4/ip_forward";

const OUTBOUND_ONLY_RULES: &str = "table inet outbound_only {
    chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; }
}";

/// Drops packets as they arrive, so that the sender sees no error.
const PARTITION_CHAIN: &str = "chain input { type filter hook input priority 0; iifname $LINK drop; }";

/// Runs `test` in a new hub. Call it as the whole body of a `#[test]` function.
///
/// The function is run again in a child process, because the tests of one process share the threads of a tokio runtime.
pub fn with_hub(test: impl FnOnce(&Hub) -> Result<()>) -> Result<()> {
    if env::var_os(IN_HUB_VARIABLE).is_none() {
        fill_kernel_cache()?;
    } else {
        crate::acquire_vm_slot()?;
    }
    with_hub_without_vms(test)
}

/// Like [`with_hub`], for a test that needs no guest kernel.
pub fn with_hub_without_vms(test: impl FnOnce(&Hub) -> Result<()>) -> Result<()> {
    if env::var_os(IN_HUB_VARIABLE).is_some() {
        run_script(Command::new("sh"), &format!("ip link set lo up; ip address add {HUB_IP}/32 dev lo"))?;
        fs::write(FORWARDING_SETTING, "0")?;
        return test(&Hub(tempfile::tempdir()?));
    }
    let thread = std::thread::current();
    let test_name = thread.name().context("the test's thread has no name")?;
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount"]).arg(env::current_exe()?).args(["--exact", test_name, "--nocapture"]);
    for name in OUTSIDE_VARIABLES {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    let output = command.env(IN_HUB_VARIABLE, "1").output().context("cannot run unshare")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    eprintln!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success() && stdout.contains(" 1 passed"), "the test failed in its network namespace");
    Ok(())
}

/// Downloads the guest kernel unless it is cached. Processes in the hub cannot reach the package mirror.
fn fill_kernel_cache() -> Result<()> {
    let (artifacts, state_dir) = (Artifacts::from_environment()?, tempfile::tempdir()?);
    let mut command = Command::new(&artifacts.program);
    command.args(["host", "prepare"]).env("SOCIALWEB_AGENT", &artifacts.agent).env("SOCIALWEB_STATE", state_dir.path());
    program::run(&mut command, b"", 2 * WAIT_TIMEOUT)?.ok().map(drop)
}

/// The network namespace of the test process.
pub struct Hub(tempfile::TempDir);

impl Hub {
    /// Starts a DNS server with empty `zones`, and makes it the resolver of the hub and of every host.
    pub fn start_dns(&self, zones: &[&str]) -> Result<Named> {
        let dns = Named::start_on((HUB_IP, 53).into(), zones)?;
        // The file must outlive this call, because a VM's jail cannot mount one that is deleted.
        let file = self.0.path().join("resolv.conf");
        fs::write(&file, format!("nameserver {HUB_IP}\n"))?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
        bind_mount(&file, "/etc/resolv.conf")?;
        Ok(dns)
    }

    /// Replaces the system's CA bundle with a PEM file, in the hub and on every host.
    pub fn trust(&self, roots_file: &Path) -> Result<()> {
        bind_mount(roots_file, CA_BUNDLE)
    }

    /// Adds a host on the subnet `192.168.NUMBER.0/24`.
    pub fn add_host(&self, number: u8) -> Result<Host> {
        let process = Command::new("unshare").args(["--net", "cat"]).stdin(Stdio::piped()).spawn()?;
        let host = Host { ip: Ipv4Addr::new(192, 168, number, 2), link: format!("host{number}"), process };
        let (link, pid) = (&host.link, host.process.id());
        until("the host's network namespace", WAIT_TIMEOUT, || {
            Ok(fs::read_link(format!("/proc/{pid}/ns/net"))? != fs::read_link("/proc/self/ns/net")?)
        })?;
        let hub_script = format!(
            "ip link add name {link} up type veth peer name {link} netns {pid}
            ip address add 192.168.{number}.1/24 dev {link}"
        );
        run_script(Command::new("sh"), &hub_script)?;
        let host_script = format!(
            "ip link set lo up; ip link set dev {link} up
            ip address add 192.168.{number}.2/24 dev {link}
            ip route add default via 192.168.{number}.1
            echo '{OUTBOUND_ONLY_RULES}' | nft -f -"
        );
        run_script(host.shell(), &host_script)?;
        Ok(host)
    }

    /// Like [`Self::add_host`], but the hub and the other hosts can connect to its `tcp_ports`.
    pub fn add_public_host(&self, number: u8, tcp_ports: &[u16]) -> Result<Host> {
        let host = self.add_host(number)?;
        for port in tcp_ports {
            run_script(host.shell(), &format!("nft add rule inet outbound_only input tcp dport {port} accept"))?;
        }
        fs::write(FORWARDING_SETTING, "1")?;
        Ok(host)
    }
}

/// A network namespace that is connected to the hub.
pub struct Host {
    /// Its only address besides loopback.
    pub ip: Ipv4Addr,
    /// The name of both ends of the veth pair.
    link: String,
    /// Keeps the namespace alive. It exits when its stdin closes, even if the test is killed.
    process: Child,
}

impl Host {
    /// The command prefix that runs a program on this host.
    pub fn launcher(&self) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/proc/{}/ns/net", self.process.id())]
    }

    /// Opens this host's network namespace.
    pub fn namespace(&self) -> Result<Namespace> {
        Ok(Namespace(fs::File::open(format!("/proc/{}/ns/net", self.process.id()))?))
    }

    /// Silently drops all packets between this host and the hub.
    pub fn disconnect(&self) -> Result<()> {
        self.run_on_both_ends(&format!("echo \"table inet $LINK {{ {PARTITION_CHAIN}; }}\" | nft -f -"))
    }

    /// Reverts [`Self::disconnect`].
    pub fn reconnect(&self) -> Result<()> {
        self.run_on_both_ends("nft delete table inet $LINK")
    }

    /// Silently drops all packets from `peer`, which can still reach the hub and the other hosts.
    pub fn block(&self, peer: &Self) -> Result<()> {
        let chain = format!("chain input {{ type filter hook input priority -1; ip saddr {} drop; }}", peer.ip);
        run_script(self.shell(), &format!("echo 'table inet block_{} {{ {chain}; }}' | nft -f -", peer.link))
    }

    /// Reverts [`Self::block`].
    pub fn unblock(&self, peer: &Self) -> Result<()> {
        run_script(self.shell(), &format!("nft delete table inet block_{}", peer.link))
    }

    /// Runs a script in the hub and on this host, with the name of the veth pair in `$LINK`.
    fn run_on_both_ends(&self, script: &str) -> Result<()> {
        let script = format!("LINK={}; {script}", self.link);
        [Command::new("sh"), self.shell()].into_iter().try_for_each(|shell| run_script(shell, &script))
    }

    fn shell(&self) -> Command {
        let launcher = self.launcher();
        let mut command = Command::new(&launcher[0]);
        command.args(&launcher[1..]).arg("sh");
        command
    }
}

/// The network namespace of a [`Host`].
pub struct Namespace(fs::File);

impl Namespace {
    /// Calls `create` on a thread in this namespace. The sockets that it creates stay there.
    pub fn run<T: Send>(&self, create: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
                create()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // `wait` closes stdin first.
        let _ = self.process.wait();
    }
}

fn bind_mount(source: &Path, target: &str) -> Result<()> {
    program::run(Command::new("mount").arg("--bind").arg(source).arg(target), b"", WAIT_TIMEOUT)?.ok().map(drop)
}

fn run_script(mut shell: Command, script: &str) -> Result<()> {
    program::run(shell.args(["-ec", script]), b"", WAIT_TIMEOUT)?.ok().map(drop)
}
