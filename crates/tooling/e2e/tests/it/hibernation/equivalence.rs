//! Property test: hibernating a cluster at random moments changes no final state.
//!
//! Two clusters receive the same writes. The *subject* hibernates before, during or after them, and the *reference*
//! never does. Set `PROPTEST_CASES` to run more cases.

use super::fixture::{ApiServer, Controllers, apply};
use anyhow::{Result, ensure};
use controller_runtime::{Client, ListOptions, Patch};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Duration;

const DEFAULT_CASES: u32 = 8;
const NAMESPACE: &str = "/api/v1/namespaces/team";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/team/deployments/web";
const STATEFUL_SET: &str = "/apis/apps/v1/namespaces/team/statefulsets/db";
const JOB: &str = "/apis/batch/v1/namespaces/team/jobs/work";
const SERVICE: &str = "/api/v1/namespaces/team/services/web";
const WIDGET: &str = "/apis/example.com/v1/namespaces/team/widgets/part";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
const DEFAULT_ACCOUNT: &str = "/api/v1/namespaces/team/serviceaccounts/default";
/// The collections that are compared.
const COLLECTIONS: [&str; 14] = [
    "/api/v1/namespaces",
    "/api/v1/pods",
    "/api/v1/services",
    "/api/v1/endpoints",
    "/api/v1/configmaps",
    "/api/v1/serviceaccounts",
    "/api/v1/persistentvolumeclaims",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/apps/v1/controllerrevisions",
    "/apis/batch/v1/jobs",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/example.com/v1/widgets",
];

#[derive(Clone, Debug)]
enum Write {
    Namespace,
    Deployment {
        replicas: u8,
        image: u8,
    },
    StatefulSet {
        replicas: u8,
    },
    Service {
        has_selector: bool,
    },
    Job,
    /// Creates a custom resource that the Deployment owns.
    Widget,
    FinishJobPod,
    DeleteWebPod,
    Delete {
        path: &'static str,
        propagation: &'static str,
    },
}

/// When the subject tries to hibernate, relative to a write.
#[derive(Clone, Debug)]
enum Moment {
    Before,
    /// Before the write, followed by a restart of the controllers.
    BeforeRestart,
    /// Concurrently. The write and the attempt first yield to the scheduler this many times.
    During {
        write_delay: u8,
        hibernation_delay: u8,
    },
}

fn write() -> impl Strategy<Value = Write> {
    let paths = vec![DEPLOYMENT, DEPLOYMENT, STATEFUL_SET, JOB, SERVICE, SERVICE, WIDGET, DEFAULT_ACCOUNT, NAMESPACE];
    let deletion = (prop::sample::select(paths), prop::sample::select(vec!["Background", "Foreground", "Orphan"]));
    prop_oneof![
        1 => Just(Write::Namespace),
        3 => (0..3_u8, 0..2_u8).prop_map(|(replicas, image)| Write::Deployment { replicas, image }),
        1 => (0..3_u8).prop_map(|replicas| Write::StatefulSet { replicas }),
        2 => any::<bool>().prop_map(|has_selector| Write::Service { has_selector }),
        1 => Just(Write::Job),
        1 => Just(Write::Widget),
        1 => Just(Write::FinishJobPod),
        1 => Just(Write::DeleteWebPod),
        6 => deletion.prop_map(|(path, propagation)| Write::Delete { path, propagation }),
    ]
}

fn moment() -> impl Strategy<Value = Moment> {
    let during = |(write_delay, hibernation_delay)| Moment::During { write_delay, hibernation_delay };
    prop_oneof![4 => Just(Moment::Before), 1 => Just(Moment::BeforeRestart), 5 => (0..6_u8, 0..12_u8).prop_map(during)]
}

#[test]
fn hibernating_at_random_moments_changes_no_final_state() -> Result<()> {
    let cases =
        std::env::var("PROPTEST_CASES").map_or(Ok(test_support::rounds(3, DEFAULT_CASES)), |cases| cases.parse())?;
    let config = ProptestConfig { cases, failure_persistence: None, max_shrink_iters: 4, ..ProptestConfig::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::default()));
    let hibernations = Cell::new(0);
    let result = runner.run(&prop::collection::vec((write(), moment()), 4..10), |steps| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
        let count = runtime.block_on(run_case(&steps)).map_err(|error| TestCaseError::fail(format!("{error:#}")))?;
        hibernations.set(hibernations.get() + count);
        Ok(())
    });
    result.map_err(|error| anyhow::anyhow!("{error}"))?;
    ensure!(hibernations.get() >= usize::try_from(cases)?, "the subject hibernated only {} times", hibernations.get());
    Ok(())
}

/// Returns how often the subject hibernated.
async fn run_case(steps: &[(Write, Moment)]) -> Result<usize> {
    let api = ApiServer::open().await?;
    let (reference, subject) = (api.create_cluster("reference").await?, api.create_cluster("subject").await?);
    let (mut controllers, mut hibernations) = (api.start_controllers(), 0);
    for client in [&reference, &subject] {
        ensure!(apply(client, CRD, &widget_definition()).await?.is_success(), "the CRD was rejected");
    }
    let deployment = Write::Deployment { replicas: 1, image: 0 };
    for write in [Write::Namespace, deployment, Write::Service { has_selector: true }, Write::Job, Write::Widget] {
        api.settle().await?;
        execute(&reference, &write).await?;
        ensure!(execute(&subject, &write).await?, "{write:?} was rejected");
    }
    api.settle().await?;
    for (write, moment) in steps {
        if let Moment::During { write_delay, hibernation_delay } = *moment {
            let writing = after_yields(write_delay, execute(&subject, write));
            let hibernating = after_yields(hibernation_delay, controllers.hibernate(&["subject"]));
            hibernations += tokio::try_join!(writing, hibernating)?.1;
        } else {
            hibernations += controllers.hibernate(&["subject"]).await?;
            if matches!(moment, Moment::BeforeRestart) {
                controllers.stop().await?;
                controllers = api.start_controllers();
            }
            api.settle().await?;
            execute(&subject, write).await?;
        }
        execute(&reference, write).await?;
        settle_with_timers(&api, &controllers).await?;
        let (expected, actual) = (state_of(&reference).await?, state_of(&subject).await?);
        let missing: Vec<_> = expected.iter().filter(|object| !actual.contains(object)).collect();
        let extra: Vec<_> = actual.iter().filter(|object| !expected.contains(object)).collect();
        ensure!(expected == actual, "after {write:?}, the subject lacks {missing:#?} and has {extra:#?}");
    }
    controllers.stop().await?;
    Ok(hibernations)
}

async fn after_yields<T>(count: u8, future: impl Future<Output = T>) -> T {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
    future.await
}

/// Also waits for a wake time in the next seconds. It refers to the wall clock, which the paused clock does not affect.
async fn settle_with_timers(api: &ApiServer, controllers: &Controllers) -> Result<()> {
    let horizon = Timestamp::now() + SignedDuration::from_secs(10);
    api.settle().await?;
    for _ in 0..200 {
        if controllers.informers.hibernation().wake_time("subject").is_none_or(|time| time > horizon) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(100));
        api.settle().await?;
    }
    anyhow::bail!("the subject's timer did not fire")
}

/// Returns whether the server accepted the write.
async fn execute(client: &Client, write: &Write) -> Result<bool> {
    let template = |app: &str, image: u8| json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": format!("i:{image}")}]}});
    let workload = |app: &str, replicas: u8, image: u8| json!({"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template(app, image)});
    let (path, api_version, kind, mut object) = match *write {
        Write::Namespace => (NAMESPACE, "v1", "Namespace", json!({})),
        Write::Deployment { replicas, image } => {
            let mut spec = workload("web", replicas, image);
            spec["strategy"] = json!({"type": "Recreate"});
            (DEPLOYMENT, "apps/v1", "Deployment", json!({"spec": spec}))
        }
        Write::StatefulSet { replicas } => {
            let mut spec = workload("db", replicas, 0);
            let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            spec["podManagementPolicy"] = "Parallel".into();
            spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
            (STATEFUL_SET, "apps/v1", "StatefulSet", json!({"spec": spec}))
        }
        Write::Service { has_selector } => {
            let selector = if has_selector { json!({"app": "web"}) } else { json!({}) };
            (SERVICE, "v1", "Service", json!({"spec": {"selector": selector, "ports": [{"port": 80}]}}))
        }
        Write::Job => {
            let mut template = template("work", 0);
            template["spec"]["restartPolicy"] = "Never".into();
            (JOB, "batch/v1", "Job", json!({"spec": {"completions": 2, "template": template}}))
        }
        Write::Widget => {
            let Ok(owner) = client.get_json::<Value>(DEPLOYMENT).await else { return Ok(false) };
            let uid = &owner["metadata"]["uid"];
            let owners = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid}]);
            (WIDGET, "example.com/v1", "Widget", json!({"metadata": {"ownerReferences": owners}}))
        }
        Write::FinishJobPod => {
            let Some(name) = pending_pod(client, "work").await? else { return Ok(false) };
            let patch = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
            return Ok(client.patch_status::<Pod>("team", &name, &patch).await.is_ok());
        }
        Write::DeleteWebPod => {
            let Some(name) = pending_pod(client, "web").await? else { return Ok(false) };
            return Ok(client.delete::<Pod>("team", &name, &Default::default()).await.is_ok());
        }
        Write::Delete { path, propagation } => {
            let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": propagation});
            let response = client.raw(Method::DELETE, path, "application/json", options.to_string().into()).await?;
            return Ok(response.status().is_success());
        }
    };
    (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
    object["metadata"]["name"] = path.rsplit('/').next().into();
    Ok(apply(client, path, &object).await?.is_success())
}

/// The name of a Pending Pod that has an owner. Such Pods of one application differ only in their random names.
async fn pending_pod(client: &Client, app: &str) -> Result<Option<String>> {
    let options = ListOptions { label_selector: format!("app={app}"), field_selector: "status.phase=Pending".into() };
    let pods: Vec<Pod> = client.list("team", &options).await?;
    Ok(pods.into_iter().find(|pod| pod.metadata.owner_references.is_some()).and_then(|pod| pod.metadata.name))
}

fn widget_definition() -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    })
}

/// Describes each object without its UIDs, times, addresses and random name suffix.
async fn state_of(client: &Client) -> Result<Vec<String>> {
    let mut state = Vec::new();
    for path in COLLECTIONS {
        let list: Value = client.get_json(path).await?;
        state.extend(items(&list["items"]).map(|object| format!("{path} {}", describe(object))));
    }
    state.sort();
    Ok(state)
}

fn describe(object: &Value) -> Value {
    let (metadata, status) = (&object["metadata"], &object["status"]);
    let counts = status
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, value)| value.as_i64().is_some_and(|count| count > 0) && *name != "observedGeneration");
    let mut conditions: Vec<_> = items(&status["conditions"])
        .map(|condition| format!("{}={}", condition["type"], condition["status"]))
        .collect();
    conditions.sort();
    json!({
        "name": [metadata.get("namespace"), metadata.get("generateName").or(metadata.get("name"))],
        "owners": items(&metadata["ownerReferences"]).map(|owner| &owner["name"]).collect::<Vec<_>>(),
        "finalizers": metadata["finalizers"],
        "deleting": metadata.get("deletionTimestamp").is_some(),
        "replicas": object["spec"]["replicas"],
        "image": object["spec"]["containers"][0]["image"],
        "phase": status["phase"],
        "counts": counts.collect::<Vec<_>>(),
        "conditions": conditions,
    })
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
