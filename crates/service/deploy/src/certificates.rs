//! Finds the host names of an Ingress that wait for a certificate, or whose last order has failed.

use crate::{NAMESPACE, elements, text};
use controller_runtime::{Client, ClientError, encode};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// An order ends within this time, and the Ingress controller repeats the Event of a failure sooner.
const MAX_EVENT_AGE: SignedDuration = SignedDuration::from_mins(11);
const MAX_EVENTS: usize = 128;

/// The state of a host name's certificate, as an Event reports it.
/// Within one second, the later variant is the newer one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State<'a> {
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

/// Returns the state in the newest current Event for `host`. A host that needs no order has none.
pub(crate) fn state<'a>(events: &'a [Value], host: &str, now: Timestamp) -> State<'a> {
    let parse = |event: &'a Value| {
        let message = text(&event["message"]);
        let state = if message.starts_with(&format!("cannot obtain a certificate for {host}: ")) {
            State::Failed(message)
        } else if message == format!("waiting for a certificate for {host}") {
            State::Ordered(message)
        } else if message == format!("{host} has a certificate") {
            State::Available
        } else {
            return None;
        };
        Some((text(&event["lastTimestamp"]).parse::<Timestamp>().ok()?, state))
    };
    let newest = events.iter().filter_map(parse).max();
    newest.filter(|(time, _)| now.duration_since(*time) <= MAX_EVENT_AGE).map_or(State::Available, |(_, state)| state)
}
