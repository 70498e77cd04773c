//! The steps in which the operator stops an application, and lets it serve again.

use super::Application;
use crate::deployment::Host;
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use anyhow::{Context, Result, ensure};
use api::Workspace;
use api::account::{MAX_NODE_HOURS_ANNOTATION, account_of};
use api::takedown::Takedown;
use atproto::http::Request;
use controller_runtime::{DeleteOptions, ListOptions, Patch};
use http::StatusCode;
use serde_json::json;

impl Application<'_> {
    /// Takes the site offline as the operator, and brings it back. All requests go to one replica, so that a frozen
    /// one cannot create the Takedown after its deletion.
    pub(crate) fn take_offline_and_back(&self, replica: &Host) -> Result<()> {
        let host = self.url.host_str().context("the site's URL has no host")?;
        let takedown = Takedown::of_site(host, "a step of the soak");
        let name = takedown.metadata.name.as_deref().unwrap_or_default();
        self.journal.retry(format_args!("take {host} offline"), || {
            let operator = replica.operator()?;
            with_timeout(REQUEST_TIMEOUT, async {
                match operator.create(&takedown).await {
                    Err(error) if error.is_already_exists() => Ok(()),
                    created => created.map(drop),
                }
            })
        })?;
        self.journal.retry(format_args!("see that {host} is offline"), || {
            let status = self.session.send(Request::get(self.url.clone()))?.status;
            ensure!(status == StatusCode::FORBIDDEN, "the status is {status}");
            Ok(())
        })?;
        self.journal.retry(format_args!("bring {host} online"), || {
            let operator = replica.operator()?;
            with_timeout(REQUEST_TIMEOUT, async {
                match operator.delete::<Takedown>("", name, &DeleteOptions::default()).await {
                    Err(error) if error.is_not_found() => Ok(()),
                    deleted => deleted,
                }
            })
        })?;
        self.verify()
    }

    /// Sets the account's monthly limit on node-hours to zero, and removes it when the site names it as its cause.
    pub(crate) fn reach_limit_and_return(&self, replica: &Host) -> Result<()> {
        self.journal.retry("set a limit on node-hours", || self.set_node_hours(replica, Some("0")))?;
        self.journal.retry(format_args!("see that {} is at its limit", self.cluster), || {
            let response = self.session.send(Request::get(self.url.clone()))?;
            let body = String::from_utf8_lossy(&response.body);
            ensure!(body.contains("monthly limit on node-hours"), "{}: {body}", response.status);
            let listed = self.session.call("listClusterDetails", &json!({}))?;
            for cluster in listed["clusters"].as_array().context("the list has no clusters")? {
                ensure!(cluster["status"]["nodes"] == 0, "a cluster has nodes: {cluster}");
            }
            Ok(())
        })?;
        self.journal.retry("remove the limit on node-hours", || self.set_node_hours(replica, None))
    }

    fn set_node_hours(&self, replica: &Host, limit: Option<&str>) -> Result<()> {
        let operator = replica.operator()?;
        let workspaces: Vec<Workspace> = with_timeout(REQUEST_TIMEOUT, operator.list("", &ListOptions::default()))?;
        let account = account_of(&self.logical_cluster);
        let workspace = workspaces.into_iter().find(|workspace| workspace.spec.cluster.as_deref() == account);
        let name = workspace.and_then(|workspace| workspace.metadata.name).context("the account has no Workspace")?;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {MAX_NODE_HOURS_ANNOTATION: limit}}}));
        with_timeout(REQUEST_TIMEOUT, operator.patch::<Workspace>("", &name, &patch)).map(drop)
    }
}
