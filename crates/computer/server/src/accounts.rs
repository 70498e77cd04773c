//! Reports the limits and usage of accounts, and serves them as the `usage` subresource of a Workspace.
//!
//! A Workspace is the API object that represents one user's account. Usage is summed over all of the account's
//! clusters.

use api::Workspace;
use api::account::{AccountUsage, MemoryUsage, ROOT, Resources};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::registry::Registry;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Body;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use std::io;
use std::path::PathBuf;

/// By how much images may exceed an account's limit on volumes, so that an account at that limit can still start Pods.
const IMAGE_ALLOWANCE_BYTES: u64 = 8 << 30;

/// Reads an account's usage. The size of volumes and images comes from the state directory, and all other
/// figures from the API server.
pub(super) struct UsageReader {
    pub(super) registry: Registry,
    pub(super) state_dir: PathBuf,
}

impl UsageReader {
    pub(super) async fn read(&self, workspace: &Workspace) -> Result<AccountUsage, ApiError> {
        // `spec.cluster` names the API server's partition for this account, and serves as the account's ID.
        let account = workspace.spec.cluster.as_deref().unwrap_or_default();
        let mut report = self.registry.account_usage(account).await?;
        let clusters = self.registry.account_clusters(account).await?;
        report.usage.volume_bytes =
            volumes::account_bytes(&self.state_dir, account, &clusters).await.map_err(ApiError::internal)?;
        Ok(report)
    }

    pub(super) async fn read_operator(&self) -> Result<Resources, ApiError> {
        let clusters = self.registry.account_clusters(ROOT).await?;
        let volume_bytes =
            volumes::account_bytes(&self.state_dir, ROOT, &clusters).await.map_err(ApiError::internal)?;
        Ok(Resources { volume_bytes, ..self.registry.operator_usage().await? })
    }

    pub(super) async fn memory(&self, workspace: &Workspace) -> Result<MemoryUsage, ApiError> {
        self.registry.account_memory(workspace.spec.cluster.as_deref().unwrap_or_default()).await
    }
}

#[async_trait]
impl ConnectHandler for UsageReader {
    async fn connect(&self, _: &RequestContext, object: Value, _: Request<Body>) -> Result<Response<Body>, ApiError> {
        let workspace: Workspace = serde_json::from_value(object).map_err(ApiError::internal)?;
        let AccountUsage { limits, usage } = self.read(&workspace).await?;
        let memory = self.memory(&workspace).await?;
        let monthly_limits =
            self.registry.monthly_limits(workspace.spec.cluster.as_deref().unwrap_or_default()).await?;
        let report = json!({
            "apiVersion": api::API_VERSION,
            "kind": "AccountUsage",
            "metadata": {"name": workspace.metadata.name},
            "limits": limits,
            "usage": usage,
            "memory": memory,
            "monthlyLimits": monthly_limits,
        });
        let body = Full::new(Bytes::from(report.to_string())).map_err(|never| match never {}).boxed_unsync();
        Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
    }
}

/// The space that an account has left for the images that the server stores outside the shared cache.
pub(crate) struct ImageQuota {
    pub(crate) registry: Registry,
    pub(crate) state_dir: PathBuf,
}

#[async_trait]
impl images::StorageQuota for ImageQuota {
    async fn available_bytes(&self, account: &str) -> io::Result<u64> {
        if account == api::account::ROOT {
            return Ok(u64::MAX);
        }
        let limit = self.registry.account_usage(account).await.map_err(io::Error::other)?.limits.volume_bytes;
        let clusters = self.registry.account_clusters(account).await.map_err(io::Error::other)?;
        let used = volumes::account_bytes(&self.state_dir, account, &clusters).await?;
        Ok(limit.saturating_add(IMAGE_ALLOWANCE_BYTES).saturating_sub(used))
    }
}
