//! Serves the vaults of clusters: through the gateway, and as a subresource of Cluster.
//!
//! A client posts a method's input to `clusters/NAME/vault?method=METHOD`. Reads are posts too, so that permission
//! to `get` everything in a workspace reveals no secret.

mod announcements;
mod quota;

pub(super) use announcements::Announcements;
pub(super) use quota::AccountQuota;

use api::Cluster;
use api::account::{OPERATOR_DID, ROOT, workspace_of};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::registry::Registry;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use controller_runtime::Body;
use http::header;
use http_body_util::{BodyExt, Full};
use serde_json::{Map, Value};
use server_base::vault_errors::{api_error, redacted_api_error};
use vault::clusters::methods::{MAX_REQUEST_BYTES, Request};
use vault::clusters::{ClusterVaults, Error};

/// Runs authorized requests on the vaults of clusters.
#[derive(Clone)]
pub(super) struct ClusterSecrets {
    pub(super) vaults: ClusterVaults,
    pub(super) registry: Registry,
    /// Present if other replicas may share the store.
    pub(super) announcements: Option<Announcements>,
}

enum Failure {
    Vault(Error),
    Api(ApiError),
}

impl ClusterSecrets {
    async fn run(&self, user: &str, cluster: &Cluster, request: Request) -> Result<Value, Failure> {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let being_deleted =
            || Failure::Api(ApiError::new(409, "Conflict", format!("cluster {name:?} is being deleted")));
        if cluster.metadata.deletion_timestamp.is_some() {
            return Err(being_deleted());
        }
        let Some(logical_cluster) = cluster.status.logical_cluster.as_deref() else {
            return Err(Failure::Api(ApiError::unavailable(format!("cluster {name:?} is not Ready yet; try again"))));
        };
        self.registry.require_no_restore(logical_cluster).await.map_err(Failure::Api)?;
        let output = request.run(&self.vaults, logical_cluster).await;
        // A deletion removes the logical cluster and then its vault, so it misses a write that arrives later.
        if request.is_write() && !self.registry.has_logical_cluster(logical_cluster).await.map_err(Failure::Api)? {
            self.vaults.delete_all(logical_cluster).await.map_err(Failure::Vault)?;
            return Err(being_deleted());
        }
        let output = output.map_err(Failure::Vault)?;
        let (method, Some(path)) = request.describe() else { return Ok(output) };
        // The console polls the history, which has no values.
        if !matches!(request, Request::GetSecretHistory(_)) {
            tracing::info!(user, cluster = logical_cluster, method, path, "accessed a secret");
        }
        if let Some(announcements) = self.announcements.as_ref().filter(|_| request.is_write()) {
            announcements.send(logical_cluster, path).await;
        }
        Ok(output)
    }
}

#[async_trait]
impl gateway::Secrets for ClusterSecrets {
    async fn call(&self, user: &str, cluster: &Cluster, request: Request) -> gateway::Result<Value> {
        self.run(user, cluster, request).await.map_err(|failure| match failure {
            // Only the operator sees the cause of an outage.
            Failure::Vault(error @ Error::Vault(_)) if user == OPERATOR_DID => {
                gateway::ErrorKind::VaultUnavailable.with(error)
            }
            Failure::Vault(error) => error.into(),
            Failure::Api(error) => error.into(),
        })
    }
}

#[async_trait]
impl ConnectHandler for ClusterSecrets {
    async fn connect(
        &self,
        context: &RequestContext,
        cluster: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        let cluster: Cluster = serde_json::from_value(cluster).map_err(ApiError::internal)?;
        let method = context.info.query("method");
        let method = method.ok_or_else(|| ApiError::bad_request("the parameter `method` is missing"))?;
        let request = read_request(method, request.into_body()).await?;
        let is_in_root = cluster.status.logical_cluster.as_deref().is_some_and(|name| workspace_of(name) == ROOT);
        let (this, user) = (self.clone(), context.user.name.clone());
        // A separate task completes a write even if the client disconnects.
        let task = runtime::spawn(async move { this.run(&user, &cluster, request).await });
        let output = task.await.map_err(ApiError::internal)?.map_err(|failure| match failure {
            Failure::Vault(error) if is_in_root => api_error(error),
            Failure::Vault(error) => redacted_api_error(error),
            Failure::Api(error) => error,
        })?;
        let body = Full::from(output.to_string()).map_err(|never| match never {}).boxed_unsync();
        let response = http::Response::builder().header(header::CONTENT_TYPE, "application/json");
        response.header(header::CACHE_CONTROL, "no-store").body(body).map_err(ApiError::internal)
    }
}

async fn read_request(method: &str, mut body: Body) -> Result<Request, ApiError> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::bad_request(error.to_string()))?;
        bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
        if bytes.len() > MAX_REQUEST_BYTES {
            return Err(ApiError::too_large(MAX_REQUEST_BYTES));
        }
    }
    // Serde's message could quote a value.
    let mut input: Map<String, Value> =
        serde_json::from_slice(&bytes).map_err(|_| ApiError::bad_request("the request body must be a JSON object"))?;
    input.insert("method".to_owned(), method.into());
    serde_json::from_value(input.into()).map_err(|error| ApiError::bad_request(error.to_string()))
}
