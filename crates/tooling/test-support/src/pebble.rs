//! Runs Debian's `pebble`, the ACME test server of Let's Encrypt.

use crate::Named;
use crate::process::{Process, free_address, run};
use crate::stores::Certificates;
use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The settings of a [`Pebble`].
#[derive(Clone, Debug)]
pub struct PebbleOptions {
    /// The address to listen on. The default is a random loopback address.
    pub ip: Option<IpAddr>,
    /// The port to which it connects for HTTP-01 challenges.
    pub http_port: u16,
    /// The port to which it connects for TLS-ALPN-01 challenges.
    pub tls_port: u16,
    /// The lifetime of the certificates that it issues, in whole seconds.
    pub validity: Duration,
}

impl Default for PebbleOptions {
    fn default() -> Self {
        Self { ip: None, http_port: 80, tls_port: 443, validity: Duration::from_secs(90 * 24 * 3600) }
    }
}

/// A certificate authority that validates challenges, and resolves names only with one [`Named`]. Dropping it kills it.
#[derive(Debug)]
pub struct Pebble {
    address: SocketAddr,
    management_address: SocketAddr,
    dns_address: SocketAddr,
    server_certificates: Certificates,
    /// The logs of the processes before the latest one.
    earlier_logs: String,
    process: Option<Process>,
    directory: TempDir,
}

impl Pebble {
    /// Starts a certificate authority.
    pub fn start(dns: &Named, options: &PebbleOptions) -> Result<Self> {
        Self::with_resolver(dns.address(), options)
    }

    /// Like [`Self::start`], for a CA that sends its queries to `dns_address`.
    pub fn with_resolver(dns_address: SocketAddr, options: &PebbleOptions) -> Result<Self> {
        let directory = crate::tempdir();
        let ip = options.ip.unwrap_or(free_address()?.ip());
        let listeners = [TcpListener::bind((ip, 0))?, TcpListener::bind((ip, 0))?];
        let (address, management_address) = (listeners[0].local_addr()?, listeners[1].local_addr()?);
        drop(listeners);
        let server_certificates = Certificates::generate(directory.path(), &[ip])?;
        let config = json!({"pebble": {
            "listenAddress": address, "managementListenAddress": management_address,
            "httpPort": options.http_port, "tlsPort": options.tls_port,
            "certificate": server_certificates.certificate, "privateKey": server_certificates.key,
            "certificateValidityPeriod": options.validity.as_secs(),
        }});
        fs::write(directory.path().join("config.json"), config.to_string())?;
        fs::write(directory.path().join("log"), "")?;
        let mut pebble = Self {
            address,
            management_address,
            dns_address,
            server_certificates,
            earlier_logs: String::new(),
            process: None,
            directory,
        };
        fs::copy(pebble.ca_file(), pebble.roots_file())?;
        pebble.restart()?;
        Ok(pebble)
    }

    /// The URL of the ACME directory.
    pub fn directory_url(&self) -> String {
        format!("https://{}/dir", self.address)
    }

    /// The PEM file of the CA that certifies [`Self::directory_url`]. It does not certify the issued certificates.
    pub fn ca_file(&self) -> PathBuf {
        self.server_certificates.ca.clone()
    }

    /// A PEM file with [`Self::ca_file`] and the roots of all issued certificates. [`Self::restart`] appends to it.
    pub fn roots_file(&self) -> PathBuf {
        self.directory.path().join("roots.pem")
    }

    /// Kills the server, so that connections are refused.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Starts a new server on the same address. Pebble stores nothing, so it has a new root and no accounts.
    pub fn restart(&mut self) -> Result<()> {
        self.stop();
        self.earlier_logs = self.log()?;
        let mut command = Command::new("pebble");
        command.arg("-config").arg(self.directory.path().join("config.json"));
        command.arg("-dnsserver").arg(self.dns_address.to_string());
        // Without these, Pebble sleeps, rejects nonces and reuses authorizations at random.
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        let mut process = Process::spawn(&mut command, &self.directory.path().join("log"), Signal::KILL)?;
        process.wait_for_log("ACME directory available")?;
        self.process = Some(process);
        for address in [self.address, self.management_address] {
            crate::eventually_blocking("Pebble to listen", || TcpStream::connect(address));
        }
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*", "--cacert"]).arg(self.ca_file());
        let root = run(curl.arg(format!("https://{}/roots/0", self.management_address)), "")?;
        Ok(fs::write(self.roots_file(), fs::read_to_string(self.roots_file())? + &root + "\n")?)
    }

    /// Suspends the server, so that requests time out. It keeps its root and accounts.
    pub fn pause(&mut self) -> Result<()> {
        self.process.as_mut().context("Pebble is stopped")?.signal(Signal::STOP)
    }

    /// Reverts [`Self::pause`].
    pub fn resume(&mut self) -> Result<()> {
        self.process.as_mut().context("Pebble is stopped")?.signal(Signal::CONT)
    }

    /// Returns the log since the first start.
    pub fn log(&self) -> Result<String> {
        Ok(self.earlier_logs.clone() + &fs::read_to_string(self.directory.path().join("log"))?)
    }

    /// Counts the requests for a new order since the first start.
    pub fn order_count(&self) -> Result<usize> {
        Ok(self.log()?.matches("POST /order-plz").count())
    }

    /// Counts the certificates issued since the first start.
    pub fn issued_count(&self) -> Result<usize> {
        Ok(self.log()?.matches("Issued certificate serial").count())
    }
}
