//! The methods that return a cluster's access log and request counts, to its owner and to operators.

use super::Call;
use super::operator::{find_workspace, root_client};
use crate::Result;
use crate::cluster::{ClusterName, not_found};
use api::Cluster;
use api::account::{workspace_name, workspace_path};
use api::requests::{DEFAULT_LOG_LIMIT, LATENCY_BOUNDS_MS, RequestReport, SUBRESOURCE};
use atproto::Did;
use controller_runtime::{ApiKind, Client};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct Query {
    name: ClusterName,
    limit: Option<usize>,
}

/// `getRequests`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let query: Query = input.parse()?;
    caller.cluster(&query.name).await?;
    read(&caller.workspace(), query).await
}

/// `getAccountRequests`.
pub(crate) async fn get_for_operator(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Owner {
        subject: Did,
    }
    let Owner { subject } = input.parse()?;
    let root = root_client(&caller.gateway);
    find_workspace(&root, &subject).await?;
    read(&root.cluster(workspace_path(&workspace_name(subject.as_str()))), input.parse()?).await
}

async fn read(workspace: &Client, Query { name, limit }: Query) -> Result<Value> {
    let limit = limit.unwrap_or(DEFAULT_LOG_LIMIT);
    let path = format!("{}/{}/{SUBRESOURCE}?limit={limit}", ApiKind::of::<Cluster>().path(""), &*name);
    match workspace.get_json::<RequestReport>(&path).await {
        Ok(report) => Ok(json!({"hours": report.hours, "log": report.log, "latencyBoundsMs": LATENCY_BOUNDS_MS})),
        Err(error) if error.is_not_found() => Err(not_found(&name)),
        Err(error) => Err(error.into()),
    }
}
