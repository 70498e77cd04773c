//! The private URL of an app in a public cluster.
//!
//! Both the Ingress and the Service of the app have the annotation. The former covers all of its host names, and the latter
//! the routes that the user adds.

use crate::objects::{Kind, Objects, managed_selector, set_annotation};
use crate::{Error, NAMESPACE, elements, list_path, name_of};
use api::Cluster;
use api::access::{AUTH_ANNOTATION, AUTH_REQUIRED, AccessMode, requires_auth};
use controller_runtime::{Client, ClientError, ListOptions};
use serde::Deserialize;
use serde_json::Value;

const KINDS: [Kind; 2] = [Kind::Ingress, Kind::Service];

pub(crate) fn is_private(object: &Value) -> bool {
    requires_auth(object["metadata"]["annotations"][AUTH_ANNOTATION].as_str())
}

/// Whether the Ingress or the Service of an app is private.
pub(crate) fn is_private_in(objects: &Objects, app: &str) -> bool {
    KINDS.into_iter().any(|kind| objects.get(&(kind, app.to_owned())).is_some_and(is_private))
}

/// Like [`is_private_in`], for the stored objects.
pub(crate) async fn is_private_app(client: &Client, app: &str) -> Result<bool, ClientError> {
    for kind in KINDS {
        if client.dynamic(kind.api_kind()).get(NAMESPACE, app).await?.as_ref().is_some_and(is_private) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn set_access(objects: &mut Objects, app: &str, access: AccessMode) {
    let value = if access == AccessMode::Private { AUTH_REQUIRED } else { "" };
    for kind in KINDS {
        if let Some(object) = objects.get_mut(&(kind, app.to_owned())) {
            set_annotation(object, AUTH_ANNOTATION, value);
        }
    }
}

/// Whether an app joins another app or site in its cluster. The app with the cluster's name is its main one.
pub(crate) async fn is_further_app(client: &Client, cluster: &Cluster, app: &str) -> Result<bool, ClientError> {
    if app == name_of(cluster) {
        return Ok(false);
    }
    let apps = list_path("/apis/apps/v1", "deployments", &managed_selector());
    for path in [apps.as_str(), "/apis/networking.k8s.io/v1/ingresses?limit=2"] {
        let list: Value = client.get_json(path).await?;
        if elements(&list["items"]).iter().any(|object| object["metadata"]["name"] != app) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the cluster to which `client` is connected has a private Ingress or Service.
pub async fn has_private_routes(client: &Client) -> Result<bool, Error> {
    #[derive(Deserialize)]
    struct Head {
        metadata: Value,
    }
    let mut is_found = false;
    for kind in KINDS {
        let visit = |head: Head| is_found |= requires_auth(head.metadata["annotations"][AUTH_ANNOTATION].as_str());
        client.dynamic(kind.api_kind()).list_partial("", &ListOptions::default(), visit).await?;
    }
    Ok(is_found)
}
