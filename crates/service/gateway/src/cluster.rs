//! Looks up a caller's clusters, and derives their phase.
//!
//! The handlers of the gateway's HTTP API (XRPC) share these helpers. A `Caller` is an authenticated user, and their
//! *workspace* is the Kubernetes-style API that holds their Cluster objects.

use crate::auth::Caller;
use crate::{Error, ErrorKind, Result};
use api::access::AccessMode;
use api::account::MemberRole;
use api::{API_VERSION, Cluster, ClusterPhase, ClusterSpec};
use apimachinery::k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use controller_runtime::{Client, ClientOptions, ListOptions};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A cluster usually becomes Ready in milliseconds, so a short wait saves the client a retry after five seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// A validated cluster name.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ClusterName(String);

impl TryFrom<String> for ClusterName {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        if apimachinery::validation::dns1123_label(&name).is_empty() {
            return Ok(Self(name));
        }
        Err("a cluster name must have 1 to 63 lowercase letters, digits or hyphens, and no hyphen at either end")
    }
}

impl std::ops::Deref for ClusterName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// The phase that the XRPC API reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Phase {
    /// The cluster is stopped, or its owner's account is blocked.
    Unavailable,
    Initializing,
    Ready,
    Draining,
}

impl Phase {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        if cluster.metadata.deletion_timestamp.is_some() {
            Self::Draining
        } else if !cluster.is_running() || ready_condition(cluster).is_some_and(|ready| ready.reason == api::SUSPENDED)
        {
            Self::Unavailable
        } else if cluster.status.phase == ClusterPhase::Ready
            && ready_condition(cluster).is_none_or(|ready| ready.status == "True" || ready.reason == api::OFFLINE)
        {
            // The API of an offline cluster stays available, so that its owner can remove the content.
            Self::Ready
        } else {
            Self::Initializing
        }
    }
}

pub(crate) fn name_of(cluster: &Cluster) -> &str {
    cluster.metadata.name.as_deref().unwrap_or_default()
}

pub(crate) fn ready_condition(cluster: &Cluster) -> Option<&Condition> {
    cluster.status.conditions.iter().find(|condition| condition.type_ == "Ready")
}

pub(crate) fn check_ready(cluster: &Cluster) -> Result<()> {
    let (kind, state) = match Phase::of(cluster) {
        Phase::Ready => return Ok(()),
        // A cluster whose account has no node-hours left still serves its API.
        Phase::Unavailable if cluster.is_running() => return Ok(()),
        Phase::Unavailable => (ErrorKind::ClusterNotRunning, "stopped; start it first"),
        Phase::Initializing => (ErrorKind::ClusterInitializing, "starting; try again in a few seconds"),
        Phase::Draining => (ErrorKind::ClusterDraining, "being deleted"),
    };
    Err(kind.with(format!("cluster {:?} is {state}", name_of(cluster))))
}

pub(crate) fn check_not_draining(cluster: &Cluster) -> Result<()> {
    if Phase::of(cluster) == Phase::Draining { check_ready(cluster) } else { Ok(()) }
}

pub(crate) fn not_found(name: &str) -> Error {
    ErrorKind::ClusterNotFound.with(format!("this account has no cluster {name:?}"))
}

pub(crate) fn new_cluster(name: &str, spec: ClusterSpec, access: Option<AccessMode>) -> Cluster {
    let mut cluster = Cluster { api_version: API_VERSION.into(), kind: "Cluster".into(), spec, ..Cluster::default() };
    cluster.metadata.name = Some(name.to_owned());
    if access == Some(AccessMode::Private) {
        cluster.set_access_mode(AccessMode::Private);
    }
    cluster
}

/// Replaces the URL in the status of an initialized cluster. After a start with another port or domain, the stored one is
/// that of the last run until the lifecycle controller has reached the cluster.
fn refresh_ingress_url(cluster: &mut Cluster, template: Option<&str>) {
    if let Some(template) = template
        && let Some(logical_cluster) = &cluster.status.logical_cluster
        && let Some(url) = &mut cluster.status.ingress_url
    {
        *url = template.replace('*', logical_cluster);
    }
}

impl Caller {
    #[expect(clippy::disallowed_methods, reason = "this is the charged form")]
    pub(crate) fn workspace(&self) -> Client {
        self.gateway.control_plane.workspace_client(&self.account).charged_to(&self.budget)
    }

    pub(crate) async fn cluster(&self, name: &str) -> Result<Cluster> {
        self.find_cluster(name).await?.ok_or_else(|| not_found(name))
    }

    pub(crate) async fn find_cluster(&self, name: &str) -> Result<Option<Cluster>> {
        if let Some(permissions) = self.permissions() {
            permissions.check_cluster(name)?;
        }
        let mut cluster: Option<Cluster> = self.workspace().get("", name).await?;
        if let Some(cluster) = &mut cluster {
            self.check_readable(cluster)?;
            refresh_ingress_url(cluster, self.gateway.options.ingress_url.as_deref());
        }
        if let Some(member) = &self.member {
            member.check_cluster(name, cluster.as_ref(), member.needed)?;
        }
        Ok(cluster)
    }

    /// Returns a cluster that a deployment may copy.
    pub(crate) async fn fork_source(&self, name: &str) -> Result<Cluster> {
        if let Some(permissions) = self.permissions() {
            permissions.check_fork_source(name)?;
        }
        if let Some(member) = &self.member {
            member.check_account(MemberRole::Edit)?;
        }
        self.workspace().get("", name).await?.ok_or_else(|| not_found(name))
    }

    pub(crate) async fn clusters(&self) -> Result<Vec<Cluster>> {
        let mut clusters: Vec<Cluster> = self.workspace().list("", &ListOptions::default()).await?;
        if let Some(permissions) = self.permissions() {
            clusters.retain(|cluster| permissions.covers(name_of(cluster)) && self.check_readable(cluster).is_ok());
        }
        if let Some(member) = &self.member {
            clusters.retain(|cluster| member.reaches(cluster.metadata.uid.as_deref()));
        }
        for cluster in &mut clusters {
            refresh_ingress_url(cluster, self.gateway.options.ingress_url.as_deref());
        }
        Ok(clusters)
    }

    /// Returns the cluster. If it is missing, creates it with the given `spec.running` and `access`.
    pub(crate) async fn ensure_cluster(
        &self,
        name: &str,
        running: bool,
        access: Option<AccessMode>,
    ) -> Result<Cluster> {
        if let Some(cluster) = self.find_cluster(name).await? {
            return Ok(cluster);
        }
        if self.member.as_ref().is_some_and(|member| member.needed == MemberRole::View) {
            return Err(not_found(name));
        }
        let workspace = self.workspace();
        let cluster = new_cluster(name, ClusterSpec { running: Some(running), ..ClusterSpec::default() }, access);
        match workspace.create(&cluster).await {
            Ok(created) => Ok(created),
            // A concurrent call may have created it.
            Err(error) => workspace.get("", name).await?.ok_or_else(|| error.into()),
        }
    }

    /// Returns the cluster if it is Ready. Waits briefly while it is starting.
    pub(crate) async fn ready_cluster(&self, name: &str) -> Result<Cluster> {
        let started = Instant::now();
        loop {
            let cluster = self.cluster(name).await?;
            if Phase::of(&cluster) != Phase::Initializing || started.elapsed() > READY_TIMEOUT {
                return check_ready(&cluster).map(|()| cluster);
            }
            tokio::time::sleep(MIN_POLL_INTERVAL.max(started.elapsed() / 4)).await;
        }
    }

    /// Returns a client that acts as the caller in a Ready cluster.
    pub(crate) async fn owner_client(&self, name: &str) -> Result<Client> {
        Ok(self.client_of(&self.ready_cluster(name).await?))
    }

    /// Returns a client that acts as the caller in one of the account's clusters. Its responses are charged until it is
    /// dropped, so a loop that discards them takes a new client for each round.
    #[expect(clippy::disallowed_methods, reason = "this is the charged form")]
    pub(crate) fn client_of(&self, cluster: &Cluster) -> Client {
        let client = match &self.member {
            Some(member) => {
                Client::new(member.transport(cluster), cluster.status.logical_cluster.clone().unwrap_or_default())
            }
            None => self.gateway.control_plane.owner_client(&self.account, cluster),
        };
        let client = client.charged_to(&self.budget);
        if self.is_operator_account_sign_in() {
            return client;
        }
        client.with_limits(ClientOptions { max_response_bytes: MAX_RESPONSE_BYTES, ..*client.options() })
    }

    pub(crate) fn server_url(&self, cluster: &Cluster) -> String {
        self.gateway.control_plane.server_url(&self.account, cluster, self.api_address())
    }

    /// Returns the fields that `listClusters` and `subscribeClusters` share.
    pub(crate) fn summary(&self, cluster: &Cluster) -> Value {
        let mut summary = json!({
            "name": name_of(cluster),
            "phase": Phase::of(cluster),
            "running": cluster.is_running(),
            "instance": cluster.metadata.uid,
            "server": self.server_url(cluster),
        });
        // This condition explains why the cluster's nodes cannot be released.
        if let Some(refused) = cluster.status.conditions.iter().find(|condition| condition.reason == "TeardownRefused")
        {
            summary["teardownBlocked"] = refused.message.as_str().into();
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use axum::response::IntoResponse;

    #[test]
    fn an_initialized_cluster_has_the_url_of_this_run() {
        let template = Some("http://*.localhost:8001");
        let mut cluster = Cluster::default();
        cluster.status.logical_cluster = Some("lc-1".to_owned());
        refresh_ingress_url(&mut cluster, template);
        assert_eq!(cluster.status.ingress_url, None);
        cluster.status.ingress_url = Some("http://lc-1.localhost:8000".to_owned());
        refresh_ingress_url(&mut cluster, template);
        assert_eq!(cluster.status.ingress_url.as_deref(), Some("http://lc-1.localhost:8001"));
    }

    #[test]
    fn each_phase_has_its_error() {
        let mut cluster = Cluster::default();
        let response = check_ready(&cluster).into_response();
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()["retry-after"], "5");
        cluster.status.phase = ClusterPhase::Ready;
        check_ready(&cluster).unwrap();
        cluster.spec.running = Some(false);
        assert_eq!(check_ready(&cluster).unwrap_err().kind, ErrorKind::ClusterNotRunning);
        check_not_draining(&cluster).unwrap();
        cluster.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::now()));
        assert_eq!(check_not_draining(&cluster).unwrap_err().kind, ErrorKind::ClusterDraining);
    }
}
