//! Runs Debian's `unbound`, a recursive DNS resolver.

use crate::Named;
use crate::process::{Process, free_address};
use anyhow::Result;
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use tempfile::TempDir;

/// A resolver that starts every lookup at one [`Named`], and follows its delegations. Dropping it kills it.
#[derive(Debug)]
pub struct Unbound {
    address: SocketAddr,
    _process: Process,
    _directory: TempDir,
}

impl Unbound {
    /// Starts a resolver for `zone`, which `named` serves. Like that of Let's Encrypt, it varies the case of names.
    pub fn start(named: &Named, zone: &str) -> Result<Self> {
        let (directory, address) = (crate::tempdir(), free_address()?);
        let [interface, server] =
            [address, named.address()].map(|address| format!("{}@{}", address.ip(), address.port()));
        let config = format!(
            r#"server:
                interface: {interface}
                username: ""
                chroot: ""
                pidfile: ""
                use-syslog: no
                do-ip6: no
                do-not-query-localhost: no
                use-caps-for-id: yes
                module-config: "iterator"
                local-zone: "." refuse
                local-zone: "{zone}." transparent
            stub-zone:
                name: "{zone}."
                stub-addr: {server}
            "#
        );
        let config_file = directory.path().join("unbound.conf");
        fs::write(&config_file, config)?;
        let mut command = Command::new("/usr/sbin/unbound");
        command.args(["-d", "-c"]).arg(config_file);
        let mut process = Process::spawn(&mut command, &directory.path().join("log"), Signal::KILL)?;
        process.wait_for_log("start of service")?;
        Ok(Self { address, _process: process, _directory: directory })
    }

    /// The address on which it serves UDP and TCP.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
