//! Tells users that Pods are missing or pending because their cluster is asleep, and selects the streams that keep
//! it awake.

use super::Endpoints;
use crate::auth::authentication::POD_NAME_KEY;
use crate::auth::authorization::Attributes;
use crate::backends::tunnel::StreamGuard;
use crate::http_util::respond;
use crate::request::{RequestContext, ResourceRequest};
use crate::storage::kinds::core;
use crate::storage::meta;
use crate::storage::tenancy::{ASLEEP_MESSAGE, Sleep};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::{Body, ClientError};
use http::{HeaderMap, Request, Response, header};
use serde_json::Value;

/// Whether kubectl gets or lists Pods, as it does before `logs` and `exec`. It stops there if the sleep has deleted the
/// Pod. Other clients get no warning, which saves them a read of the store.
pub(super) fn is_kubectl_reading_pods(
    resource: &ResourceRequest,
    attributes: &Attributes,
    headers: &HeaderMap,
) -> bool {
    resource.resource == "pods"
        && resource.group.is_empty()
        && resource.subresource.is_none()
        && matches!(attributes.verb.as_str(), "get" | "list")
        && headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"kubectl"))
}

/// Whether a proxied request or a followed log of `user` counts as activity. Those of the cluster's own Pods do not,
/// because metrics and log collectors never stop sending them.
pub(super) fn counts_as_activity(user: &UserInfo) -> bool {
    !user.extra.contains_key(POD_NAME_KEY)
}

impl Endpoints {
    /// Serves a read, and adds a warning to its result or its 404 if the cluster is asleep.
    pub(super) async fn serve_with_sleep_warning(
        &self,
        context: RequestContext,
        cluster: &str,
        attributes: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (is_asleep, encoding) = (self.is_asleep(cluster).await?, respond::accepted_encoding(request.headers()));
        let response = match self.serve_stored(context, cluster, attributes, request).await {
            result if !is_asleep => return result,
            Err(error) if error.code == 404 => respond::status_error_in(encoding, &error),
            result => result?,
        };
        Ok(respond::with_warnings(response, &[ASLEEP_MESSAGE.to_owned()]))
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
                let message = format!("pod {name:?} was deleted while its cluster woke; `kubectl events` shows why");
                return Err(ApiError::new(404, "NotFound", message));
            }
        }
        Ok(guard)
    }

    async fn is_asleep(&self, cluster: &str) -> Result<bool, ApiError> {
        Ok(self.registry.reader().sleep(cluster).await? == Some(Sleep::Asleep))
    }
}
