//! Runs the TypeScript scripts of `tests/interop`, and the reference AT Protocol servers from npm.
//!
//! Tests use them to check compatibility with the official implementation. The *PDS* is the server that hosts accounts.
//! An account has a readable name (*handle*) and a permanent ID (*DID*), which is registered in the *PLC directory*.

mod sign_in;

use crate::stores::Certificates;
use crate::wait::WAIT_TIMEOUT;
use crate::{Streaming, program};
use anyhow::{Context, Result, ensure};
use atproto::{Did, Handle, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Secret, Url, xrpc};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(600);

fn script_command(name: &str, input: &Value) -> Result<Command> {
    let package_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/interop");
    ensure!(package_dir.join("node_modules").exists(), "tests/interop/node_modules is missing; run `cargo xtask e2e`");
    let mut command = Command::new("node");
    // The scripts connect only to the test's own servers, which must not go through a proxy.
    command.current_dir(package_dir).args([name, &input.to_string()]).env("no_proxy", "*");
    // Node.js has its own list of CAs, which lacks those that a test has added to the system's.
    command.env("NODE_EXTRA_CA_CERTS", crate::hosts::CA_BUNDLE);
    Ok(command)
}

/// Runs a script such as `verify-repository.ts` with `input` as its argument, and returns its stdout.
pub fn run_script(name: &str, input: &Value) -> Result<String> {
    program::run(&mut script_command(name, input)?, b"", SCRIPT_TIMEOUT)?.ok()
}

/// Starts a script that the test interacts with.
pub fn start_script(name: &str, input: &Value) -> Result<Streaming> {
    Streaming::start(&mut script_command(name, input)?)
}

/// An account on the reference PDS.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReferenceAccount {
    /// The DID.
    pub did: Did,
    /// The handle.
    pub handle: Handle,
    /// The access token of a password session.
    pub access_jwt: Secret,
}

/// The reference PLC directory and PDS. Dropping it kills them and deletes their data.
#[derive(Debug)]
pub struct ReferenceNetwork {
    /// The PLC directory.
    pub plc_url: Url,
    /// The PDS, which also resolves handles.
    pub pds_url: Url,
    /// The accounts, in the order of their handles in [`Self::start`].
    pub accounts: Vec<ReferenceAccount>,
    process: Streaming,
    _directory: TempDir,
}

fn http_client() -> HttpClient {
    HttpClient::new(HttpOptions { timeout: WAIT_TIMEOUT, ..HttpOptions::loopback() })
}

impl ReferenceNetwork {
    /// The password of every account.
    pub const PASSWORD: &str = "a password for tests";

    /// Starts the servers and creates accounts. The PDS reserves many common words; handles like `account1.test` work.
    pub fn start(handles: &[&str]) -> Result<Self> {
        Self::start_with(handles, json!({}))
    }

    /// Like [`Self::start`], but the PDS registers its accounts in the given PLC directory.
    pub fn start_with_directory(handles: &[&str], plc_url: &Url) -> Result<Self> {
        Self::start_with(handles, json!({"plcUrl": atproto::http::origin(plc_url)}))
    }

    /// Like [`Self::start`], for clients on other [hosts](crate::hosts). Both servers listen on `ip`, and the PDS
    /// serves `https://HOSTNAME`. That name must resolve to `ip`, and the system must trust the certificate.
    pub fn start_public(handles: &[&str], ip: Ipv4Addr, hostname: &str, tls: &Certificates) -> Result<Self> {
        let https = json!({"ip": ip, "hostname": hostname, "certificate": tls.certificate, "key": tls.key});
        Self::start_with(handles, json!({"https": https}))
    }

    fn start_with(handles: &[&str], mut input: Value) -> Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct StartupInfo {
            plc_url: Url,
            pds_url: Url,
            accounts: Vec<ReferenceAccount>,
        }
        let directory = tempfile::tempdir()?;
        input["directory"] = json!(directory.path());
        input["handles"] = json!(handles);
        input["password"] = json!(Self::PASSWORD);
        let process = start_script("reference-network.ts", &input)?;
        let output = process.wait_for_output("network ready", SCRIPT_TIMEOUT)?;
        let startup_info = output.lines().find_map(|line| serde_json::from_str(line).ok());
        let StartupInfo { plc_url, pds_url, accounts } =
            startup_info.with_context(|| format!("no addresses in: {output}"))?;
        Ok(Self { plc_url, pds_url, accounts, process, _directory: directory })
    }

    /// Creates a resolver for this network.
    pub fn resolver(&self) -> Resolver {
        Resolver::new(
            http_client(),
            ResolverOptions::new(self.plc_url.clone(), HandleResolution::Service(self.pds_url.clone())),
        )
    }

    /// Creates a PDS client that is signed in as `account`.
    pub fn client(&self, account: &ReferenceAccount) -> xrpc::Client {
        xrpc::Client::new(http_client(), self.pds_url.clone()).with_bearer(account.access_jwt.clone())
    }

    /// Waits for the code that the PDS would email to confirm a change to an account's identity.
    pub fn emailed_code(&self) -> Result<String> {
        const PREFIX: &str = "emailed code ";
        self.process.wait_for_rest_of_line(PREFIX, WAIT_TIMEOUT)
    }

    /// Permanently deactivates a DID in the PLC directory.
    pub fn tombstone(&mut self, did: &Did) -> Result<()> {
        self.process.write_stdin(&format!("tombstone {did}\n"))?;
        self.process.wait_for_output(&format!("tombstoned {did}"), WAIT_TIMEOUT).map(drop)
    }
}
