//! Issues kubeconfigs: the operator's `admin.kubeconfig`, and those for tenant clusters.
//!
//! The API server has isolated partitions, called *logical clusters*. Each is served at `/clusters/NAME`. The
//! operator's partition is the workspace `root`.
//!
//! A workspace's kubeconfig has such a path, because its certificate is also valid in other workspaces. A cluster's has
//! none: its certificate identifies the cluster, and some clients and the links of proxied pages assume no path.

use crate::addresses::local_url;
use crate::kubeconfig;
use anyhow::{Context, Result};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use apiserver::{Administration, KeyUpdates};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, LogicalClusters};
use durable_files::AtomicFile;
use http_body_util::{BodyExt, Full};
use runtime::{BackoffOptions, TaskPolicy, TaskSet, error_chain};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// How often `admin.kubeconfig` is reissued.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(86_400);
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const ADMIN_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(7 * 86_400);
const DEFAULT_LIFETIME_SECS: u64 = 3600;
const MAX_LIFETIME_SECS: u64 = 7 * 86_400;
/// The same minimum as in Kubernetes. A shorter lifetime is probably a mistake.
const MIN_LIFETIME_SECS: u64 = 600;
const MAX_BODY_BYTES: usize = 64 * 1024;

/// Issues the administrator's kubeconfig for the workspace `root`.
#[derive(Clone)]
pub struct AdminKubeconfigIssuer {
    logical_clusters: Arc<dyn LogicalClusters>,
    url: String,
    /// If set, the kubeconfig is also reissued when a CA is rotated.
    keys: Option<KeyUpdates>,
}

impl AdminKubeconfigIssuer {
    /// Returns the issuer for a server that listens on `address`.
    pub fn new(server: &apiserver::Server, address: SocketAddr) -> Self {
        let logical_clusters = Arc::new(server.administration());
        Self { logical_clusters, url: local_url(address), keys: Some(server.key_updates()) }
    }

    /// Writes the administrator's kubeconfig, unless the file matches this server and is less than a day old.
    pub async fn refresh(&self, file: &Path) -> Result<()> {
        let age = std::fs::metadata(file).and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        let is_fresh = age.is_some_and(|age| age < RENEWAL_INTERVAL);
        if is_fresh
            && kubeconfig::matches_server(file, &self.workspace_url(), &self.logical_clusters.certificate_authority())
            && !self.has_superseded_certificate(file).await
        {
            return Ok(());
        }
        Ok(AtomicFile::new(file).write_if_changed(self.issue().await?)?)
    }

    async fn has_superseded_certificate(&self, file: &Path) -> bool {
        let access = std::fs::read_to_string(file).ok().and_then(|text| kubeconfig::Access::parse(&text));
        match (&self.keys, access) {
            (Some(keys), Some(access)) => keys.is_superseded(&access.credential.certificate).await,
            _ => false,
        }
    }

    fn workspace_url(&self) -> String {
        format!("{}/clusters/{}", self.url, apiserver::request::ROOT_CLUSTER)
    }

    async fn issue(&self) -> Result<String> {
        let workspace = apiserver::request::ROOT_CLUSTER;
        let groups = [apimachinery::auth::GROUP_MASTERS.to_owned()];
        let credential = self
            .logical_clusters
            .issue_credential(workspace, "admin", &groups, ADMIN_CERTIFICATE_LIFETIME)
            .await
            .context("cannot issue the administrator's credential")?;
        let ca_pem = self.logical_clusters.certificate_authority();
        Ok(kubeconfig::render("socialweb-computer", &self.workspace_url(), &ca_pem, "admin", &credential))
    }
}

/// Spawns a task that renews the administrator's kubeconfig daily, long before it expires, and after a CA rotation.
pub fn spawn_renewal(tasks: &mut TaskSet, admin: AdminKubeconfigIssuer, file: PathBuf) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("administrator's credential", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (admin, file, shutdown) = (admin.clone(), file.clone(), shutdown.clone());
        async move {
            loop {
                let key_change = admin.keys.as_ref().map(KeyUpdates::next_change);
                admin.refresh(&file).await?;
                let key_change = async {
                    match key_change {
                        Some(key_change) => key_change.await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = key_change => {}
                    () = wait_for_renewal_interval() => {}
                    () = shutdown.triggered() => return Ok(()),
                }
            }
        }
    });
}

/// Waits until the wall clock has advanced by [`RENEWAL_INTERVAL`], or has been set back. A timer would notice neither a
/// correction of the clock nor a pause of the host.
async fn wait_for_renewal_interval() {
    let start = SystemTime::now();
    while start.elapsed().is_ok_and(|elapsed| elapsed < RENEWAL_INTERVAL) {
        tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
    }
}

/// Handles the `kubeconfig` subresource of a `Cluster` or a `Workspace`, which issues an administrator's client certificate.
pub struct KubeconfigHandler {
    /// Issues the certificates.
    pub logical_clusters: Arc<Administration>,
    /// The server's current URL. A Cluster's `status.url` can be stale just after a restart.
    pub url: String,
}

#[async_trait]
impl ConnectHandler for KubeconfigHandler {
    async fn connect(
        &self,
        context: &RequestContext,
        object: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let (logical_cluster, path) = locate(name, &object)?;
        let url = path.map_or_else(|| self.url.clone(), |path| format!("{}/clusters/{path}", self.url));
        let body = read_body(request.into_body()).await?;
        let lifetime_secs = parse_lifetime_secs(&body)?;
        let groups = [apimachinery::auth::GROUP_MASTERS.to_owned()];
        let credential = self
            .logical_clusters
            .issue_derived_credential(context, logical_cluster, "admin", &groups, Duration::from_secs(lifetime_secs))
            .await
            .map_err(|error| ApiError::internal(error_chain(&error)))?;
        let ca_pem = self.logical_clusters.certificate_authority();
        let expires_at = jiff::Timestamp::now() + Duration::from_secs(lifetime_secs);
        let response = json!({
            "apiVersion": api::API_VERSION,
            "kind": "Kubeconfig",
            "metadata": {"name": name, "creationTimestamp": null},
            "spec": {"expirationSeconds": lifetime_secs},
            "status": {
                "kubeconfig": kubeconfig::render(name, &url, &ca_pem, "admin", &credential),
                "expirationTimestamp": format!("{expires_at:.0}"),
            },
        });
        let body = Full::new(Bytes::from(response.to_string())).map_err(|never| match never {}).boxed_unsync();
        http::Response::builder()
            .status(http::StatusCode::CREATED)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| ApiError::internal(error.to_string()))
    }
}

/// Returns the logical cluster of a Cluster or Workspace, and for a Workspace the path that its URL ends with.
fn locate<'a>(name: &str, object: &'a Value) -> Result<(&'a str, Option<&'a str>), ApiError> {
    if object["kind"] != "Workspace" {
        let not_ready = || ApiError::unavailable(format!("cluster {name:?} is not Ready yet; try again"));
        return object["status"]["logicalCluster"].as_str().map(|name| (name, None)).ok_or_else(not_ready);
    }
    let Some(logical_cluster) = object["spec"]["cluster"].as_str() else {
        return Err(ApiError::bad_request(format!("workspace {name:?} is a mount; get a credential from its target")));
    };
    let path = object["spec"]["URL"].as_str().and_then(|url| url.rsplit('/').next());
    Ok((logical_cluster, Some(path.unwrap_or(logical_cluster))))
}

/// Reads a request body of at most [`MAX_BODY_BYTES`].
async fn read_body(mut body: Body) -> Result<Vec<u8>, ApiError> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::bad_request(error.to_string()))?;
        bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
        if bytes.len() > MAX_BODY_BYTES {
            return Err(ApiError::too_large(MAX_BODY_BYTES));
        }
    }
    Ok(bytes)
}

/// Parses the requested certificate lifetime, in seconds.
fn parse_lifetime_secs(body: &[u8]) -> Result<u64, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(DEFAULT_LIFETIME_SECS);
    }
    let value: Value = serde_json::from_slice(body).map_err(|error| ApiError::bad_request(format!("body: {error}")))?;
    match &value["spec"]["expirationSeconds"] {
        Value::Null => Ok(DEFAULT_LIFETIME_SECS),
        seconds => seconds.as_u64().filter(|s| (MIN_LIFETIME_SECS..=MAX_LIFETIME_SECS).contains(s)).ok_or_else(|| {
            ApiError::bad_request(format!(
                "spec.expirationSeconds: must be between {MIN_LIFETIME_SECS} and {MAX_LIFETIME_SECS}, not {seconds}"
            ))
        }),
    }
}

#[cfg(test)]
mod tests;
