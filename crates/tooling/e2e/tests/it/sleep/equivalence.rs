//! Ordinary workloads have the same results in a cluster that sleeps between their steps as in one that stays awake.
//! Meanwhile a tag moves, images and a pull secret are removed, the registry fails, and the server restarts.

mod sites;

use super::{CLUSTER, delete_cluster, start_cluster_with_flags};
use crate::volumes::shell;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::{Kubectl, Mode, Registry, TestEnv, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Read as _;
use std::time::{Duration, Instant};

const MANIFEST: &str = include_str!("../manifests/equivalence.yaml");
/// The deadline that the finished rollout of one site gets. A sleep lasts longer.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(1);
const EXPECTED_TRANSCRIPT: [&str; 17] = [
    "front end: 200 rows: first;",
    "peers: first; first;",
    "web: 200 welcome",
    "after the tag has moved: tagged=1 restarted=1 imported=1",
    "new requests to the registry: 0",
    "after a rollout: tagged=1 restarted=2 imported=1",
    "front end: 200 rows: first;second;",
    "without the secret and the import: tagged=1 restarted=2 imported=1",
    "report: Complete first;second;",
    "without the registry and the cache: tagged=1 restarted=2 imported=1",
    "conditions during the pause: Progressing=True (NewReplicaSetAvailable)",
    "after a restart of the server: tagged=1 restarted=2 imported=1",
    "conditions: Available=True (MinimumReplicasAvailable), Progressing=True (NewReplicaSetAvailable)",
    "peers: first;second; first;second;",
    "volume of deployment/db: first;second;",
    "volume of peer-0: first;second;",
    "volume of peer-1: first;second;",
];

/// The state of the cluster between two steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    StayAwake,
    Stop,
    Suspend,
}

/// Runs the steps in a new cluster, and returns their results. Each step has one attempt.
fn record_transcript(pause: Pause) -> Result<Vec<String>> {
    let started_at = Instant::now();
    let mut transcript = Vec::new();
    let mut record = |subject: &str, result: String| {
        eprintln!("{pause:?}, after {} s: {subject}: {result}", started_at.elapsed().as_secs());
        transcript.push(format!("{subject}: {result}"));
    };
    let registry = Registry::start_insecure()?;
    let (port_flag, registry_flag) = (single_port_flag()?, registry.serve_flag());
    let (mut env, kubectl, web) = start_cluster_with_flags(Mode::Vms, &[&port_flag, &registry_flag])?;
    if pause == Pause::Suspend {
        env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend"])?;
    }
    let pulled_image = sites::deploy(&env, &kubectl, &registry)?;
    let front_end = deploy(&kubectl, &web)?;
    let deadline = json!({"spec": {"progressDeadlineSeconds": PROGRESS_DEADLINE.as_secs()}});
    kubectl.run_ok(&["patch", "deployment/tagged", "-p", &deadline.to_string()])?;
    let get_peer_uid = || string(&kubectl.get("pod/peer-0")?["metadata"]["uid"]);
    let first_peer_uid = get_peer_uid()?;
    record("front end", get(&front_end, "/cgi-bin/front?first")?);
    record("peers", append_to_peers(&kubectl, "first")?);

    // The causes of the wakes are an Ingress request, a LoadBalancer connection, a CronJob and the command.
    sites::push(&env, &registry, 2)?;
    let earlier_requests = sites::count_requests(&registry)?;
    pause_cluster(&env, pause)?;
    record("web", get(&web, "/")?);
    record("after the tag has moved", sites::get_versions(&kubectl)?);
    record("new requests to the registry", (sites::count_requests(&registry)? - earlier_requests).to_string());
    sites::restart(&kubectl)?;
    record("after a rollout", sites::get_versions(&kubectl)?);

    kubectl.run_ok(&["delete", "secret", sites::PULL_SECRET])?;
    env.run(&["admin", "image", "remove", "--force", sites::IMPORTED_IMAGE])?;
    pause_cluster(&env, pause)?;
    record("front end", get(&front_end, "/cgi-bin/front?second")?);
    record("without the secret and the import", sites::get_versions(&kubectl)?);

    pause_cluster(&env, pause)?;
    drop(registry);
    env.run(&["admin", "image", "remove", &pulled_image])?;
    record("report", run_report(&kubectl)?);
    record("without the registry and the cache", sites::get_versions(&kubectl)?);

    pause_cluster(&env, pause)?;
    std::thread::sleep(3 * PROGRESS_DEADLINE);
    record("conditions during the pause", list_conditions(&kubectl, &["Progressing"])?);
    env.crash();
    env.set_flags(&[LISTEN_FLAG, "--wake-timeout=5m", &port_flag, &registry_flag, "--hibernate-after=1s"]);
    env.start()?;
    until("the node's tunnel, or hibernation", WAIT_TIMEOUT, || match pause {
        Pause::StayAwake => Ok(shell(&kubectl, "peer-0", "true").is_ok()),
        Pause::Stop | Pause::Suspend => Ok(env.run(&["cluster", "get", CLUSTER])?.contains("Hibernated=True")),
    })?;
    env.run(&["cluster", "wake", CLUSTER])?;
    record("after a restart of the server", sites::get_versions(&kubectl)?);
    kubectl.wait(&["deployments", "--all"], "--for=condition=Available")?;
    record("conditions", list_conditions(&kubectl, &["Available", "Progressing"])?);
    record("peers", append_to_peers(&kubectl, "second")?);

    for pod in ["deployment/db", "peer-0", "peer-1"] {
        record(&format!("volume of {pod}"), shell(&kubectl, pod, "cat /data/rows")?);
    }
    let is_replaced = get_peer_uid()? != first_peer_uid;
    assert_eq!(is_replaced, pause == Pause::Stop, "the Pods are replaced in the mode stop, and only in that mode");
    delete_cluster(env)?;
    Ok(transcript)
}

/// Waits until all workloads respond, without adding a row. Returns the address of the front end.
fn deploy(kubectl: &Kubectl, web: &Site) -> Result<Site> {
    kubectl.apply(MANIFEST)?;
    kubectl.wait(&["deployments", "--all"], "--for=condition=Available")?;
    kubectl.until("statefulset/peer", |peers| peers["status"]["readyReplicas"] == 2)?;
    web.wait_for("/", 200, "welcome")?;
    let front_end = Site::of_service(kubectl, "front")?;
    until("the front end to reach its database", WAIT_TIMEOUT, || {
        Ok(get(&front_end, "/cgi-bin/front").is_ok_and(|response| response == "200 rows: "))
    })?;
    until("the peers to reach each other", WAIT_TIMEOUT, || append_to_peers(kubectl, "").map(|_| true))?;
    until("the sites", WAIT_TIMEOUT, || Ok(sites::get_versions(kubectl).is_ok()))?;
    Ok(front_end)
}

fn pause_cluster(env: &TestEnv, pause: Pause) -> Result<()> {
    if pause == Pause::StayAwake {
        return Ok(());
    }
    let mut result = Ok(String::new());
    // The server may not have noticed yet that the last connection has ended.
    until("the end of all traffic", WAIT_TIMEOUT, || {
        result = env.run(&["cluster", "sleep", CLUSTER]);
        Ok(!result.as_ref().is_err_and(|error| format!("{error:#}").contains("is open")))
    })?;
    result?;
    let cluster = env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?;
    let status = &cluster["status"];
    ensure!(status["sleep"]["phase"] == "Asleep" && status["nodes"] == 0, "the cluster is not asleep: {status}");
    Ok(())
}

/// Lists the distinct states of these conditions in all Deployments.
fn list_conditions(kubectl: &Kubectl, types: &[&str]) -> Result<String> {
    let mut states = BTreeSet::new();
    for deployment in kubectl.list(&["deployments"])? {
        for condition in deployment["status"]["conditions"].as_array().into_iter().flatten() {
            let [type_, status, reason] =
                ["type", "status", "reason"].map(|field| condition[field].as_str().unwrap_or_default());
            if types.contains(&type_) {
                states.insert(format!("{type_}={status} ({reason})"));
            }
        }
    }
    Ok(Vec::from_iter(states).join(", "))
}

/// Sends one request, and returns the status code and the body.
fn get(site: &Site, path: &str) -> Result<String> {
    let mut response = String::new();
    site.send(path)?.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").with_context(|| format!("{path} returned {response:?}"))?;
    let status = head.split(' ').nth(1).context("the response has no status code")?;
    Ok(format!("{status} {body}"))
}

/// Sends a row from the first member to each member, and returns the rows of each. An empty row is not stored.
fn append_to_peers(kubectl: &Kubectl, row: &str) -> Result<String> {
    let script =
        format!(r#"for member in $MEMBERS; do wget -qO- "http://$member/cgi-bin/rows?{row}"; printf ' '; done"#);
    shell(kubectl, "peer-0", &script)
}

/// Lets the CronJob run once, and returns the outcome and the log of its Job.
fn run_report(kubectl: &Kubectl) -> Result<String> {
    // The first minute after the creation has usually passed. The controller then starts the missed run immediately.
    let created_at: Timestamp = string(&kubectl.get("cronjob/report")?["metadata"]["creationTimestamp"])?.parse()?;
    let due_at = created_at + SignedDuration::from_mins(1);
    let schedule = due_at.strftime("%M %H * * *").to_string();
    let patch = json!({"spec": {"schedule": schedule, "suspend": false}});
    kubectl.run_ok(&["patch", "cronjob/report", "-p", &patch.to_string()])?;
    until("the report's Job", WAIT_TIMEOUT, || Ok(!kubectl.names(&["jobs"])?.is_empty()))?;
    let name = kubectl.names(&["jobs"])?.pop().context("the Job is gone")?;
    kubectl.until(&name, |job| outcome_of(job).is_some())?;
    let job = kubectl.get(&name)?;
    let outcome = outcome_of(&job).context("the Job has lost its outcome")?;
    Ok(format!("{outcome} {}", kubectl.output(&["logs", &name])?.trim()))
}

fn outcome_of(job: &Value) -> Option<&str> {
    let conditions = job["status"]["conditions"].as_array()?;
    let true_conditions = conditions.iter().filter(|condition| condition["status"] == "True");
    true_conditions
        .filter_map(|condition| condition["type"].as_str())
        .find(|type_| matches!(*type_, "Complete" | "Failed"))
}

mod long {
    use super::*;

    #[test]
    fn responses_job_results_and_volumes_are_the_same_in_both_sleep_modes() -> Result<()> {
        let awake = record_transcript(Pause::StayAwake)?;
        assert_eq!(awake, EXPECTED_TRANSCRIPT);
        for pause in [Pause::Stop, Pause::Suspend] {
            let transcript = record_transcript(pause).with_context(|| format!("the run with {pause:?} has failed"))?;
            assert_eq!(transcript, awake, "the run with {pause:?} differs from the awake one");
        }
        Ok(())
    }
}
