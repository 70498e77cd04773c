//! Operations on clusters, through the local server's API or a gateway.
//!
//! The `cluster` commands call these. Locally, they edit Cluster objects in the *root workspace*, the operator's
//! Kubernetes-style management API. A gateway is the public API of a remote server. It has queries (GET) and procedures
//! (POST), whose full names (NSIDs) the `*_nsid` functions build.

use super::retries::RetryingTransport;
use crate::account_names::Directory;
use crate::arguments::access::CopyFlags;
use crate::kubeconfig::{self, Access};
use crate::output::Progress;
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{Session, cluster_nsid, error_name, gateway_nsid};
use anyhow::{Context, Result, bail, ensure};
use api::access::{AccessMode, MODE_ANNOTATION};
use api::{API_VERSION, Cluster};
use atproto::xrpc::Call;
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, HttpOptions, HttpTransport, ListOptions, Patch};
use gateway_protocol::version::{self, Version};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for a server to lock its state directory.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a response from a server that has done so.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest lifetime of a certificate that the local server accepts.
pub(super) const MIN_LOCAL_LIFETIME_SECS: u32 = 600;
const GATEWAY_LIFETIME_SECS: RangeInclusive<u32> = 60..=86_400;

pub(crate) enum Backend {
    /// The operator's client for the root workspace.
    Local(Client),
    Gateway(Box<Session>),
}

/// A newly issued client certificate.
pub(crate) struct Issued {
    pub(crate) access: Access,
    /// Only a gateway records serial numbers.
    pub(crate) serial: Option<String>,
    /// Only a gateway states it. It shortens the lifetime of a token's certificate.
    pub(crate) not_after: Option<Timestamp>,
}

/// Creates a client for the objects inside `cluster`, where neither the operator's credential nor a gateway's session is
/// valid.
pub(super) fn client_inside(cluster: &Cluster, access: Access) -> Result<Client> {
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
    pub(super) fn directory(&self) -> Directory<'_> {
        match self {
            Self::Local(_) => Directory::None,
            Self::Gateway(session) => Directory::Gateway(session),
        }
    }

    pub(crate) async fn list(&self) -> Result<Vec<Cluster>> {
        match self {
            Self::Local(client) => Ok(client.list("", &ListOptions::default()).await?),
            Self::Gateway(session) => {
                field(&session.call(&Call::query(&gateway_nsid("listClusterDetails"))).await?, "clusters")
            }
        }
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Cluster>> {
        match self {
            Self::Local(client) => Ok(client.get("", name).await?),
            Self::Gateway(session) => {
                match session.call(&Call::query(&gateway_nsid("getCluster")).param("name", name)).await {
                    Err(error) if error_name(&error) == Some("ClusterNotFound") => Ok(None),
                    response => field(&response?, "cluster").map(Some),
                }
            }
        }
    }

    /// Like [`Self::find`], and also returns `None` if the user is a member who cannot see the cluster. The gateway does
    /// not tell such a member whether it exists.
    pub(super) async fn find_visible(&self, name: &str) -> Result<Option<Cluster>> {
        let is_member = matches!(self, Self::Gateway(session) if session.login.owner().is_some());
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
    pub(super) async fn create(&self, name: &str, requested: Cluster, access: Option<AccessMode>) -> Result<Cluster> {
        match self {
            Self::Local(client) => {
                let mut cluster = Cluster {
                    api_version: API_VERSION.to_owned(),
                    kind: "Cluster".to_owned(),
                    metadata: ObjectMeta { name: Some(name.to_owned()), ..requested.metadata },
                    ..requested
                };
                if access == Some(AccessMode::Private) {
                    cluster.set_access_mode(AccessMode::Private);
                }
                Ok(client.create(&cluster).await?)
            }
            Self::Gateway(session) => {
                // `createCluster` accepts an existing cluster, and takes no `spec`.
                ensure!(self.find(name).await?.is_none(), "clusters.{} {name:?} already exists", api::GROUP);
                let mut input = json!({"name": name});
                CopyFlags::with_access(access).add_to(&mut input);
                procedure(session, "createCluster", input).await?;
                if requested == Cluster::default() {
                    return self.get(name).await;
                }
                let configured = self.patch_spec(name, serde_json::json!(requested.spec)).await;
                if let Err(error) = &configured {
                    // Otherwise the cluster could be used without its settings, such as a restrictive market policy.
                    procedure(session, "deleteCluster", json!({"name": name})).await.with_context(|| {
                        format!("{error:#}; cluster {name:?} has default settings, and could not be deleted again")
                    })?;
                }
                configured
            }
        }
    }

    /// Applies a JSON merge patch to a cluster's `spec`.
    pub(super) async fn patch_spec(&self, name: &str, patch: Value) -> Result<Cluster> {
        match self {
            Self::Local(client) => Ok(client.patch("", name, &Patch::Merge(json!({"spec": patch}))).await?),
            Self::Gateway(session) => {
                let call = Call::procedure(&gateway_nsid("updateCluster")).json(&json!({"name": name, "spec": patch}));
                field(&session.call(&call).await?, "cluster")
            }
        }
    }

    pub(super) async fn set_running(&self, name: &str, running: bool) -> Result<()> {
        match self {
            Self::Local(_) => self.patch_spec(name, json!({"running": running})).await.map(drop),
            Self::Gateway(session) => {
                let method = if running { "controlPlaneUp" } else { "controlPlaneDown" };
                procedure(session, method, json!({"name": name})).await.map(drop)
            }
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        match self {
            Self::Local(client) => Ok(client.delete::<Cluster>("", name, &DeleteOptions::default()).await?),
            Self::Gateway(session) => procedure(session, "deleteCluster", json!({"name": name})).await.map(drop),
        }
    }

    /// Like [`Self::delete`], and succeeds if the cluster is gone, for example because it has just expired.
    pub(super) async fn delete_if_present(&self, name: &str) -> Result<()> {
        let is_not_found = |error: &anyhow::Error| {
            error_name(error) == Some("ClusterNotFound")
                || error.downcast_ref::<ClientError>().is_some_and(ClientError::is_not_found)
        };
        match self.delete(name).await {
            Err(error) if is_not_found(&error) => Ok(()),
            result => result,
        }
    }

    /// The name of a cluster's kubeconfig context.
    pub(super) fn context_name(&self, name: &str) -> String {
        match self {
            Self::Local(_) => name.to_owned(),
            // Cluster names are unique only within an account.
            Self::Gateway(session) => format!("{name}.{}", session.login.selected_account()),
        }
    }

    /// Issues a client certificate. Without a lifetime, it does not expire.
    pub(crate) async fn issue(&self, name: &str, lifetime_secs: Option<u32>) -> Result<Issued> {
        let output = match self {
            Self::Local(client) => {
                let seconds = lifetime_secs.context("--no-expiry needs a gateway; use --exec instead")?;
                let body =
                    json!({"apiVersion": API_VERSION, "kind": "Kubeconfig", "spec": {"expirationSeconds": seconds}});
                let clusters = client.dynamic(ApiKind::of::<Cluster>());
                field(&clusters.create_subresource("", name, api::KUBECONFIG, &body).await?, "status")?
            }
            Self::Gateway(session) => {
                ensure!(
                    lifetime_secs.is_none_or(|seconds| GATEWAY_LIFETIME_SECS.contains(&seconds)),
                    "on a gateway, --lifetime must be from 1m to 24h; for longer access, use --exec or --no-expiry"
                );
                // This check also keeps `getKubeconfig` from creating a missing cluster.
                ensure!(
                    self.get(name).await?.is_running(),
                    "cluster {name:?} is stopped; start it with `cluster start`"
                );
                procedure(session, "getKubeconfig", json!({"name": name, "ttlSeconds": lifetime_secs.unwrap_or(0)}))
                    .await?
            }
        };
        let access = output["kubeconfig"].as_str().and_then(Access::parse);
        Ok(Issued {
            access: access.context("the response contains no valid kubeconfig")?,
            serial: field(&output, "serial")?,
            not_after: field(&output, "notAfter")?,
        })
    }

    /// Returns a client for the objects inside a cluster of the local server. It works for ten minutes.
    pub(crate) async fn open_local(&self, name: &str, cluster: &Cluster) -> Result<Client> {
        client_inside(cluster, self.issue(name, Some(MIN_LOCAL_LIFETIME_SECS)).await?.access)
    }

    pub(super) async fn list_kubeconfigs(&self, name: &str) -> Result<Vec<KubeconfigRecord>> {
        let call = Call::query(&cluster_nsid("listKubeconfigs")).param("name", name);
        field(&self.require_gateway()?.call(&call).await?, "kubeconfigs")
    }

    pub(crate) async fn revoke_kubeconfig(&self, name: &str, serial: &str) -> Result<()> {
        procedure(self.require_gateway()?, "revokeKubeconfig", json!({"name": name, "serial": serial})).await.map(drop)
    }

    fn require_gateway(&self) -> Result<&Session> {
        match self {
            Self::Local(_) => {
                bail!("only the kubeconfigs that a gateway issues can be listed and revoked; pass --gateway")
            }
            Self::Gateway(session) => Ok(session),
        }
    }
}

/// Waits until the local server responds, and returns a client for the root workspace.
pub async fn connect(paths: &Paths) -> Result<Client> {
    let client = wait_for_server(paths).await?;
    require_supported(&client).await?;
    Ok(client)
}

/// Like [`connect`], for a server of any release. A backup must be possible before the upgrade of one that is too old.
pub async fn wait_for_server(paths: &Paths) -> Result<Client> {
    let server = crate::program::local_server()?;
    let path = paths.admin_kubeconfig()?;
    let started = Instant::now();
    let mut progress = Progress::new();
    loop {
        kubeconfig::check_permission(&path)?;
        let response = match kubeconfig::client(&path) {
            Ok(client) => client.get_text("/livez").await.map(|_| client).map_err(anyhow::Error::from),
            Err(error) => Err(error),
        };
        let cause = match response {
            Ok(client) => return Ok(client),
            Err(cause) => cause,
        };
        if started.elapsed() >= LAUNCH_TIMEOUT {
            let Some(holder) = server.state_holder(paths) else {
                let hint = server.state_hint(paths);
                bail!(
                    "the control plane is not responding ({cause:#}). Start it with `socialweb-computer serve`{hint}"
                );
            };
            ensure!(started.elapsed() < START_TIMEOUT, "the control plane is not responding ({cause:#}): {holder}");
        }
        // A server that responds names its problem, such as an unavailable store.
        match cause.downcast_ref::<ClientError>().and_then(ClientError::api) {
            Some(error) if error.code == 503 => progress.update(&format!("waiting for the control plane: {error}")),
            _ => progress.update("waiting for the control plane"),
        }
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
}

/// Fails if the local server is too old.
async fn require_supported(root: &Client) -> Result<()> {
    let info: Value = root.get_json("/version").await?;
    let git_version = info["gitVersion"].as_str().unwrap_or_default();
    let stated = git_version.split_once("+socialweb-computer.").and_then(|(_, release)| Version::parse(release));
    if !version::needs_probe(stated) {
        return Ok(());
    }
    ensure!(validates_annotation(root, MODE_ANNOTATION).await?, version::server_too_old(Version::current()));
    Ok(())
}

/// Whether the local server rejects an invalid value of a Cluster's annotation, as only a release with that setting does.
pub(super) async fn validates_annotation(root: &Client, key: &str) -> Result<bool> {
    let metadata = json!({"generateName": "version-check-", "annotations": {key: "invalid"}});
    let cluster = json!({"apiVersion": API_VERSION, "kind": "Cluster", "metadata": metadata});
    let path = format!("{}?dryRun=All", ApiKind::of::<Cluster>().path(""));
    let created: Result<Value, ClientError> = root.post_json(&path, &cluster).await;
    match created {
        Ok(_) => Ok(false),
        Err(error) if error.is_invalid() => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Returns a client for the objects inside a cluster of the local server, given the client of [`connect`].
pub async fn connect_inside(root: &Client, name: &str) -> Result<Client> {
    let backend = Backend::Local(root.clone());
    let cluster = backend.get(name).await?;
    backend.open_local(name, &cluster).await
}

async fn procedure(session: &Session, method: &str, input: Value) -> Result<Value> {
    session.call(&Call::procedure(&cluster_nsid(method)).json(&input)).await
}

fn field<T: serde::de::DeserializeOwned>(response: &Value, name: &str) -> Result<T> {
    T::deserialize(&response[name]).with_context(|| format!("the response has an invalid `{name}` field"))
}
