//! Computes the `last-change-trigger-time` annotation, which clients use to measure endpoint propagation latency.

use crate::meta::uid;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, ObjectReference, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeSet;

pub(super) const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The uid and readiness of each Pod that is an endpoint.
pub(super) type PodStates = BTreeSet<(String, bool)>;

fn pod_state(pod: Option<&ObjectReference>, ready: bool) -> Option<(String, bool)> {
    Some((pod?.uid.clone()?, ready))
}

pub(super) fn states_in_endpoints(endpoints: &Endpoints) -> PodStates {
    let subsets = endpoints.subsets.iter().flatten();
    let entries = subsets.flat_map(|subset| [(&subset.addresses, true), (&subset.not_ready_addresses, false)]);
    let state = |address: &EndpointAddress, ready| pod_state(address.target_ref.as_ref(), ready);
    entries
        .flat_map(|(addresses, ready)| addresses.iter().flatten().filter_map(move |address| state(address, ready)))
        .collect()
}

pub(super) fn states_in_slices<'a>(slices: impl IntoIterator<Item = &'a EndpointSlice>) -> PodStates {
    let entries = slices.into_iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = |ready: Option<bool>| ready.unwrap_or(true);
    entries
        .filter_map(|endpoint| {
            let conditions = endpoint.conditions.as_ref();
            pod_state(endpoint.target_ref.as_ref(), ready(conditions.and_then(|conditions| conditions.ready)))
        })
        .collect()
}

/// The earliest Ready transition among the Pods whose state differs from `before`. For the first endpoints of a
/// Service, this is the Service's creation time.
pub(super) fn trigger_time(
    service: &Service,
    pods: &[impl AsRef<Pod>],
    before: Option<&PodStates>,
    after: &PodStates,
) -> Option<Timestamp> {
    let Some(before) = before else { return service.metadata.creation_timestamp.as_ref().map(|time| time.0) };
    let changed: BTreeSet<&str> = after.difference(before).map(|(uid, _)| uid.as_str()).collect();
    let pods = pods.iter().map(AsRef::as_ref).filter(|pod| changed.contains(uid(&pod.metadata)));
    let conditions = pods.flat_map(|pod| pod.status.iter().flat_map(|status| status.conditions.iter().flatten()));
    let readiness = conditions.filter(|condition| condition.type_ == "Ready");
    readiness.filter_map(|condition| condition.last_transition_time.as_ref().map(|time| time.0)).min()
}

/// Sets or removes the annotation.
pub(super) fn set_trigger_time(metadata: &mut ObjectMeta, trigger_time: Option<Timestamp>) {
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(TRIGGER_TIME_ANNOTATION);
    annotations.extend(trigger_time.map(|time| (TRIGGER_TIME_ANNOTATION.to_owned(), time.to_string())));
    metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
}

#[cfg(test)]
mod tests {

    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn trigger_time_is_the_earliest_pod_change() {
        let created = json!({"metadata": {"name": "s", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        let service: Service = test_support::from_value(created).unwrap();
        let pod = |name: &str, since: &str| -> Arc<Pod> {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
            let pod = json!({"metadata": {"name": name, "uid": name}, "status": {"conditions": [ready]}});
            Arc::new(test_support::from_value(pod).unwrap())
        };
        let pods =
            [pod("a", "2026-01-01T00:00:01Z"), pod("b", "2026-01-01T00:00:02Z"), pod("c", "2026-01-01T00:00:03Z")];
        let states = |entries: &[(&str, bool)]| -> PodStates {
            entries.iter().map(|(name, ready)| ((*name).to_owned(), *ready)).collect()
        };
        let before = states(&[("a", true), ("b", false)]);
        for (before, after, expected) in [
            (None, &[("a", true)][..], Some("2026-01-01T00:00:00Z")),
            (Some(&before), &[("a", true), ("b", true), ("c", true)], Some("2026-01-01T00:00:02Z")),
            (Some(&before), &[("a", true), ("b", false), ("c", false)], Some("2026-01-01T00:00:03Z")),
            (Some(&before), &[("a", true)], None),
        ] {
            let mut metadata = ObjectMeta::default();
            set_trigger_time(&mut metadata, trigger_time(&service, &pods, before, &states(after)));
            let actual = metadata
                .annotations
                .as_ref()
                .and_then(|entries| entries.get(TRIGGER_TIME_ANNOTATION))
                .map(String::as_str);
            assert_eq!(actual, expected, "{after:?}");
        }
    }
}
