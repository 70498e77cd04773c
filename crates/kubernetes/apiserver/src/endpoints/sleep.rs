//! Tells users that Pods are missing or pending because their cluster is asleep, and selects the watches and streams that
//! keep it awake.

use super::Endpoints;
use crate::auth::authentication::POD_NAME_KEY;
use crate::auth::author::Author;
use crate::auth::authorization::Attributes;
use crate::backends::tunnel::StreamGuard;
use crate::backends::webhook::wake;
use crate::concurrency::limiter::release_seat_during;
use crate::http_util::respond::{self, GuardedBody};
use crate::request::{RequestContext, ResourceRequest};
use crate::storage::kinds::core;
use crate::storage::meta;
use crate::storage::tenancy::{ASLEEP_MESSAGE, Sleep};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::{Body, ClientError};
use http::{HeaderMap, Request, Response, header};
use serde_json::Value;

/// The header in which kubectl names its subcommand.
const KUBECTL_COMMAND_HEADER: &str = "kubectl-command";

/// A read by kubectl or Helm whose result the sleep changes. Other clients are served as usual, which saves them a read
/// of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ToolRead {
    /// kubectl gets or lists Pods, as it does before `logs` and `exec`. It stops there if the sleep has deleted the Pod.
    Pods,
    /// The tool shows the status of workloads, or may be waiting for it.
    Workloads,
    /// The watch of a command that ends only when a workload has its Pods.
    WaitForWorkload,
}

impl ToolRead {
    pub(super) fn of(resource: &ResourceRequest, verb: &str, headers: &HeaderMap) -> Option<Self> {
        if resource.subresource.is_some() || !matches!(verb, "get" | "list" | "watch") {
            return None;
        }
        let agent = headers.get(header::USER_AGENT)?.as_bytes();
        let is_kubectl = agent.starts_with(b"kubectl");
        let is_helm = agent.starts_with(b"Helm/");
        match (resource.group.as_str(), resource.resource.as_str()) {
            ("", "pods") if is_kubectl && verb != "watch" => Some(Self::Pods),
            ("apps", "deployments" | "statefulsets" | "daemonsets") if is_kubectl || is_helm => {
                match headers.get(KUBECTL_COMMAND_HEADER).and_then(|command| command.to_str().ok()) {
                    Some("kubectl rollout status" | "kubectl wait") => {
                        (verb == "watch").then_some(Self::WaitForWorkload)
                    }
                    // Helm's requests do not show whether it waits, and a repeated upgrade must not wake the cluster.
                    None | Some("kubectl get" | "kubectl describe") => Some(Self::Workloads),
                    Some(_) => None,
                }
            }
            _ => None,
        }
    }
}

/// Whether a proxied request or a followed log of `user` counts as activity. Those of the cluster's own Pods do not,
/// because metrics and log collectors never stop sending them.
pub(super) fn counts_as_activity(user: &UserInfo) -> bool {
    !user.extra.contains_key(POD_NAME_KEY)
}

impl Endpoints {
    /// Serves a read. In a sleeping cluster, a wait wakes it if a write of its user would, and any other read gets a warning.
    pub(super) async fn serve_tool_read(
        &self,
        read: ToolRead,
        context: RequestContext,
        cluster: &str,
        attributes: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let dialer = self.registry.dialer();
        // The workloads of a suspended cluster keep their status.
        let is_unaffected = read != ToolRead::Pods && dialer.is_suspended(cluster);
        if is_unaffected || !self.is_asleep(cluster).await? {
            return self.serve_stored(context, cluster, attributes, request).await;
        }
        if read == ToolRead::WaitForWorkload
            && self.may_wake(&context.user, cluster, attributes).await
            && let Some(awake) = release_seat_during(dialer.wake_for_write(cluster)).await
        {
            let response = self.serve_stored(context, cluster, attributes, request).await?;
            return Ok(response.map(|body| GuardedBody::wrap(body, awake, &self.stopping)));
        }
        let encoding = respond::accepted_encoding(request.headers());
        let response = match self.serve_stored(context, cluster, attributes, request).await {
            Err(error) if error.code == 404 && read == ToolRead::Pods => respond::status_error_in(encoding, &error),
            result => result?,
        };
        Ok(respond::with_warnings(response, &[ASLEEP_MESSAGE.to_owned()]))
    }

    /// Serves a request for a custom resource of a sleeping cluster. A conversion wakes it only if a write of the user would.
    pub(super) async fn serve_custom_in_sleep(
        &self,
        context: RequestContext,
        cluster: &str,
        attributes: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let is_read = matches!(attributes.verb.as_str(), "get" | "list" | "watch");
        let may_wake = !is_read || self.may_wake(&context.user, cluster, attributes).await;
        let response = Box::pin(self.serve_stored(context, cluster, attributes, request));
        if may_wake { response.await } else { wake::forbid_for_conversions(response).await }
    }

    /// Whether a read may start stopped Pods. Its user must be outside the cluster, and able to change the same objects.
    async fn may_wake(&self, user: &UserInfo, cluster: &str, attributes: &Attributes) -> bool {
        let write = Attributes { verb: "patch".into(), ..attributes.clone() };
        Author::of(user, cluster) == Author::Outside && self.authorizer.check(cluster, user, &write, None).await.is_ok()
    }

    /// Wakes the suspended node of a Pod for a log or another stream. Fails if the Pod has no node because of the sleep.
    pub(super) async fn prepare_stream(
        &self,
        user: &UserInfo,
        cluster: &str,
        pod: &Value,
    ) -> Result<Option<StreamGuard>, ApiError> {
        let is_unscheduled = pod["spec"]["nodeName"].as_str().is_none_or(str::is_empty);
        if is_unscheduled && self.is_asleep(cluster).await? {
            return Err(ApiError::new(503, ClientError::CLUSTER_ASLEEP, ASLEEP_MESSAGE));
        }
        // The server has a copy of a finished Pod's logs.
        let is_finished = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        let needs_node = !is_unscheduled && !is_finished && counts_as_activity(user);
        let guard = if needs_node { self.registry.dialer().wake_if_suspended(cluster).await } else { None };
        if guard.is_some() {
            let (namespace, name) = (meta::field(pod, "namespace"), meta::field(pod, "name"));
            let current = self.registry.get(cluster, &core("pods"), Some(namespace), name).await?;
            if current.is_none_or(|current| meta::field(&current, "uid") != meta::field(pod, "uid")) {
                let message = format!(
                    "pod {name:?} was deleted while its cluster woke; its Events show why (CLI: `kubectl events`)"
                );
                return Err(ApiError::new(404, "NotFound", message));
            }
        }
        Ok(guard)
    }

    async fn is_asleep(&self, cluster: &str) -> Result<bool, ApiError> {
        Ok(self.registry.reader().sleep(cluster).await? == Some(Sleep::Asleep))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn only_a_command_that_waits_for_a_workload_wakes_the_cluster() {
        use ToolRead::{Pods, WaitForWorkload, Workloads};
        for (agent, command, verb, (group, plural), expected) in [
            ("kubectl/v1", Some("kubectl rollout status"), "watch", ("apps", "deployments"), Some(WaitForWorkload)),
            ("kubectl/v1", Some("kubectl wait"), "watch", ("apps", "statefulsets"), Some(WaitForWorkload)),
            ("kubectl/v1", Some("kubectl rollout status"), "get", ("apps", "deployments"), None),
            ("kubectl/v1", Some("kubectl apply"), "get", ("apps", "deployments"), None),
            ("kubectl/v1", Some("kubectl get"), "watch", ("apps", "deployments"), Some(Workloads)),
            ("kubectl/v1", None, "watch", ("apps", "daemonsets"), Some(Workloads)),
            ("kubectl/v1", Some("kubectl logs"), "get", ("", "pods"), Some(Pods)),
            ("Helm/3.16.0", None, "get", ("apps", "deployments"), Some(Workloads)),
            ("Helm/3.16.0", None, "patch", ("apps", "deployments"), None),
            ("kustomize-controller/v1", None, "watch", ("apps", "deployments"), None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
            if let Some(command) = command {
                headers.insert(KUBECTL_COMMAND_HEADER, HeaderValue::from_static(command));
            }
            let resource = ResourceRequest {
                group: group.to_owned(),
                version: "v1".to_owned(),
                resource: plural.to_owned(),
                namespace: None,
                name: None,
                subresource: None,
            };
            assert_eq!(ToolRead::of(&resource, verb, &headers), expected, "{agent} {command:?} {verb} {plural}");
        }
    }
}
