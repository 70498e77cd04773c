//! What runs Pods, and says how many and which first: `apps`, `autoscaling`, `batch`, `policy` and `scheduling.k8s.io`.

use super::Kind;
use crate::builtin::{apps, autoscaling, batch, cluster, cron_job, disruption, printers, stateful_set};
use crate::definition::Scope::{Cluster, Namespaced};

pub(super) fn apps() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("apps", "apps.v1", name, plural, Namespaced);
    vec![
        kind("Deployment", "deployments")
            .short("deploy")
            .all()
            .status()
            .scale()
            .columns(printers::deployment())
            .rules(apps::DEPLOYMENT),
        kind("ReplicaSet", "replicasets")
            .short("rs")
            .all()
            .status()
            .scale()
            .fields(&["status.replicas"])
            .columns(printers::replica_set())
            .rules(apps::REPLICA_SET),
        kind("DaemonSet", "daemonsets")
            .short("ds")
            .all()
            .status()
            .columns(printers::daemon_set())
            .rules(apps::DAEMON_SET),
        kind("StatefulSet", "statefulsets")
            .short("sts")
            .all()
            .status()
            .scale()
            .columns(printers::stateful_set())
            .rules(stateful_set::STATEFUL_SET),
        kind("ControllerRevision", "controllerrevisions")
            .columns(printers::controller_revision())
            .rules(apps::CONTROLLER_REVISION),
    ]
}

/// The newer version first: it is the one that clients prefer and that is kept.
pub(super) fn autoscaling() -> Vec<Kind> {
    let kind = |package| {
        Kind::new("autoscaling", package, "HorizontalPodAutoscaler", "horizontalpodautoscalers", Namespaced)
            .short("hpa")
            .all()
            .status()
            .columns(autoscaling::columns())
    };
    vec![
        kind("autoscaling.v2").rules(autoscaling::AUTOSCALER),
        kind("autoscaling.v1").kept_as(autoscaling::v1::kept_as()),
    ]
}

pub(super) fn batch() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("batch", "batch.v1", name, plural, Namespaced).all().status();
    vec![
        kind("Job", "jobs").fields(&["status.successful"]).columns(printers::job()).rules(batch::JOB),
        kind("CronJob", "cronjobs").short("cj").columns(printers::cron_job()).rules(cron_job::CRON_JOB),
    ]
}

pub(super) fn policy() -> Vec<Kind> {
    vec![
        Kind::new("policy", "policy.v1", "PodDisruptionBudget", "poddisruptionbudgets", Namespaced)
            .short("pdb")
            .status()
            .columns(disruption::columns())
            .rules(disruption::BUDGET),
    ]
}

pub(super) fn scheduling() -> Vec<Kind> {
    vec![
        Kind::new("scheduling.k8s.io", "scheduling.v1", "PriorityClass", "priorityclasses", Cluster)
            .short("pc")
            .columns(printers::priority_class())
            .rules(cluster::PRIORITY_CLASS),
    ]
}
