//! The background task that deletes expired objects of one kind in all clusters.

use crate::registry::Registry;
use crate::storage::expire::{ExpiringKind, Sweep};
use jiff::Timestamp;
use runtime::{Clock, Shutdown, error_chain};
use std::time::Duration;

/// The pause between the steps of a sweep, which lets other writes proceed.
const STEP_DELAY: Duration = Duration::from_millis(20);
/// The minimum interval between sweeps is a sixtieth of the lifetime, clamped to these bounds.
const INTERVAL_UPPER_BOUND: Duration = Duration::from_secs(60);
const INTERVAL_LOWER_BOUND: Duration = Duration::from_secs(1);

/// Deletes objects that have not been written for `lifetime`, up to a minute late, until `shutdown`. If there are no
/// objects, it sweeps once per `lifetime`.
pub(crate) async fn run(
    registry: &Registry,
    kind: ExpiringKind,
    lifetime: Duration,
    clock: &dyn Clock,
    shutdown: &Shutdown,
) {
    let mut sweep = Sweep::new(kind);
    loop {
        let now = Timestamp::try_from(clock.now()).unwrap_or(Timestamp::MIN);
        let cutoff = now.checked_sub(lifetime).unwrap_or(Timestamp::MIN);
        let delay = match registry.storage().expire(&mut sweep, cutoff).await {
            Ok(step) => {
                if step.removed > 0 {
                    tracing::debug!(?kind, objects = step.removed, "expired");
                }
                if step.is_last { next_sweep_delay(step.oldest, now, lifetime) } else { STEP_DELAY }
            }
            Err(error) => {
                tracing::warn!(?kind, error = error_chain(&error), "failed to delete expired objects");
                min_interval(lifetime)
            }
        };
        if shutdown.unless_triggered(tokio::time::sleep(delay)).await.is_none() {
            return;
        }
    }
}

/// The delay until the oldest remaining object expires, but at least the minimum interval.
fn next_sweep_delay(oldest: Option<Timestamp>, now: Timestamp, lifetime: Duration) -> Duration {
    let age = oldest.map_or(Duration::ZERO, |oldest| {
        // Negative when the clock was set back.
        Duration::try_from(now.duration_since(oldest)).unwrap_or_default()
    });
    lifetime.saturating_sub(age).max(min_interval(lifetime))
}

fn min_interval(lifetime: Duration) -> Duration {
    (lifetime / 60).clamp(INTERVAL_LOWER_BOUND, INTERVAL_UPPER_BOUND)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::pki;
    use crate::registry::{LogicalClusterKind, Options};
    use crate::request::AuditAnnotations;
    use crate::request::{ClusterScope, RequestContext, RequestInfo, ResourceRequest};
    use apimachinery::auth::UserInfo;
    use apimachinery::definition::GroupResource;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use http::HeaderValue;
    use http::header::CONTENT_TYPE;
    use runtime::ManualClock;
    use serde_json::{Value, json};
    use std::sync::Arc;
    use std::time::SystemTime;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn the_next_sweep_is_when_the_oldest_object_expires() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let ago = |seconds: i64| Some(Timestamp::from_second(1_000_000 - seconds).unwrap());
        let table = [
            (None, HOUR, 3600),
            (ago(0), HOUR, 3600),
            (ago(600), HOUR, 3000),
            (ago(3590), HOUR, 60),
            (ago(-600), HOUR, 3600),
            (ago(29), Duration::from_secs(30), 1),
        ];
        for (oldest, lifetime, seconds) in table {
            assert_eq!(
                next_sweep_delay(oldest, now, lifetime),
                Duration::from_secs(seconds),
                "{oldest:?} {lifetime:?}"
            );
        }
    }

    async fn open_registry(store: &Arc<store::Memory>, options: Options) -> Registry {
        let base = vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}})];
        let definitions = apimachinery::builtin::definitions();
        let registry = Registry::open(store.clone(), definitions, base, options).unwrap();
        for name in ["a", "b"] {
            let authority = pki::new_client_authority(name).unwrap();
            registry.create_logical_cluster(name, LogicalClusterKind::Cluster, authority).await.unwrap();
        }
        registry
    }

    /// Sends a write request. Objects of the core group go to the namespace `default`.
    async fn send(registry: &Registry, verb: &str, cluster: &str, resource: &str, name: Option<&str>, body: Value) {
        let (resource, subresource) =
            resource.split_once('/').map_or((resource, None), |(parent, sub)| (parent, Some(sub)));
        let group = if resource.starts_with("certificate") { "certificates.k8s.io" } else { "" };
        let request = ResourceRequest {
            group: group.into(),
            version: "v1".into(),
            resource: resource.into(),
            namespace: group.is_empty().then(|| "default".into()),
            name: name.map(str::to_owned),
            subresource: subresource.map(str::to_owned),
        };
        let info = RequestInfo {
            cluster: ClusterScope::One(cluster.into()),
            verb: verb.into(),
            path: String::new(),
            resource: Some(request),
            query: Vec::new(),
        };
        let (user, audit_annotations) = (UserInfo::anonymous(), AuditAnnotations::default());
        let context = RequestContext { info, user, create_refusal: None, signer: None, notes: audit_annotations };
        let media_type = if verb == "patch" { "application/merge-patch+json" } else { "application/json" };
        let headers = [(CONTENT_TYPE, HeaderValue::from_static(media_type))].into_iter().collect();
        registry.serve(&context, &headers, body.to_string().into()).await.unwrap();
    }

    async fn create(registry: &Registry, cluster: &str, kind: &str, name: &str) {
        let mut object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
        let resource = if kind == "Event" { "events" } else { "configmaps" };
        if kind == "Event" {
            object["involvedObject"] = json!({"kind": "Pod", "name": "p", "namespace": "default"});
        }
        send(registry, "create", cluster, resource, None, object).await;
    }

    async fn names(registry: &Registry, cluster: &str, resource: &str) -> Vec<String> {
        let kind = GroupResource { group: String::new(), resource: resource.into() };
        let objects = registry.list(cluster, &kind, Some("default")).await.unwrap();
        objects.iter().map(|object| object["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    }

    #[tokio::test]
    async fn only_events_without_a_recent_write_expire() {
        let store = Arc::new(store::Memory::default());
        let first_registry = open_registry(&store, Options::default()).await;
        for (cluster, kind, name) in
            [("a", "Event", "once"), ("a", "Event", "twice"), ("b", "Event", "other"), ("a", "ConfigMap", "map")]
        {
            create(&first_registry, cluster, kind, name).await;
        }
        let cutoff = Timestamp::now();
        send(&first_registry, "patch", "a", "events", Some("twice"), json!({"count": 2})).await;
        create(&first_registry, "b", "Event", "later").await;
        drop(first_registry);
        // Simulate a restart. The write times must come from the store.
        let registry = open_registry(&store, Options::default()).await;
        let step = registry.storage().expire(&mut Sweep::new(ExpiringKind::Events), cutoff).await.unwrap();
        assert!(step.is_last && step.removed == 2 && step.oldest.is_some_and(|oldest| oldest > cutoff), "{step:?}");
        assert_eq!(names(&registry, "a", "events").await, ["twice"]);
        assert_eq!(names(&registry, "b", "events").await, ["later"]);
        assert_eq!(names(&registry, "a", "configmaps").await, ["map"]);
    }

    #[tokio::test]
    async fn denied_and_stale_certificate_requests_expire() {
        const REQUESTS: &str = "certificatesigningrequests";
        let registry = open_registry(&Arc::default(), Options::default()).await;
        let key = rcgen::KeyPair::generate().unwrap();
        let pem = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let spec = json!({"request": STANDARD.encode(pem), "signerName": "example.com/x", "usages": ["client auth"]});
        for name in ["pending", "denied", "approved"] {
            let request = json!({"metadata": {"name": name}, "spec": spec});
            send(&registry, "create", "a", REQUESTS, None, request).await;
        }
        for (name, type_) in [("denied", "Denied"), ("approved", "Approved")] {
            let decided = json!({"status": {"conditions": [{"type": type_, "status": "True"}]}});
            send(&registry, "patch", "a", &format!("{REQUESTS}/approval"), Some(name), decided).await;
        }
        let remaining_names = async || {
            let kind = GroupResource { group: "certificates.k8s.io".into(), resource: REQUESTS.into() };
            let objects = registry.list("a", &kind, None).await.unwrap();
            objects.iter().map(|object| object["metadata"]["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let (now, mut sweep) = (Timestamp::now(), Sweep::new(ExpiringKind::CertificateRequests));
        assert_eq!(registry.storage().expire(&mut sweep, now).await.unwrap().removed, 1);
        assert_eq!(remaining_names().await, ["approved", "pending"]);
        // A pending request is retained for 23 hours longer than a denied one.
        registry.storage().expire(&mut sweep, now + 23 * HOUR).await.unwrap();
        assert_eq!(remaining_names().await, ["approved"]);
    }

    #[tokio::test]
    async fn a_sweep_proceeds_in_bounded_steps() {
        let store = Arc::new(store::Memory::default());
        let registry = open_registry(&store, Options { expire_entries: 2, ..Options::default() }).await;
        for number in 0..3 {
            create(&registry, "a", "Event", &format!("old-{number}")).await;
        }
        let cutoff = Timestamp::now();
        create(&registry, "a", "Event", "a-new").await;
        create(&registry, "b", "Event", "new").await;
        let mut sweep = Sweep::new(ExpiringKind::Events);
        let mut steps = Vec::new();
        for _ in 0..3 {
            let step = registry.storage().expire(&mut sweep, cutoff).await.unwrap();
            steps.push((step.removed, step.is_last, step.oldest.is_some()));
        }
        assert_eq!(steps, [(1, false, false), (2, false, false), (0, true, true)]);
        let step = registry.storage().expire(&mut sweep, Timestamp::now()).await.unwrap();
        assert_eq!(
            step,
            crate::storage::expire::Step { removed: 2, is_last: true, oldest: None },
            "a new sweep should start at the first key"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn events_expire_after_their_lifetime() {
        let registry = open_registry(&Arc::default(), Options::default()).await;
        create(&registry, "a", "Event", "e").await;
        let (clock, shutdown) = (Arc::new(ManualClock::new(SystemTime::now())), Shutdown::new());
        let task = {
            let (registry, clock, shutdown) = (registry.clone(), clock.clone(), shutdown.clone());
            runtime::spawn(async move { run(&registry, ExpiringKind::Events, HOUR, &*clock, &shutdown).await })
        };
        tokio::time::sleep(2 * HOUR).await;
        assert_eq!(names(&registry, "a", "events").await, ["e"], "the manual clock has not advanced");
        clock.advance(HOUR);
        tokio::time::sleep(HOUR + INTERVAL_UPPER_BOUND).await;
        assert!(names(&registry, "a", "events").await.is_empty());
        shutdown.trigger();
        task.await.unwrap();
    }
}
