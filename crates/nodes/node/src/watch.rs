//! Lists and watches the objects of one kind in the node's cluster.

use controller_runtime::{ApiKind, ApiResource, Client, ClientError, ListOptions};
use http_body_util::BodyExt;
use runtime::{Backoff, BackoffOptions};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::time::Duration;
use tokio::sync::mpsc;

/// A change to the watched objects.
#[derive(Clone, Debug)]
pub(crate) enum Change<K> {
    /// A complete list, which replaces all earlier state.
    Listed(Vec<K>),
    /// An object was added or modified.
    Applied(K),
    /// An object was deleted. Holds its last state.
    Deleted(K),
}

/// Limits of a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchOptions {
    /// The `timeoutSeconds` of a watch request.
    pub(crate) request_timeout: Duration,
    /// Maximum size of an event, in bytes.
    pub(crate) max_event_bytes: usize,
    /// Delays after failures.
    pub(crate) backoff: BackoffOptions,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(300),
            max_event_bytes: 8 << 20,
            backoff: BackoffOptions {
                initial: Duration::from_millis(100),
                max: Duration::from_secs(5),
                ..BackoffOptions::default()
            },
        }
    }
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

/// How to continue after a watch request ends.
enum WatchOutcome {
    /// Resume from this resource version.
    Resume(String),
    /// List again.
    Relist,
    /// Resume from this resource version on a new connection, because the node was suspended.
    Reconnect(String),
    /// Stop, because the receiver was dropped.
    Stop,
}

/// Sends changes until the receiver is dropped. Retries failures indefinitely; the node's Lease already shows when the
/// API server is unreachable.
pub(crate) async fn list_and_watch<K: ApiResource>(
    client: Client,
    selector: ListOptions,
    options: WatchOptions,
    changes: mpsc::Sender<Change<K>>,
) {
    let mut backoff = Backoff::new(options.backoff);
    let mut resource_version: Option<String> = None;
    loop {
        let start_version = match resource_version.take() {
            Some(resource_version) => resource_version,
            None => match client.resource::<K>().list_versioned("", &selector).await {
                Ok((objects, resource_version)) => {
                    if changes.send(Change::Listed(objects)).await.is_err() {
                        return;
                    }
                    resource_version
                }
                Err(error) => {
                    tracing::warn!(kind = K::KIND, error = runtime::error_chain(&error), "cannot list");
                    tokio::time::sleep(backoff.next_delay()).await;
                    continue;
                }
            },
        };
        match watch_once(&client, &selector, &options, &start_version, &changes).await {
            Ok(WatchOutcome::Stop) => return,
            Ok(WatchOutcome::Resume(next_version)) => {
                if next_version == start_version {
                    // Back off, in case the server closes every watch immediately.
                    tokio::time::sleep(backoff.next_delay()).await;
                } else {
                    backoff.reset();
                }
                resource_version = Some(next_version);
            }
            Ok(WatchOutcome::Reconnect(next_version)) => {
                backoff.reset();
                tokio::time::sleep(crate::suspension::CATCH_UP_DELAY).await;
                resource_version = Some(next_version);
            }
            Ok(WatchOutcome::Relist) => tokio::time::sleep(backoff.next_delay()).await,
            Err(error) => {
                tracing::warn!(kind = K::KIND, error = runtime::error_chain(&error), "cannot watch");
                tokio::time::sleep(backoff.next_delay()).await;
                resource_version = if error.api().is_some() { None } else { Some(start_version) };
            }
        }
    }
}

async fn watch_once<K: ApiResource>(
    client: &Client,
    selector: &ListOptions,
    options: &WatchOptions,
    start_version: &str,
    changes: &mpsc::Sender<Change<K>>,
) -> Result<WatchOutcome, ClientError> {
    let mut path = format!(
        "{}?watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={start_version}",
        ApiKind::of::<K>().path(""),
        options.request_timeout.as_secs()
    );
    if !selector.field_selector.is_empty() {
        path.push_str("&fieldSelector=");
        path.push_str(&selector.field_selector.replace('=', "%3D"));
    }
    let response = client.raw(http::Method::GET, &path, "application/json", bytes::Bytes::new()).await?;
    let status = response.status();
    let mut body = response.into_body();
    if !status.is_success() {
        return Err(ClientError::Api(api_values::status::ApiError::new(
            status.as_u16(),
            status.canonical_reason().unwrap_or("Unknown"),
            "the server refused the watch",
        )));
    }
    let mut resource_version = start_version.to_owned();
    let mut buffer = Vec::new();
    // The server normally ends the watch. This later deadline detects a dead connection.
    let deadline = tokio::time::Instant::now() + options.request_timeout + Duration::from_secs(30);
    let mut resumed = std::pin::pin!(crate::suspension::next_resume());
    loop {
        let frame = tokio::select! {
            () = &mut resumed => return Ok(WatchOutcome::Reconnect(resource_version)),
            frame = tokio::time::timeout_at(deadline, body.frame()) => frame,
            () = changes.closed() => return Ok(WatchOutcome::Stop),
        };
        let Ok(Some(Ok(frame))) = frame else { return Ok(WatchOutcome::Resume(resource_version)) };
        let Ok(data) = frame.into_data() else { continue };
        buffer.extend_from_slice(&data);
        let mut start = 0;
        while let Some(length) = buffer[start..].iter().position(|byte| *byte == b'\n') {
            let line = &buffer[start..start + length];
            start += length + 1;
            if line.is_empty() {
                continue;
            }
            match parse_event::<K>(line) {
                Some((change, next_version)) => {
                    if let Some(change) = change
                        && changes.send(change).await.is_err()
                    {
                        return Ok(WatchOutcome::Stop);
                    }
                    if let Some(next_version) = next_version {
                        resource_version = next_version;
                    }
                }
                None => return Ok(WatchOutcome::Relist),
            }
        }
        buffer.drain(..start);
        if buffer.len() > options.max_event_bytes {
            return Ok(WatchOutcome::Relist);
        }
    }
}

/// Parses an event into its change and resource version. Returns `None` for errors and malformed events.
fn parse_event<K: ApiResource>(line: &[u8]) -> Option<(Option<Change<K>>, Option<String>)> {
    let event: Event<'_> = serde_json::from_slice(line).ok()?;
    let object_json = event.object.get();
    if event.kind == "BOOKMARK" {
        let object: serde_json::Value = serde_json::from_str(object_json).ok()?;
        return Some((None, object["metadata"]["resourceVersion"].as_str().map(str::to_owned)));
    }
    let object: K = match event.kind {
        "ADDED" | "MODIFIED" | "DELETED" => serde_json::from_str(object_json).ok()?,
        _ => return None,
    };
    let resource_version = object.metadata().resource_version.clone();
    Some((
        Some(if event.kind == "DELETED" { Change::Deleted(object) } else { Change::Applied(object) }),
        resource_version,
    ))
}

#[cfg(test)]
mod tests {
    use super::{Change, parse_event};
    use k8s_openapi::api::core::v1::Pod;

    #[test]
    fn watch_events_are_parsed() {
        let line = |kind: &str| {
            format!(
                r#"{{"type":"{kind}","object":{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"a","resourceVersion":"7"}}}}}}"#
            )
        };
        assert!(
            matches!(parse_event::<Pod>(line("ADDED").as_bytes()), Some((Some(Change::Applied(_)), Some(v))) if v == "7")
        );
        assert!(matches!(parse_event::<Pod>(line("DELETED").as_bytes()), Some((Some(Change::Deleted(_)), Some(_)))));
        assert!(matches!(parse_event::<Pod>(line("BOOKMARK").as_bytes()), Some((None, Some(v))) if v == "7"));
        assert!(parse_event::<Pod>(line("ERROR").as_bytes()).is_none());
        assert!(parse_event::<Pod>(b"{").is_none());
    }
}
