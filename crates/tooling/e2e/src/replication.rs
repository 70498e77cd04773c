//! Starts and observes the replicas of one server.

use crate::gateway::string;
use crate::{Kubectl, TestEnv, WAIT_TIMEOUT, server, until};
use anyhow::Result;
use controller_runtime::{Client, HttpOptions, HttpTransport};
use replicas::{Shard, Shards};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// The encryption key and the directory `clusters` that all replicas use.
pub struct SharedFiles {
    key_file: String,
    clusters: PathBuf,
    _directory: TempDir,
}

impl SharedFiles {
    /// Creates the directory. The first replica generates the key.
    pub fn create() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let clusters = directory.path().join("clusters");
        fs::create_dir(&clusters)?;
        Ok(Self { key_file: directory.path().join("key").display().to_string(), clusters, _directory: directory })
    }

    /// The flag that each replica needs.
    pub fn key_flag(&self) -> String {
        format!("--encryption-key-file={}", self.key_file)
    }

    /// Starts a replica for the first time. `mount` replaces the shared directory `clusters`.
    pub fn start_replica(&self, replica: &TestEnv, mount: Option<&Path>) -> Result<()> {
        if !fs::exists(&self.key_file)? {
            replica.run(&["admin", "key", "generate", &self.key_file])?;
        }
        let link = server::state(replica.directory()).join("clusters");
        std::os::unix::fs::symlink(mount.unwrap_or(&self.clusters), link)?;
        replica.start()
    }
}

/// The address at which a replica serves the Kubernetes API.
pub fn api_address(replica: &TestEnv) -> Result<SocketAddr> {
    let url = fs::read_to_string(server::state(replica.directory()).join("address"))?;
    Ok(url.trim().trim_start_matches("https://").parse()?)
}

/// Waits until all replicas report the same owners, and each owns its share of the shards.
pub fn wait_until_balanced(replicas: &[&TestEnv]) -> Result<()> {
    let share = usize::from(Shard::COUNT) / replicas.len();
    until("an even distribution of shards", WAIT_TIMEOUT, || {
        let view = |replica: &&TestEnv| status(replica).iter().map(shards_in).collect::<Vec<_>>();
        let views: Vec<_> = replicas.iter().map(view).collect();
        let is_even = views[0].iter().all(|shards| (share..=share + 1).contains(&shards.len()));
        Ok(is_even && views.iter().all(|view| view.len() == views.len() && *view == views[0]))
    })
}

/// Returns one client for each address, with the cluster and the certificate of `kubectl`.
pub fn clients_of(kubectl: &Kubectl, addresses: &[SocketAddr]) -> Result<Vec<Client>> {
    let config: Value = serde_json::from_str(&kubectl.output(&["config", "view", "--raw", "-o", "json"])?)?;
    let cluster = &config["clusters"][0]["cluster"];
    let user = &config["users"][0]["user"];
    let decode = |value| anyhow::Ok(String::from_utf8(data_encoding::BASE64.decode(string(value)?.as_bytes())?)?);
    let logical_name = &*kubectl.logical_cluster()?;
    let client = |address: &SocketAddr| {
        let ca = decode(&cluster["certificate-authority-data"])?;
        let mut options = HttpOptions::new(format!("https://{address}"), ca);
        options.client_certificate =
            Some((decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?));
        Ok(Client::new(Arc::new(HttpTransport::new(options)?), logical_name))
    };
    addresses.iter().map(client).collect()
}

/// The replicas that the `status` command lists, or none if it fails.
fn status(replica: &TestEnv) -> Vec<Value> {
    let status = replica.run(&["admin", "status", "-o", "json"]).unwrap_or_default();
    let status: Value = serde_json::from_str(&status).unwrap_or_default();
    status["replicas"].as_array().cloned().unwrap_or_default()
}

/// The shards that a replica reports as its own.
pub fn own_shards(replica: &TestEnv) -> Shards {
    status(replica).iter().find(|replica| replica["local"] == true).map(shards_in).unwrap_or_default()
}

fn shards_in(status: &Value) -> Shards {
    serde_json::from_value(status["shards"].clone()).unwrap_or_default()
}
