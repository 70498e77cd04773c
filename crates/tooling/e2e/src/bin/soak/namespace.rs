//! The namespaces of one deployment: a network with only loopback, and its own host names and mounts.

use anyhow::{Context, Result, ensure};
use os_linux::child::{ChildLimits, confine};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The proxies and CA bundles of the real network.
const OUTSIDE_VARIABLES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Returns a command that runs this program in new namespaces. Its exit, or that of this process, ends all processes
/// in them.
pub(crate) fn command() -> Result<Command> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]).arg(std::env::current_exe()?);
    for name in OUTSIDE_VARIABLES {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    // No server has a public certificate, and each new client would parse the host's roots again.
    command.env("SSL_CERT_FILE", "/dev/null");
    confine(&mut command, ChildLimits::default());
    Ok(command)
}

/// Starts loopback, and resolves `hosts` to it. `directory` gets the file of the host names.
pub(crate) fn prepare(directory: &Path, hosts: &[String]) -> Result<()> {
    // The first process of a PID namespace has the ID 1, so this never changes the host's own mounts.
    ensure!(std::process::id() == 1, "a deployment runs only in the namespaces that the soak creates");
    // The kernel sends SIGHUP to a process group with frozen members when its shell exits.
    rustix::process::setsid().context("cannot start a session")?;
    run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let file = directory.join("hosts");
    fs::write(&file, format!("127.0.0.1 localhost {}\n", hosts.join(" ")))?;
    mount_bind(&file, "/etc/hosts").context("cannot replace /etc/hosts")
}

/// Releases the file of [`prepare`].
pub(crate) fn restore_hosts() -> Result<()> {
    Ok(unmount("/etc/hosts", UnmountFlags::DETACH)?)
}

/// Resets the connections to a TCP port for `duration`.
pub(crate) fn block_port(port: u16, duration: Duration) -> Result<()> {
    let table = format!("inet port{port}");
    let chain = format!("add chain {table} blocked {{ type filter hook output priority 0; }}");
    let rule = format!("add rule {table} blocked tcp dport {port} reject with tcp reset");
    run(Command::new("/usr/sbin/nft").arg(format!("add table {table}; {chain}; {rule}")))?;
    std::thread::sleep(duration);
    run(Command::new("/usr/sbin/nft").arg(format!("delete table {table}")))
}

/// Runs a command, and fails with its error output.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
