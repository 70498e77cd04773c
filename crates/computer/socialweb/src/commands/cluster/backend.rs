//! Operations on the clusters of a session's account.

use super::retries::RetryingTransport;
use crate::account_names::Directory;
use crate::arguments::access::CopyFlags;
use crate::kubeconfig::Access;
use crate::program::PROGRAM;
use crate::remote::{Session, cluster_nsid, error_name, field, gateway_nsid, printable};
use anyhow::{Context, Result, ensure};
use api::access::AccessMode;
use api::{Cluster, ClusterSpec};
use atproto::xrpc::Call;
use controller_runtime::{Client, HttpOptions, HttpTransport};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The lifetime of a certificate that a command uses itself.
pub(super) const SHORT_LIFETIME_SECS: u32 = 600;
/// A call returns only when a fork has all of its data.
const FORK_TIMEOUT: Duration = Duration::from_secs(3600);
const FORK_QUEUE_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Backend {
    pub(crate) session: Session,
}

/// A newly issued client certificate.
pub(crate) struct Issued {
    pub(crate) access: Access,
    /// Only a gateway records serial numbers.
    pub(crate) serial: Option<String>,
    /// Only a gateway states it. It shortens the lifetime of a token's certificate.
    pub(crate) not_after: Option<Timestamp>,
}

/// Creates a client for the objects inside `cluster`, where neither the operator's credential nor a session is
/// valid.
pub fn client_inside(cluster: &Cluster, access: Access) -> Result<Client> {
    let url = cluster.status.url.as_deref().unwrap_or_default();
    let (origin, cluster_path) = url.split_once("/clusters/").context("the cluster has no URL yet")?;
    let mut options = HttpOptions::new(origin, access.ca_pem);
    options.client_certificate = Some((access.credential.certificate, access.credential.key));
    Ok(Client::new(Arc::new(RetryingTransport(HttpTransport::new(options)?)), cluster_path))
}

/// An entry of `listKubeconfigs`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KubeconfigRecord {
    pub(super) serial: String,
    pub(super) created_at: Option<Timestamp>,
    pub(super) not_after: Timestamp,
    #[serde(default)]
    pub(super) no_expiry: bool,
    #[serde(default)]
    pub(super) revoked: bool,
}

impl Backend {
    pub(crate) fn new(session: Session) -> Self {
        Self { session }
    }

    pub(super) fn directory(&self) -> Directory<'_> {
        Directory::Gateway(&self.session)
    }

    pub(super) async fn list(&self) -> Result<Vec<Cluster>> {
        field(&self.session.call(&Call::query(&gateway_nsid("listClusterDetails"))).await?, "clusters")
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Cluster>> {
        match self.session.call(&Call::query(&gateway_nsid("getCluster")).param("name", name)).await {
            Err(error) if error_name(&error) == Some("ClusterNotFound") => Ok(None),
            response => field(&response?, "cluster").map(Some),
        }
    }

    /// Like [`Self::find`], and also returns `None` if the user is a member who cannot see the cluster. The gateway does
    /// not tell such a member whether it exists.
    pub(crate) async fn find_visible(&self, name: &str) -> Result<Option<Cluster>> {
        let is_member = self.session.login.owner().is_some();
        match self.find(name).await {
            Err(error) if is_member && error_name(&error) == Some("Forbidden") => Ok(None),
            found => found,
        }
    }

    /// Like [`Self::find`], but a missing cluster is an error.
    pub(crate) async fn get(&self, name: &str) -> Result<Cluster> {
        let missing = || format!("there is no cluster {name:?}; `{PROGRAM} cluster list` shows all clusters");
        self.find(name).await?.with_context(missing)
    }

    /// Creates a cluster. Fails if it exists.
    pub(super) async fn create(&self, name: &str, spec: &ClusterSpec, access: Option<AccessMode>) -> Result<Cluster> {
        let mut input = json!({"name": name, "spec": spec});
        CopyFlags::with_access(access).add_to(&mut input);
        configured_cluster(&self.procedure("createCluster", input).await?)
    }

    /// Applies a JSON merge patch to a cluster's `spec`.
    pub(super) async fn patch_spec(&self, name: &str, patch: Value) -> Result<Cluster> {
        let call = Call::procedure(&gateway_nsid("updateCluster")).json(&json!({"name": name, "spec": patch}));
        configured_cluster(&self.session.call(&call).await?)
    }

    pub(super) async fn set_running(&self, name: &str, running: bool) -> Result<()> {
        let method = if running { "controlPlaneUp" } else { "controlPlaneDown" };
        self.procedure(method, json!({"name": name})).await.map(drop)
    }

    /// Also succeeds if the cluster is gone, for example because it has just expired. Without `force`, fails if the
    /// server cannot keep the cluster's volumes for a restore.
    pub(super) async fn delete_if_present(&self, name: &str, force: bool) -> Result<()> {
        match self.procedure("deleteCluster", json!({"name": name, "force": force})).await {
            Err(error) if error_name(&error) == Some("ClusterNotFound") => Ok(()),
            result => result.map(drop),
        }
    }

    /// The name of a cluster's kubeconfig context. Cluster names are unique only within an account.
    pub(super) fn context_name(&self, name: &str) -> String {
        let login = &self.session.login;
        if login.is_local() { name.to_owned() } else { format!("{name}.{}", login.selected_account()) }
    }

    /// The name of the user in a kubeconfig.
    pub(super) fn user_name(&self) -> &'static str {
        if self.session.login.is_local() { "admin" } else { "owner" }
    }

    /// Issues a client certificate. Without a lifetime, it does not expire.
    pub(crate) async fn issue(&self, name: &str, lifetime_secs: Option<u32>) -> Result<Issued> {
        let max_hours = if self.session.login.did.is_operator() { 7 * 24 } else { 24 };
        ensure!(
            lifetime_secs.is_none_or(|seconds| (60..=max_hours * 3600).contains(&seconds)),
            "--lifetime must be from 1m to {max_hours}h; for longer access, use --exec or --no-expiry"
        );
        // This check also keeps `getKubeconfig` from creating a missing cluster.
        ensure!(self.get(name).await?.is_running(), "cluster {name:?} is stopped; start it with `cluster start`");
        let output =
            self.procedure("getKubeconfig", json!({"name": name, "ttlSeconds": lifetime_secs.unwrap_or(0)})).await?;
        let access = output["kubeconfig"].as_str().and_then(Access::parse);
        Ok(Issued {
            access: access.context("the response contains no valid kubeconfig")?,
            serial: field(&output, "serial")?,
            not_after: field(&output, "notAfter")?,
        })
    }

    pub(super) async fn list_kubeconfigs(&self, name: &str) -> Result<Vec<KubeconfigRecord>> {
        let call = Call::query(&cluster_nsid("listKubeconfigs")).param("name", name);
        field(&self.session.call(&call).await?, "kubeconfigs")
    }

    pub(crate) async fn revoke_kubeconfig(&self, name: &str, serial: &str) -> Result<()> {
        self.procedure("revokeKubeconfig", json!({"name": name, "serial": serial})).await.map(drop)
    }

    /// Calls a method that may fork a cluster. An account copies one at a time, so the jobs of a pipeline wait for each
    /// other.
    pub(crate) async fn call_with_fork<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        let session = Session::with_timeout(self.session.login.clone(), FORK_TIMEOUT)?;
        let started = Instant::now();
        loop {
            let result = session.call(call).await;
            let is_busy = result.as_ref().is_err_and(|error| error_name(error) == Some("RateLimitExceeded"));
            if !is_busy || started.elapsed() > FORK_QUEUE_TIMEOUT {
                return result;
            }
        }
    }

    async fn procedure(&self, method: &str, input: Value) -> Result<Value> {
        self.session.call(&Call::procedure(&cluster_nsid(method)).json(&input)).await
    }
}

/// Returns the cluster in the output of a method that takes a `spec`, and prints the warnings about it.
pub(super) fn configured_cluster(output: &Value) -> Result<Cluster> {
    for warning in output["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        eprintln!("warning: {}", printable(warning));
    }
    field(output, "cluster")
}
