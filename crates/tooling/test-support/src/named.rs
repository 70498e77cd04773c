//! Runs Debian's `named`, an authoritative DNS server.

use crate::process::{Process, run};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;
use tempfile::TempDir;

/// The TTL of every record and of negative responses is one second, so that resolvers see changes soon.
const EMPTY_ZONE: &str = "$TTL 1\n@ SOA ns.invalid. admin.invalid. 1 60 60 60 1\n@ NS ns.invalid.\n";
const MAX_PORT_ATTEMPTS: usize = 100;

/// A DNS server that serves its own zones and refuses other queries. It contacts no other server. Dropping it kills it.
#[derive(Debug)]
pub struct Named {
    address: SocketAddr,
    _process: Process,
    directory: TempDir,
}

impl Named {
    /// The name of the TSIG key that may update every zone (RFC 2136).
    pub const KEY_NAME: &str = "test-key";
    /// That key's algorithm.
    pub const KEY_ALGORITHM: &str = "hmac-sha256";
    /// That key's secret, in base64.
    pub const KEY_SECRET: &str = "c2VjcmV0LW9mLXRoZS10ZXN0LWRucy1zZXJ2ZXItMDE=";

    /// Starts a server with empty `zones`, such as `test`, on a free port of 127.0.0.1.
    pub fn start(zones: &[&str]) -> Result<Self> {
        let free_address = (0..MAX_PORT_ATTEMPTS).find_map(|_| {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, crate::reserve_ports(1)));
            UdpSocket::bind(address).ok().map(|_| address)
        });
        Self::start_on(free_address.context("no port is free for both TCP and UDP")?, zones)
    }

    /// Like [`Self::start`], on the IPv4 address of a network interface.
    pub fn start_on(address: SocketAddr, zones: &[&str]) -> Result<Self> {
        let directory = crate::tempdir();
        let (key_name, algorithm, secret) = (Self::KEY_NAME, Self::KEY_ALGORITHM, Self::KEY_SECRET);
        let mut config = format!(
            r#"options {{
                directory "{}"; pid-file none; session-keyfile none;
                listen-on port {} {{ {}; }}; listen-on-v6 {{ none; }}; reuseport no;
                recursion no; dnssec-validation no; notify no; check-names primary ignore; querylog yes;
            }};
            controls {{ }};
            key "{key_name}" {{ algorithm {algorithm}; secret "{secret}"; }};
            "#,
            directory.path().display(),
            address.port(),
            address.ip(),
        );
        for zone in zones {
            fs::write(directory.path().join(format!("{zone}.zone")), EMPTY_ZONE)?;
            let updates = format!(r#"allow-update {{ key "{key_name}"; }};"#);
            writeln!(config, r#"zone "{zone}" {{ type primary; file "{zone}.zone"; {updates} }};"#)?;
        }
        let config_file = directory.path().join("named.conf");
        fs::write(&config_file, config)?;
        let mut command = Command::new("/usr/sbin/named");
        command.args(["-g", "-4", "-n", "1", "-c"]).arg(config_file);
        let mut process = Process::spawn(&mut command, &directory.path().join("log"), Signal::KILL)?;
        process.wait_for_log(" running\n")?;
        Ok(Self { address, _process: process, directory })
    }

    /// The address on which it serves UDP and TCP.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the records of one name and type, as in `set("*.example.test", "A", &["127.0.0.1"])`. Each value is in
    /// zone file syntax. Without values, the records are deleted.
    pub fn set(&self, name: &str, record_type: &str, values: &[&str]) -> Result<()> {
        let mut script = format!("server {} {}\ncheck-names off\n", self.address.ip(), self.address.port());
        writeln!(script, "key {}:{} {}", Self::KEY_ALGORITHM, Self::KEY_NAME, Self::KEY_SECRET)?;
        writeln!(script, "update delete {name} {record_type}")?;
        for value in values {
            writeln!(script, "update add {name} 1 {record_type} {value}")?;
        }
        run(Command::new("nsupdate").args(["-v", "-t", "60"]), &(script + "send\n")).map(drop)
    }

    /// Returns the records of one name and type in zone file syntax.
    pub fn lookup(&self, name: &str, record_type: &str) -> Result<Vec<String>> {
        let (server, port) = (format!("@{}", self.address.ip()), self.address.port().to_string());
        let output = run(Command::new("dig").args(["-r", "+short", &server, "-p", &port, name, record_type]), "")?;
        Ok(output.lines().map(str::to_owned).collect())
    }

    /// Returns its log, which lists every query and update.
    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory.path().join("log"))?)
    }
}
