//! Streams the addresses and labels of a cluster's Pods to a node agent, which needs them to enforce NetworkPolicies.
//! [`node_api::peers`] defines the protocol.

use crate::codec::{Encoding, Representation};
use crate::registry::Registry;
use crate::registry::watch::{WatchError, WatchOptions};
use crate::storage::kinds::core;
use crate::storage::meta::string_field;
use crate::storage::selection::Selection;
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::StreamExt as _;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use node_api::peers::{PeerEvent, PeerPort, PodPeer, STREAM_LIFETIME};
use serde::Deserialize as _;
use serde_json::Value;

/// Starts a stream. The caller must have authenticated a node of `cluster`.
pub(crate) async fn stream(registry: &Registry, cluster: &str) -> Result<Body, ApiError> {
    let cluster_record = registry.logical_cluster(cluster).await?.ok_or_else(ApiError::no_such_path)?;
    let pods = registry.definitions().resource(&core("pods")).ok_or_else(ApiError::no_such_path)?;
    let options = WatchOptions {
        selection: Selection::everything(None),
        resource_version: None,
        send_initial_events: Some(true),
        representation: Representation::Object,
        encoding: Encoding::Json,
        include: IncludeObject::None,
        bookmarks: true,
        shards: None,
    };
    let watch = registry.watch(pods, Some(&cluster_record), options).await;
    let watch = watch.map_err(|(WatchError::Expired(error) | WatchError::Failed(error))| error)?;
    let frames = watch.map(|events| to_peer_events(&events).map(Frame::data));
    Ok(StreamBody::new(frames.take_until(tokio::time::sleep(STREAM_LIFETIME))).boxed_unsync())
}

/// Converts encoded watch events to encoded [`PeerEvent`]s.
fn to_peer_events(watch_events: &[u8]) -> Result<Bytes, BoxError> {
    let mut lines = Vec::new();
    for event in serde_json::Deserializer::from_slice(watch_events).into_iter::<Value>() {
        let event = event?;
        let uid = string_field(&event["object"]["metadata"], "uid").to_owned();
        let peer_event = match (string_field(&event, "type"), to_peer(&event["object"])) {
            ("ERROR", _) => return Err("the Pod watch failed".into()),
            ("BOOKMARK", _) => PeerEvent::Synced,
            ("DELETED", _) | (_, None) => PeerEvent::Removed(uid),
            (_, Some(peer)) => PeerEvent::Set(uid, peer),
        };
        serde_json::to_writer(&mut lines, &peer_event)?;
        lines.push(b'\n');
    }
    Ok(lines.into())
}

/// Returns `None` unless the Pod owns an address. A finished Pod still reports one, but it may have been reused.
fn to_peer(pod: &Value) -> Option<PodPeer> {
    if pod["spec"]["hostNetwork"] == true || matches!(string_field(&pod["status"], "phase"), "Succeeded" | "Failed") {
        return None;
    }
    let containers = ["containers", "initContainers"].iter().filter_map(|list| pod["spec"][list].as_array()).flatten();
    let ports = containers.filter_map(|container| container["ports"].as_array()).flatten();
    Some(PodPeer {
        address: string_field(&pod["status"], "podIP").parse().ok()?,
        namespace: string_field(&pod["metadata"], "namespace").to_owned(),
        labels: serde_json::from_value(pod["metadata"]["labels"].clone()).unwrap_or_default(),
        ports: ports.filter_map(|port| PeerPort::deserialize(port).ok()).collect(),
    })
}
