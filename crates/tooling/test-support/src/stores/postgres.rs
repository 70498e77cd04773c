//! A PostgreSQL server that requires a password.

use super::Certificates;
use crate::process::{Process, free_address, run};
use anyhow::{Context, Result};
use rustix::process::{Signal, geteuid};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The user and group `nobody`, as which the server runs if the test runs as root. PostgreSQL refuses to run as root.
const UNPRIVILEGED_ID: u32 = 65534;
const USER: &str = "tester";

/// A running PostgreSQL server.
#[derive(Debug)]
pub struct Postgres {
    pooler: Option<Process>,
    process: Option<Process>,
    address: SocketAddr,
    certificates: Option<Certificates>,
    /// Declared last, so that it is deleted after the server has exited.
    directory: TempDir,
}

impl Postgres {
    /// The password in the URLs.
    pub const PASSWORD: &str = "store-test-password";

    /// Starts a server without TLS, and waits until it is ready.
    pub fn start() -> Result<Self> {
        Self::launch(false)
    }

    /// Like [`Self::start`], but clients must use TLS with a client certificate.
    pub fn start_with_tls() -> Result<Self> {
        Self::launch(true)
    }

    fn launch(tls: bool) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("postgres-").tempdir()?;
        let (path, address) = (directory.path().to_owned(), free_address()?);
        let certificates = tls.then(|| Certificates::generate(&path, &[address.ip()])).transpose()?;
        fs::write(path.join("password"), Self::PASSWORD)?;
        let rule = if tls {
            "hostssl all all all scram-sha-256 clientcert=verify-ca"
        } else {
            "host all all all scram-sha-256"
        };
        fs::write(path.join("hba.conf"), rule)?;
        if geteuid().is_root() {
            for file in fs::read_dir(&path)?.flatten().map(|entry| entry.path()).chain([path.clone()]) {
                chown(file, Some(UNPRIVILEGED_ID), Some(UNPRIVILEGED_ID))?;
            }
        }
        let mut postgres = Self { pooler: None, process: None, address, certificates, directory };
        let mut initdb = postgres.command("initdb")?;
        initdb.args([
            "-D",
            "data",
            "-U",
            USER,
            "--pwfile=password",
            "--auth=scram-sha-256",
            "--no-sync",
            "--no-locale",
        ]);
        run(&mut initdb, "")?;
        postgres.restart()?;
        Ok(postgres)
    }

    /// The store URL, with the password.
    pub fn url(&self) -> String {
        self.url_for(&[self.address], "socialweb")
    }

    /// The URL of the store in `schema`, at `addresses`, which may be proxies for the server.
    pub fn url_for(&self, addresses: &[SocketAddr], schema: &str) -> String {
        let hosts = addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        format!("postgres://{USER}:{}@{hosts}/postgres?schema={schema}&{}", Self::PASSWORD, self.tls_parameters())
    }

    /// The server's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The certificates, if the server uses TLS.
    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// Runs `sql` with psql, and returns the rows without a header.
    pub fn execute(&self, sql: &str) -> Result<String> {
        let url = format!("postgres://{USER}@{}/postgres?{}", self.address, self.tls_parameters());
        run(self.command("psql")?.env("PGPASSWORD", Self::PASSWORD).args(["-XAt", "-d", &url, "-c", sql]), "")
    }

    /// Starts PgBouncer in session mode with its default settings, in front of a server without TLS. Returns its address.
    pub fn start_pooler(&mut self) -> Result<SocketAddr> {
        self.start_pooler_with("pool_mode = session")
    }

    /// Like [`Self::start_pooler`], with these lines of `pgbouncer.ini`. It replaces an earlier pooler.
    pub fn start_pooler_with(&mut self, settings: &str) -> Result<SocketAddr> {
        let (path, address) = (self.directory.path(), free_address()?);
        let config = format!(
            "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\nunix_socket_dir =\n\
             {settings}\nauth_type = scram-sha-256\nauth_file = users\n",
            self.address.ip(),
            self.address.port(),
            address.ip(),
            address.port()
        );
        fs::write(path.join("pgbouncer.ini"), config)?;
        fs::write(path.join("users"), format!("\"{USER}\" \"{}\"\n", Self::PASSWORD))?;
        // An absolute path replaces the directory of PostgreSQL's programs.
        let mut command = self.command("/usr/sbin/pgbouncer")?;
        let process = Process::spawn(command.arg("pgbouncer.ini"), &path.join("pgbouncer.log"), Signal::KILL)?;
        self.pooler.insert(process).wait_for_log("process up")?;
        Ok(address)
    }

    /// Stops the server without a checkpoint, like a crash.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Stops the server if it is running, starts it on its data, and waits until it is ready.
    pub fn restart(&mut self) -> Result<()> {
        self.stop();
        let path = self.directory.path();
        let mut command = self.command("postgres")?;
        command.args([
            "-D",
            "data",
            "-k",
            "",
            "-h",
            &self.address.ip().to_string(),
            "-p",
            &self.address.port().to_string(),
        ]);
        // The page cache survives a killed process, so these tests need no fsync.
        command.args(["--fsync=off", "--shared_buffers=32MB", "--dynamic_shared_memory_type=mmap"]);
        command.arg(format!("--hba_file={}", path.join("hba.conf").display()));
        if let Some(Certificates { ca, certificate, key }) = &self.certificates {
            let files = [("ca", ca), ("cert", certificate), ("key", key)];
            command.arg("--ssl=on").args(files.map(|(name, path)| format!("--ssl_{name}_file={}", path.display())));
        }
        // On SIGQUIT, the server also ends its child processes.
        let process = Process::spawn(&mut command, &path.join("log"), Signal::QUIT)?;
        self.process.insert(process).wait_for_log("ready to accept connections")
    }

    /// Suspends all of the server's processes with SIGSTOP. Its connections stay open.
    pub fn freeze(&mut self) -> Result<()> {
        self.process.as_mut().context("the server is stopped")?.signal(Signal::STOP)
    }

    /// Resumes a frozen server.
    pub fn thaw(&mut self) -> Result<()> {
        self.process.as_mut().context("the server is stopped")?.signal(Signal::CONT)
    }

    fn tls_parameters(&self) -> String {
        match &self.certificates {
            None => "sslmode=disable".to_owned(),
            Some(Certificates { ca, certificate, key }) => format!(
                "sslmode=verify-full&sslrootcert={}&sslcert={}&sslkey={}",
                ca.display(),
                certificate.display(),
                key.display()
            ),
        }
    }

    fn command(&self, program: &str) -> Result<Command> {
        let mut command = Command::new(program_directory()?.join(program));
        command.env_clear().current_dir(self.directory.path());
        if geteuid().is_root() {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        Ok(command)
    }
}

/// Returns the directory with the programs of the newest installed server.
fn program_directory() -> Result<PathBuf> {
    let versions = fs::read_dir(Path::new("/usr/lib/postgresql")).into_iter().flatten().flatten();
    let directories = versions.map(|version| version.path().join("bin"));
    directories.filter(|path| path.join("postgres").exists()).max().context("install the Debian package postgresql")
}
