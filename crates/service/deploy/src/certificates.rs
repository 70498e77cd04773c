//! Finds the host names of an Ingress that wait for a certificate, or whose last order has failed.

use crate::{NAMESPACE, elements, stored_messages, text};
use api::certificate_events::{FAILED, ISSUED, ORDERED, field_path};
use controller_runtime::{Client, ClientError, encode};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// An order ends within this time, and the Ingress controller repeats the Event of a failure sooner.
const MAX_EVENT_AGE: SignedDuration = SignedDuration::from_mins(11);
const MAX_EVENTS: usize = 128;

/// The state of a host name's certificate, as an Event reports it.
/// Within one second, the later variant is the newer one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State<'a> {
    /// An order has reported no success, and its last Event is out of date or names no host.
    Unknown,
    Ordered(&'a str),
    Failed(&'a str),
    Available,
}

/// Returns the Events of an Ingress, or none for one that is null.
pub(crate) async fn read_events(client: &Client, ingress: &Value) -> Result<Vec<Value>, ClientError> {
    let Some(uid) = ingress["metadata"]["uid"].as_str() else { return Ok(Vec::new()) };
    let selector = encode(&format!("involvedObject.uid={uid}")).into_owned();
    let path = format!("/api/v1/namespaces/{NAMESPACE}/events?limit={MAX_EVENTS}&fieldSelector={selector}");
    let events: Value = client.get_json(&path).await?;
    Ok(elements(&events["items"]).to_vec())
}

/// Returns the state in the newest Event for `host`. A host that needs no order has none.
pub(crate) fn state<'a>(events: &'a [Value], host: &str, now: Timestamp) -> State<'a> {
    let Some((time, state)) = events.iter().filter_map(|event| parse(event, host)).max() else {
        return State::Available;
    };
    let is_current = now.duration_since(time) <= MAX_EVENT_AGE;
    if is_current || state == State::Available { state } else { State::Unknown }
}

/// Returns the time of an Event, and the state that it reports for `host`.
fn parse<'a>(event: &'a Value, host: &str) -> Option<(Timestamp, State<'a>)> {
    let message = text(&event["message"]);
    let state = match text(&event["reason"]) {
        ORDERED => State::Ordered(message),
        FAILED => State::Failed(message),
        ISSUED => State::Available,
        _ => return None,
    };
    let is_about_host = match event["involvedObject"]["fieldPath"].as_str() {
        Some(path) => Some(path == field_path(host)),
        None => stored_messages::certificate_host(message).map(|named| named == host),
    };
    let time = text(&event["lastTimestamp"]).parse().unwrap_or(Timestamp::UNIX_EPOCH);
    match is_about_host {
        Some(true) => Some((time, state)),
        None if state != State::Available => Some((time, State::Unknown)),
        _ => None,
    }
}

/// Returns the warning for [`State::Unknown`].
pub(crate) fn unknown_warning(host: &str) -> String {
    format!("{host} may have no certificate, because an order has reported no success; see the Events of the Ingress")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const LONG_AGO: &str = "2026-01-01T00:00:00Z";
    const NOW: &str = "2026-01-01T01:00:00Z";

    #[test]
    fn the_reason_and_the_field_path_of_an_event_give_the_state() {
        for (reason, host, time, expected) in [
            ("CertificateOrdered", Some("a.test"), NOW, State::Ordered("any text")),
            ("CertificateFailed", Some("a.test"), NOW, State::Failed("any text")),
            ("CertificateIssued", Some("a.test"), LONG_AGO, State::Available),
            ("CertificateFailed", Some("b.test"), NOW, State::Available),
            ("InvalidBackend", None, NOW, State::Available),
            ("CertificateOrdered", Some("a.test"), LONG_AGO, State::Unknown),
            ("CertificateFailed", Some("a.test"), LONG_AGO, State::Unknown),
            ("CertificateFailed", Some("a.test"), "", State::Unknown),
            ("CertificateFailed", None, NOW, State::Unknown),
        ] {
            let object = json!({"fieldPath": host.map(field_path)});
            let events =
                [json!({"reason": reason, "message": "any text", "involvedObject": object, "lastTimestamp": time})];
            assert_eq!(state(&events, "a.test", NOW.parse().unwrap()), expected, "{events:?}");
        }
    }
}
