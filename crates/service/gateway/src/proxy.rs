//! `GET /k8s/<cluster>/<path>`: read-only access to a cluster for the web console, which this server (the gateway)
//! hosts.
//!
//! A tenant controls its cluster's responses. To keep them from running as pages of the gateway's origin, no
//! subresource but a Pod's log is served, the content type is fixed, and no header is forwarded in either direction.

use crate::auth::{Access, Caller};
use crate::cluster::ClusterName;
use crate::kubernetes::check_status;
use crate::service::Gateway;
use crate::websocket::{Source, Upgrade};
use crate::{CliHint as _, Error, ErrorKind, Result};
use axum::body::Body;
use axum::extract::ws::Message;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http::request::Parts;
use http::{Method, header};
use std::sync::Arc;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) async fn serve(gateway: &Arc<Gateway>, mut parts: Parts) -> Result<Response> {
    let opened = open(gateway, &parts).await;
    if let Ok(upgrade) = Upgrade::from_request(&mut parts).await {
        return Ok(upgrade.serve(opened.map(|(_, source)| source), |error| Message::text(error.to_json().to_string())));
    }
    let (content_type, source) = opened?;
    // X-Accel-Buffering keeps nginx from delaying watch events and log lines.
    let headers = [(header::CONTENT_TYPE.as_str(), content_type), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(source.messages.take_until(source.failure))).into_response())
}

/// Sends the request to the cluster, and returns the content type and body of a successful response.
async fn open(gateway: &Arc<Gateway>, parts: &Parts) -> Result<(&'static str, Source)> {
    let caller = Caller::authenticate(gateway, parts, None, Access::Full).await?;
    let (cluster, path) =
        parts.uri.path().strip_prefix("/k8s/").and_then(|rest| rest.split_once('/')).unwrap_or_default();
    let content_type = allowed_content_type(path).ok_or_else(|| {
        ErrorKind::Forbidden.with("the gateway does not serve this Kubernetes path; use a kubeconfig")
    })?;
    let cluster = ClusterName::try_from(cluster.to_owned()).map_err(Error::invalid)?;
    let permit =
        caller.lease(&gateway.proxy_reads, &caller.account.did, gateway.options.limits.reads_per_account, "reads")?;
    let client = caller.owner_client(&cluster).await?;
    let target = format!("/{path}?{}", parts.uri.query().unwrap_or_default());
    let response = client.raw(Method::GET, &target, JSON, Bytes::new()).await?;
    if response.status() == http::StatusCode::FORBIDDEN && caller.member.is_some() {
        // Kubernetes names the member's DID and the verb.
        let cause = check_status(&client, response).await.err().map(|error| error.message).unwrap_or_default();
        let error = Error::role_required("a member needs a higher role in this cluster to read this; ask its owner");
        return Err(error.with_cli_hint(format!(" ({cause})")));
    }
    let body = Body::new(check_status(&client, response).await?.into_body());
    let messages = body.into_data_stream().map_err(|error| ErrorKind::ClusterUnavailable.with(error)).boxed();
    let failure = Box::pin(async move {
        let _permit = permit;
        caller.wait_for_access_end().await
    });
    Ok((content_type, Source { messages, failure }))
}

/// Returns `None` unless the path is a discovery document, a collection, an object or a Pod's log. Other subresources
/// could run a command, or return a page from a Pod.
fn allowed_content_type(path: &str) -> Option<&'static str> {
    let segments: Vec<&str> = path.split('/').collect();
    if !segments.iter().all(|segment| is_name(segment)) {
        return None;
    }
    let resource_path = match &segments[..] {
        ["api" | "apis"] | ["apis", _] => return Some(JSON),
        ["api", "v1", "namespaces", _, "pods", _, "log"] => return Some(TEXT),
        ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] => rest,
        _ => return None,
    };
    match resource_path {
        // In Kubernetes' older paths, these are verbs.
        ["proxy" | "watch", ..] => None,
        [] | [_] | [_, _] | ["namespaces", _, _] | ["namespaces", _, _, _] => Some(JSON),
        _ => None,
    }
}

/// Whether a percent-encoded segment is still one segment after it is decoded.
fn is_name(segment: &str) -> bool {
    let name = percent_encoding::percent_decode_str(segment).decode_utf8_lossy();
    !matches!(&*name, "" | "." | "..") && !name.contains(['/', '%'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_discovery_objects_and_logs_are_allowed() {
        for (path, expected) in [
            ("api/v1/pods", Some(JSON)),
            ("api/v1/namespaces/default", Some(JSON)),
            ("apis/apps/v1/namespaces/a/deployments/b.c", Some(JSON)),
            ("api/v1/namespaces/a/pods/b/log", Some(TEXT)),
            ("apis", Some(JSON)),
            ("apis/apps/v1", Some(JSON)),
            ("apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode", Some(JSON)),
            ("metrics", None),
            ("clusters/root/api/v1/secrets", None),
            ("api/v1/proxy/nodes", None),
            ("apis/example.com/v1/namespaces/a/pods/b/log", None),
            ("api/v1/namespaces/%2E%2E/pods", None),
            ("api/v1/nodes/a/proxy", None),
            ("api/v1/namespaces/a/pods/b/exec", None),
            ("api/v1/namespaces/a/services/b%2Fproxy", None),
            ("api/v1/namespaces/../pods", None),
            ("api/v1/namespaces//pods", None),
            ("apis/metrics.k8s.io/v1beta1/pods", Some(JSON)),
        ] {
            assert_eq!(allowed_content_type(path), expected, "{path}");
        }
    }
}
