use super::*;
use crate::hosts::tests::cluster;
use crate::objects::CONTAINER;
use crate::short_names;
use serde_json::{Value, json};

const LONG_AGO: &str = "2026-01-01T00:00:00Z";
const NOW: &str = "2026-01-01T01:00:00Z";

fn snapshot(cluster: &Cluster, status: Value, pods: Vec<Value>) -> Snapshot<'_> {
    let deployment = json!({"metadata": {"name": "shop", "generation": 2}, "spec": {"replicas": 1}, "status": status});
    let ingress = json!({"status": {"loadBalancer": {"ingress": [{"hostname": "shop-1.apps.test"}]}}});
    let now = NOW.parse().unwrap();
    Snapshot {
        cluster,
        deployment,
        pods,
        ingress,
        service_failure: None,
        certificate_events: Vec::new(),
        has_previous_release: true,
        now,
    }
}

fn status(observed_generation: u32, replicas: u32) -> Value {
    json!({"observedGeneration": observed_generation, "replicas": replicas, "updatedReplicas": 1, "readyReplicas": 1})
}

fn pod(mut container: Value) -> Value {
    container["name"] = CONTAINER.into();
    let is_ready = if container["ready"] == true { "True" } else { "False" };
    json!({
        "metadata": {"name": "shop-a"},
        "spec": {"nodeName": "node", "containers": [{"name": CONTAINER, "ports": [{"name": "http", "containerPort": 80}]}]},
        "status": {"conditions": [{"type": "Ready", "status": is_ready}], "containerStatuses": [container]},
    })
}

#[test]
fn a_rollout_is_ready_only_when_no_old_pod_remains() {
    let cluster = cluster();
    let assess = |status| snapshot(&cluster, status, Vec::new()).assess();
    assert_eq!(assess(status(1, 1)).phase, Phase::Progressing);
    assert_eq!(assess(status(2, 2)).phase, Phase::Progressing);
    let ready = assess(status(2, 1));
    assert_eq!((ready.phase, ready.url.as_deref()), (Phase::Ready, Some("https://shop-1.apps.test:8443")));
    assert_eq!(snapshot(&Cluster::default(), status(2, 1), Vec::new()).assess().warnings, [NO_INGRESS]);
    let mut stopped = snapshot(&cluster, json!({"observedGeneration": 2}), Vec::new());
    stopped.deployment["spec"]["replicas"] = 0.into();
    assert_eq!(stopped.assess().phase, Phase::Failed);
}

#[test]
fn the_state_of_the_container_gives_the_step_and_the_cause() {
    let waiting = |reason: &str| json!({"waiting": {"reason": reason, "message": "no such tag"}});
    let exit = json!({"terminated": {"exitCode": 3}});
    for (container, phase, step, message) in [
        (json!({"state": waiting("ContainerCreating")}), Phase::Progressing, Step::Image, "pulling"),
        (json!({"state": exit, "restartCount": 0}), Phase::Progressing, Step::Image, "starting"),
        (json!({"state": {"running": {"startedAt": NOW}}}), Phase::Progressing, Step::Port, "port 80"),
        (json!({"state": {"running": {"startedAt": LONG_AGO}}}), Phase::Failed, Step::Port, "0.0.0.0:80"),
        (json!({"state": waiting("ErrImagePull")}), Phase::Failed, Step::Image, "no such tag"),
        (json!({"state": exit, "restartCount": 1}), Phase::Failed, Step::Image, "code 3"),
        (json!({"state": waiting("CrashLoopBackOff"), "lastState": exit}), Phase::Failed, Step::Image, "code 3"),
    ] {
        let rollout = snapshot(&cluster(), status(2, 2), vec![pod(json!({"ready": true})), pod(container)]).assess();
        assert_eq!((rollout.phase, rollout.step), (phase, step), "{message}");
        assert!(rollout.message.contains(message), "{}", rollout.message);
        assert_eq!(rollout.pod.is_some(), phase == Phase::Failed);
    }
}

#[test]
fn an_obstacle_of_the_scaler_fails_only_a_pod_that_it_has_seen() {
    let mut cluster = cluster();
    let condition = json!({
        "type": "Scaling", "status": "True", "reason": "BackingOff", "message": "no bids", "lastTransitionTime": NOW,
    });
    cluster.status.conditions.push(serde_json::from_value(condition).unwrap());
    let assess =
        |time| snapshot(&cluster, status(2, 2), vec![json!({"metadata": {"creationTimestamp": time}})]).assess();
    assert_eq!(assess(NOW).phase, Phase::Progressing);
    assert_eq!((assess(LONG_AGO).phase, assess(LONG_AGO).message.as_str()), (Phase::Failed, "no bids"));
}

#[test]
fn a_pod_that_no_node_can_run_fails_only_its_own_rollout() {
    let mut cluster = cluster();
    let condition = json!({
        "type": "Scaling", "status": "False", "reason": "PodTooLarge", "lastTransitionTime": NOW,
        "message": "Pod default/large-1 is pending: it requests cpu 64",
    });
    cluster.status.conditions.push(serde_json::from_value(condition).unwrap());
    for (name, phase) in [("large-1", Phase::Failed), ("large", Phase::Progressing)] {
        let pod = json!({"metadata": {"name": name, "creationTimestamp": LONG_AGO}});
        assert_eq!(snapshot(&cluster, status(2, 2), vec![pod]).assess().phase, phase, "{name}");
    }
}

#[test]
fn a_recent_certificate_failure_fails_the_url_and_warns_about_a_domain() {
    let cluster = cluster();
    let assess = |host: &str, time: &str| {
        let mut snapshot = snapshot(&cluster, status(2, 1), Vec::new());
        snapshot.ingress["spec"]["rules"] = json!([{"host": "shop-1.apps.test"}, {"host": "www.shop-1.apps.test"}]);
        let message = format!("cannot obtain a certificate for {host}: the share is used up");
        snapshot
            .certificate_events
            .push(json!({"reason": "CertificateFailed", "message": message, "lastTimestamp": time}));
        snapshot.assess()
    };
    let failed = assess("shop-1.apps.test", NOW);
    assert!(failed.phase == Phase::Failed && failed.lacks_certificate && failed.message.ends_with("is used up"));
    for host in ["shop-1.apps.test", "www.shop-1.apps.test"] {
        let unknown = assess(host, LONG_AGO);
        assert_eq!(unknown.phase, Phase::Ready);
        assert_eq!(unknown.warnings, [certificates::unknown_warning(host)]);
    }
    let warned = assess("www.shop-1.apps.test", NOW);
    assert_eq!((warned.phase, warned.warnings.len()), (Phase::Ready, 1));
}

#[test]
fn a_rollout_waits_for_its_certificate_and_its_short_name() {
    let mut cluster = cluster();
    let mut ordering = snapshot(&cluster, status(2, 1), Vec::new());
    for (reason, message, phase) in [
        ("CertificateOrdered", "waiting for a certificate for shop-1.apps.test", Phase::Progressing),
        ("CertificateFailed", "cannot obtain a certificate for shop-1.apps.test: the CA is down", Phase::Failed),
        ("CertificateIssued", "shop-1.apps.test has a certificate", Phase::Ready),
    ] {
        ordering.certificate_events.insert(0, json!({"reason": reason, "message": message, "lastTimestamp": NOW}));
        assert_eq!(ordering.assess().phase, phase, "{message}");
    }
    for (annotation, value, phase) in [
        ("none", "", Phase::Progressing),
        (api::short_names::REFUSED_ANNOTATION, "short.apps.test=Taken", Phase::Failed),
        (api::short_names::HOSTS_ANNOTATION, "short.apps.test", Phase::Ready),
    ] {
        cluster.metadata.annotations = Some([(annotation.to_owned(), value.to_owned())].into());
        let mut snapshot = snapshot(&cluster, status(2, 1), Vec::new());
        short_names::edit_ingress(&mut snapshot.ingress, &cluster, "short");
        assert_ne!(snapshot.assess().phase, Phase::Ready, "the Ingress has no rule yet");
        snapshot.ingress["spec"]["rules"] = json!([{"host": "short.apps.test"}]);
        let rollout = snapshot.assess();
        let url = (phase == Phase::Ready).then_some("https://short.apps.test:8443");
        assert_eq!((rollout.phase, rollout.url.as_deref()), (phase, url), "{annotation}");
    }
}

#[test]
fn the_previous_release_serves_only_with_a_ready_pod_of_its_own() {
    let cluster = cluster();
    for (ready_replicas, is_new_pod_ready, expected) in [
        (1, false, PreviousRelease::Serving),
        (1, true, PreviousRelease::NotReady),
        (0, false, PreviousRelease::NotReady),
    ] {
        let mut snapshot = snapshot(&cluster, status(2, 2), vec![pod(json!({"ready": is_new_pod_ready}))]);
        snapshot.deployment["status"]["readyReplicas"] = ready_replicas.into();
        assert_eq!(snapshot.assess().previous_release, Some(expected));
        snapshot.has_previous_release = false;
        assert_eq!(snapshot.assess().previous_release, None);
    }
}

#[test]
fn a_restored_status_without_its_pods_is_not_ready() {
    let mut deployment = json!({"status": {"replicas": 1, "updatedReplicas": 1, "readyReplicas": 1}});
    limit_ready_replicas(&mut deployment, &[]);
    let cluster = Cluster::default();
    let rollout = Snapshot::new(&cluster, deployment, Vec::new(), Timestamp::UNIX_EPOCH).assess();
    assert_eq!(rollout.phase, Phase::Progressing);
}
