//! Runs a real OpenBao server on loopback, and the `bao` CLI against it.

use crate::program::{self, CommandOutput};
use crate::stores::Certificates;
use crate::{Tools, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;
use test_support::ProcessGuard;

/// Returns the path of the `bao` executable. Fails unless the test runs under `cargo xtask e2e`.
pub fn executable() -> Result<PathBuf> {
    let directory = std::env::var_os(Tools::variable()).context("run these tests with `cargo xtask e2e`")?;
    Ok(Path::new(&directory).join("bin/bao"))
}

/// The `bao` CLI, configured for one server and token.
#[derive(Clone, Debug)]
pub struct BaoCli {
    /// The server's URL, without a trailing slash.
    pub url: String,
    /// The PEM file of the CA that signed the server's certificate, if it uses TLS.
    pub ca_file: Option<PathBuf>,
    /// The token that commands send.
    pub token: String,
}

impl BaoCli {
    /// Runs a command with `input` on stdin. A nonzero exit status is not an error.
    pub fn run_with(&self, arguments: &[&str], input: &str) -> Result<CommandOutput> {
        let mut command = Command::new(executable()?);
        command.args(arguments).env_clear().env("HOME", "/nonexistent").env("BAO_FORMAT", "json");
        command.env("BAO_ADDR", &self.url).env("BAO_TOKEN", &self.token).env("BAO_MAX_RETRIES", "0");
        command.envs(self.ca_file.iter().map(|file| ("BAO_CACERT", file)));
        program::run(&mut command, input.as_bytes(), WAIT_TIMEOUT)
    }

    /// Runs a command line, which is split at whitespace. Returns its JSON output, or `null` if it printed none.
    pub fn run(&self, line: &str) -> Result<Value> {
        let output = self.run_with(&line.split_whitespace().collect::<Vec<_>>(), "")?.ok()?;
        Ok(serde_json::from_str(&output).unwrap_or_default())
    }

    /// Sends `body` to an API path such as `secret/data/app`, and returns the response.
    pub fn write(&self, path: &str, body: &Value) -> Result<Value> {
        let output = self.run_with(&["write", path, "-"], &body.to_string())?.ok()?;
        Ok(serde_json::from_str(&output).unwrap_or_default())
    }
}

/// An initialized OpenBao server with a KV v2 engine at `secret`. Its data survives [`Self::stop`]. Dropping it kills
/// the server.
#[derive(Debug)]
pub struct OpenBao {
    /// The CLI, with the root token.
    pub cli: BaoCli,
    unseal_key: String,
    process: Option<ProcessGuard>,
    /// Declared last, so that it is deleted after the server is killed.
    directory: TempDir,
}

impl OpenBao {
    /// Starts and unseals a server that uses plain HTTP.
    pub fn start() -> Result<Self> {
        Self::create(false)
    }

    /// Like [`Self::start`], with a certificate from a new CA.
    pub fn start_with_tls() -> Result<Self> {
        Self::create(true)
    }

    fn create(tls: bool) -> Result<Self> {
        let directory = test_support::tempdir();
        let address = free_address()?;
        let mut listener = json!({"address": address.to_string(), "tls_disable": !tls});
        let certificates = tls.then(|| Certificates::generate(directory.path(), &[address.ip()])).transpose()?;
        if let Some(certificates) = &certificates {
            listener["tls_cert_file"] = json!(certificates.certificate);
            listener["tls_key_file"] = json!(certificates.key);
        }
        let url = format!("{}://{address}", if tls { "https" } else { "http" });
        let config = json!({
            "storage": {"pebbledb": {"path": directory.path().join("data")}},
            "listener": [{"tcp": listener}],
            "api_addr": url,
            "disable_clustering": true,
        });
        fs::write(directory.path().join("config.json"), config.to_string())?;
        let cli = BaoCli { url, ca_file: certificates.map(|certificates| certificates.ca), token: String::new() };
        let mut server = Self { cli, unseal_key: String::new(), process: None, directory };
        server.spawn()?;
        let keys = server.cli.run("operator init -key-shares=1 -key-threshold=1")?;
        server.unseal_key = keys["unseal_keys_b64"][0].as_str().context("`init` printed no unseal key")?.to_owned();
        server.cli.token = keys["root_token"].as_str().context("`init` printed no root token")?.to_owned();
        server.unseal()?;
        server.cli.run("secrets enable -path=secret kv-v2")?;
        server.wait_for_engine()?;
        Ok(server)
    }

    fn spawn(&mut self) -> Result<()> {
        let log_file = self.directory.path().join("log");
        let log = File::create(&log_file)?;
        let mut command = Command::new(executable()?);
        command.args(["server", "-config"]).arg(self.directory.path().join("config.json"));
        command.env_clear().env("HOME", self.directory.path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = self.process.insert(ProcessGuard::spawn(&mut command));
        until("OpenBao", WAIT_TIMEOUT, || {
            let log = fs::read_to_string(&log_file)?;
            ensure!(process.child().try_wait()?.is_none(), "OpenBao exited:\n{log}");
            Ok(log.contains("server started"))
        })
    }

    /// A KV v2 engine rejects requests for a moment after it is mounted.
    fn wait_for_engine(&self) -> Result<()> {
        until("the KV engine", WAIT_TIMEOUT, || Ok(self.cli.run("read secret/config").is_ok()))
    }

    /// A temporary directory in which tests may put their own files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Seals the server, which then answers most requests with status 503.
    pub fn seal(&self) -> Result<()> {
        self.cli.run("operator seal").map(drop)
    }

    /// Unseals the server.
    pub fn unseal(&self) -> Result<()> {
        self.cli.write("sys/unseal", &json!({"key": self.unseal_key})).map(drop)
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Starts the server again at the same address, and unseals it.
    pub fn restart(&mut self) -> Result<()> {
        self.stop();
        self.spawn()?;
        self.unseal()?;
        self.wait_for_engine()
    }
}

/// Returns a free port on a random loopback address, so that no other socket takes the port during a restart.
fn free_address() -> Result<SocketAddr> {
    let [a, b, c, ..] = RandomState::new().hash_one(()).to_le_bytes().map(|byte| byte.clamp(1, 254));
    Ok(TcpListener::bind((Ipv4Addr::new(127, a, b, c), 0))?.local_addr()?)
}
