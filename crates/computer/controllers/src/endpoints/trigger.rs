//! When that happened of which endpoints tell: with it, clients measure for how long traffic still went elsewhere.

use crate::meta::uid;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, ObjectReference, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeSet;

/// The annotation with that time.
pub(super) const TRIGGER: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The Pods that are endpoints, by their uid, each with whether it is ready.
pub(super) type Shown = BTreeSet<(String, bool)>;

fn shown(pod: Option<&ObjectReference>, ready: bool) -> Option<(String, bool)> {
    Some((pod?.uid.clone()?, ready))
}

/// What Endpoints show.
pub(super) fn by_endpoints(endpoints: &Endpoints) -> Shown {
    let subsets = endpoints.subsets.iter().flatten();
    let all = subsets.flat_map(|subset| [(&subset.addresses, true), (&subset.not_ready_addresses, false)]);
    let one = |address: &EndpointAddress, ready| shown(address.target_ref.as_ref(), ready);
    all.flat_map(|(some, ready)| some.iter().flatten().filter_map(move |address| one(address, ready))).collect()
}

/// What slices show.
pub(super) fn by_slices<'a>(slices: impl IntoIterator<Item = &'a EndpointSlice>) -> Shown {
    let all = slices.into_iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = |ready: Option<bool>| ready.unwrap_or(true);
    all.filter_map(|endpoint| {
        let conditions = endpoint.conditions.as_ref();
        shown(endpoint.target_ref.as_ref(), ready(conditions.and_then(|conditions| conditions.ready)))
    })
    .collect()
}

/// When the first Pod changed that `now` shows otherwise than `before`; the first endpoints of a Service come with it.
pub(super) fn triggered(
    service: &Service,
    pods: &[impl AsRef<Pod>],
    before: Option<&Shown>,
    now: &Shown,
) -> Option<Timestamp> {
    let Some(before) = before else { return service.metadata.creation_timestamp.as_ref().map(|time| time.0) };
    let changed: BTreeSet<&str> = now.difference(before).map(|(uid, _)| uid.as_str()).collect();
    let pods = pods.iter().map(AsRef::as_ref).filter(|pod| changed.contains(uid(&pod.metadata)));
    let conditions = pods.flat_map(|pod| pod.status.iter().flat_map(|status| status.conditions.iter().flatten()));
    let readiness = conditions.filter(|condition| condition.type_ == "Ready");
    readiness.filter_map(|condition| condition.last_transition_time.as_ref().map(|time| time.0)).min()
}

/// Says it of what is about to be written.
pub(super) fn stamp(metadata: &mut ObjectMeta, triggered: Option<Timestamp>) {
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(TRIGGER);
    annotations.extend(triggered.map(|time| (TRIGGER.to_owned(), time.to_string())));
    metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
}

#[cfg(test)]
mod tests {
    //! A table of what triggers a change.

    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn the_first_pod_that_changed_triggers() {
        let created = json!({"metadata": {"name": "s", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        let service: Service = test_support::from_value(created).unwrap();
        let pod = |name: &str, since: &str| -> Arc<Pod> {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
            let pod = json!({"metadata": {"name": name, "uid": name}, "status": {"conditions": [ready]}});
            Arc::new(test_support::from_value(pod).unwrap())
        };
        let pods =
            [pod("a", "2026-01-01T00:00:01Z"), pod("b", "2026-01-01T00:00:02Z"), pod("c", "2026-01-01T00:00:03Z")];
        let of =
            |all: &[(&str, bool)]| -> Shown { all.iter().map(|(name, ready)| ((*name).to_owned(), *ready)).collect() };
        let before = of(&[("a", true), ("b", false)]);
        for (before, now, expected) in [
            (None, &[("a", true)][..], Some("2026-01-01T00:00:00Z")),
            (Some(&before), &[("a", true), ("b", true), ("c", true)], Some("2026-01-01T00:00:02Z")),
            (Some(&before), &[("a", true), ("b", false), ("c", false)], Some("2026-01-01T00:00:03Z")),
            (Some(&before), &[("a", true)], None),
        ] {
            let mut metadata = ObjectMeta::default();
            stamp(&mut metadata, triggered(&service, &pods, before, &of(now)));
            let said = metadata.annotations.as_ref().and_then(|all| all.get(TRIGGER)).map(String::as_str);
            assert_eq!(said, expected, "{now:?}");
        }
    }
}
