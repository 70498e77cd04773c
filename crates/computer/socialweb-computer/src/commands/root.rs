//! The operator's Kubernetes clients for the root workspace of the server on this host, which the `admin` commands use.

use crate::kubeconfig::{self, Access};
use crate::local_server::wait_for_response;
use crate::paths::Paths;
use anyhow::{Context, Result, bail};
use api::access::MODE_ANNOTATION;
use api::{API_VERSION, Cluster};
use atproto::Url;
use backup::server::Omission;
use controller_runtime::{ApiKind, Client, ClientError};
use gateway_protocol::version::{self, Version};
use http::Method;
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use socialweb::commands::cluster::client_inside;
use socialweb::commands::transfer::{self, Saved};
use std::path::Path;
use transport::{roots, tls};

/// The shortest lifetime of a certificate that the API server accepts.
const INSIDE_LIFETIME_SECS: u32 = 600;

/// Waits until the server responds, and returns a client for the root workspace.
pub(crate) async fn connect(paths: &Paths) -> Result<Client> {
    let client = wait_for_server(paths).await?;
    require_supported(&client).await?;
    Ok(client)
}

/// Like [`connect`], for a server of any release. A backup must be possible before the upgrade of one that is too old.
pub(crate) async fn wait_for_server(paths: &Paths) -> Result<Client> {
    wait_for_response(paths, || probe(paths)).await
}

/// Returns a client for the root workspace if the API server is live.
pub(crate) async fn probe(paths: &Paths) -> Result<Client> {
    let client = kubeconfig::client(&paths.admin_kubeconfig()?)?;
    client.get_text("/livez").await?;
    Ok(client)
}

/// Fails if the server is too old.
async fn require_supported(root: &Client) -> Result<()> {
    let info: Value = root.get_json("/version").await?;
    let git_version = info["gitVersion"].as_str().unwrap_or_default();
    let stated = git_version.split_once("+socialweb-computer.").and_then(|(_, release)| Version::parse(release));
    if !version::needs_probe(stated) {
        return Ok(());
    }
    // Only a release with private clusters rejects an invalid value of their annotation.
    let metadata = json!({"generateName": "version-check-", "annotations": {MODE_ANNOTATION: "invalid"}});
    let cluster = json!({"apiVersion": API_VERSION, "kind": "Cluster", "metadata": metadata});
    let path = format!("{}?dryRun=All", ApiKind::of::<Cluster>().path(""));
    let created: Result<Value, ClientError> = root.post_json(&path, &cluster).await;
    match created {
        Ok(_) => bail!(version::server_too_old(Version::current())),
        Err(error) if error.is_invalid() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns a client for the objects inside a cluster. It works for ten minutes.
pub(crate) async fn connect_inside(root: &Client, name: &str) -> Result<Client> {
    let cluster = root.get::<Cluster>("", name).await?.with_context(|| format!("there is no cluster {name:?}"))?;
    let spec = json!({"expirationSeconds": INSIDE_LIFETIME_SECS});
    let body = json!({"apiVersion": API_VERSION, "kind": "Kubeconfig", "spec": spec});
    let clusters = root.dynamic(ApiKind::of::<Cluster>());
    let issued: Value = clusters.create_subresource("", name, api::KUBECONFIG, &body).await?;
    let access = issued["status"]["kubeconfig"].as_str().and_then(Access::parse);
    client_inside(&cluster, access.context("the response contains no valid kubeconfig")?)
}

/// The client for the routes below `/transfers`, whose requests can take hours.
pub(crate) struct Transfers {
    http: reqwest::Client,
    url: Url,
}

impl Transfers {
    pub(crate) fn new(paths: &Paths) -> Result<Self> {
        let path = paths.admin_kubeconfig()?;
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let access = Access::parse(&text).with_context(|| format!("{} is not a kubeconfig", path.display()))?;
        let trusted = roots::from_certificates(tls::certificates(access.ca_pem.as_bytes())?);
        let certificate = access.credential.certificate.as_bytes();
        let key = access.credential.key.as_bytes();
        let tls = tls::client_with_certificate(trusted, certificate, key).map_err(anyhow::Error::from_boxed)?;
        Ok(Self { http: crate::remote::streaming_client(tls).build()?, url: access.url.parse()? })
    }

    /// Writes a backup of the server, and also returns the files that it lacks.
    pub(crate) async fn backup(&self, file: &Path) -> Result<(Saved, Vec<Omission>)> {
        let id = atproto::random_token();
        let saved = transfer::download(self.request(Method::GET, "backup", &[("id", &id)]), file).await?;
        let omissions = self.omissions(&id).await.with_context(|| {
            format!(
                "wrote {}, but cannot tell whether it lacks files; run `admin restore --verify-only`",
                file.display()
            )
        })?;
        Ok((saved, omissions))
    }

    /// Sends a request without a body, and returns the JSON of its response.
    pub(crate) async fn call(&self, method: Method, operation: &str, parameters: &[(&str, &str)]) -> Result<Value> {
        transfer::call(self.request(method, operation, parameters)).await
    }

    async fn omissions(&self, id: &str) -> Result<Vec<Omission>> {
        let output = self.call(Method::GET, "omissions", &[("id", id)]).await?;
        Ok(serde_json::from_value(output["omissions"].clone())?)
    }

    fn request(&self, method: Method, operation: &str, parameters: &[(&str, &str)]) -> RequestBuilder {
        let mut url = atproto::http::append_path(&self.url, &format!("/transfers/{operation}"));
        url.query_pairs_mut().extend_pairs(parameters);
        self.http.request(method, url)
    }
}
