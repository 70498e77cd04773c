//! Reads, writes and watches the stored objects of the API group as JSON.

use crate::Kind;
use bytes::Bytes;
use controller_runtime::{Client, ClientError, DeleteOptions, ListOptions};
use futures_util::future::try_join_all;
use http_body_util::BodyExt;
use runtime::BoxError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;

/// The label that names the root of a child object.
pub(crate) const ROOT_LABEL: &str = "apps.socialweb.computer/root";
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The kind and name of an object.
pub(crate) type Key = (Kind, String);
pub(crate) type Objects = BTreeMap<Key, Value>;

pub(crate) fn root_key(kind: Kind) -> Key {
    (kind, kind.root_name().unwrap_or_default().to_owned())
}

/// Lists the objects of these kinds.
pub(crate) async fn list(client: &Client, kinds: &[Kind]) -> Result<Objects, ClientError> {
    let list_kind = |kind: Kind| async move {
        let objects = client.dynamic(kind.api_kind()).list("", &ListOptions::default()).await?;
        let name = |object: &Value| object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        Ok::<_, ClientError>(objects.into_iter().map(move |object| ((kind, name(&object)), object)))
    };
    let lists: Vec<_> = kinds.iter().copied().map(list_kind).collect();
    Ok(try_join_all(lists).await?.into_iter().flatten().collect())
}

/// Returns the stored object, or an empty one, with `spec` in place of its own.
pub(crate) fn with_spec((kind, name): &Key, stored: Option<&Value>, spec: Value) -> Value {
    let new =
        || json!({"apiVersion": kind.api_kind().api_version(), "kind": kind.to_string(), "metadata": {"name": name}});
    let mut object = stored.cloned().unwrap_or_else(new);
    object["spec"] = spec;
    object
}

/// Marks `child` as controlled by the root. `root` is `None` if that object could not be stored.
pub(crate) fn set_owner(child: &mut Value, (kind, name): &Key, root: Option<&Value>) {
    child["metadata"]["labels"][ROOT_LABEL] = json!(name);
    if let Some(root) = root {
        child["metadata"]["ownerReferences"] = json!([{
            "apiVersion": kind.api_kind().api_version(), "kind": kind.to_string(), "name": name,
            "uid": root["metadata"]["uid"], "controller": true,
        }]);
    }
}

/// Creates or updates an object unless it equals `stored`, and returns the result.
pub(crate) async fn write(
    client: &Client,
    (kind, name): &Key,
    stored: Option<&Value>,
    object: Value,
) -> Result<Value, ClientError> {
    let api = client.dynamic(kind.api_kind());
    match stored {
        Some(stored) if *stored == object => Ok(object),
        Some(_) => api.update("", name, &object).await,
        None => api.create("", &object).await,
    }
}

pub(crate) async fn write_status(client: &Client, (kind, name): &Key, object: Value) -> Result<(), ClientError> {
    client.dynamic(kind.api_kind()).update_subresource("", name, "status", &object).await.map(drop)
}

pub(crate) async fn delete(client: &Client, (kind, name): &Key) -> Result<(), ClientError> {
    match client.dynamic(kind.api_kind()).delete("", name, &DeleteOptions::default()).await {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Signals `changed` whenever an object of `kind` may have changed. It never returns.
///
/// The caller lists the few objects on each pass, so it needs no informer and no cache.
pub(crate) async fn watch(client: &Client, kind: Kind, changed: &Notify) {
    let path = format!("{}?watch=true", kind.api_kind().path(""));
    let watch_once = || async {
        let response = client.raw(http::Method::GET, &path, "application/json", Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(BoxError::from(format!("the server responded with {}", response.status())));
        }
        // An object may have been deleted before this watch began.
        changed.notify_one();
        let mut body = response.into_body();
        while body.frame().await.transpose()?.is_some() {
            changed.notify_one();
        }
        Ok(())
    };
    loop {
        if let Err(error) = watch_once().await {
            tracing::debug!(%kind, error = runtime::error_chain(&*error), "watch failed");
        }
        tokio::time::sleep(WATCH_RETRY_DELAY).await;
    }
}
