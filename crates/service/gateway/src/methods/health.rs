//! `listClusterHealth`: the problems of the caller's clusters, with one entry for the repetitions of each.

use super::{Call, elements};
use crate::Result;
use crate::auth::Caller;
use crate::cluster::{check_ready, name_of};
use api::Cluster;
use api::account::{LimitState, LimitStatus, MonthlyResource};
use api::market::{NodeSource, Rental};
use api::sleep::SleepPhase;
use controller_runtime::ClientError;
use futures_util::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_PROBLEMS: usize = 20;
const CONCURRENT_CLUSTERS: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const PODS_PER_PAGE: usize = 250;
const MAX_PAGES: usize = 8;
/// Selects the Pods that have a node and have not finished.
const POD_SELECTOR: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";
/// How long a failed rental is reported if the cluster no longer needs a node.
const RENTAL_FAILURE_TTL: SignedDuration = SignedDuration::from_mins(10);

#[derive(Debug, PartialEq, Serialize)]
struct Problem {
    reason: String,
    message: String,
    count: usize,
    /// One of the affected Pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pod: Option<PodName>,
}

#[derive(Debug, PartialEq, Serialize)]
struct PodName {
    namespace: String,
    name: String,
}

impl Problem {
    fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into(), count: 1, pod: None }
    }
}

/// The problems of Pods, by namespace, owner and reason.
#[derive(Default)]
struct PodProblems(BTreeMap<[String; 3], Problem>);

impl PodProblems {
    fn add(&mut self, pod: &Value) {
        let Some(failure) = deploy::container_failure(pod) else { return };
        let metadata = &pod["metadata"];
        let [namespace, name] =
            ["namespace", "name"].map(|field| metadata[field].as_str().unwrap_or_default().to_owned());
        let owner = metadata["ownerReferences"][0]["name"].as_str().unwrap_or(&name).to_owned();
        let key = [namespace.clone(), owner, failure.reason.clone()];
        if let Some(problem) = self.0.get_mut(&key) {
            problem.count += 1;
        } else if self.0.len() < MAX_PROBLEMS {
            let pod = Some(PodName { namespace, name });
            self.0.insert(key, Problem { pod, ..Problem::new(&failure.reason, failure.message) });
        }
    }
}

pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    // If the account cannot rent, this is the provider of the clusters that choose none.
    let mut default_source_without_sign_in = None;
    if let Some(renting) = &caller.gateway.options.renting
        && caller.account.did.is_atproto_account()
        && renting.needs_sign_in(&caller.account.did).await
    {
        default_source_without_sign_in = Some(renting.default_source());
    }
    let limits = caller.gateway.control_plane.monthly_limits(&caller.account).await?;
    let traffic = limits
        .iter()
        .find(|limit| limit.resource == MonthlyResource::TrafficBytes && limit.state == LimitState::Exhausted);
    let caller = &caller;
    let describe = |cluster: Cluster| async move {
        let needs_sign_in = default_source_without_sign_in
            .is_some_and(|default| cluster.spec.nodes.provider.unwrap_or(default) != NodeSource::Local);
        json!({"name": name_of(&cluster), "problems": find_problems(caller, &cluster, needs_sign_in, traffic).await})
    };
    let clusters: Vec<Value> =
        stream::iter(caller.clusters().await?).map(describe).buffered(CONCURRENT_CLUSTERS).collect().await;
    Ok(json!({"clusters": clusters}))
}

/// `traffic` is the account's monthly limit on traffic, if it is exhausted.
async fn find_problems(
    caller: &Caller,
    cluster: &Cluster,
    needs_sign_in: bool,
    traffic: Option<&LimitStatus>,
) -> Vec<Problem> {
    if check_ready(cluster).is_err() {
        return Vec::new();
    }
    let mut problems = cluster_problems(cluster, needs_sign_in, Timestamp::now());
    if let Some(limit) = traffic {
        problems.push(Problem::new("TrafficLimit", &limit.message));
    }
    // Without nodes there are no containers, so an idle cluster costs no further read.
    if cluster.status.nodes > Some(0) {
        let unreadable = |cause: String| Problem::new("Unreadable", format!("cannot read the Pods: {cause}"));
        match tokio::time::timeout(READ_TIMEOUT, read_pod_problems(caller, cluster)).await {
            Ok(Ok(found)) => problems.extend(found.0.into_values()),
            Ok(Err(error)) => problems.push(unreadable(runtime::error_chain(&error))),
            Err(_) => problems.push(unreadable("the cluster did not respond in time".to_owned())),
        }
    }
    problems.truncate(MAX_PROBLEMS);
    problems
}

async fn read_pod_problems(caller: &Caller, cluster: &Cluster) -> Result<PodProblems, ClientError> {
    let path = format!("/api/v1/pods?limit={PODS_PER_PAGE}&fieldSelector={}", controller_runtime::encode(POD_SELECTOR));
    let (mut problems, mut page_path) = (PodProblems::default(), path.clone());
    for _ in 0..MAX_PAGES {
        let client = caller.client_of(cluster);
        let page: Value = client.get_json(&page_path).await?;
        elements(&page["items"]).iter().for_each(|pod| problems.add(pod));
        let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else { break };
        page_path = format!("{path}&continue={}", controller_runtime::encode(token));
    }
    Ok(problems)
}

/// Returns the problems that the Cluster object shows.
fn cluster_problems(cluster: &Cluster, needs_sign_in: bool, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    if needs_sign_in {
        problems.push(Problem::new("SignInRequired", "the cluster cannot rent nodes until you sign in again"));
    }
    let obstacle = deploy::scaling_failure(cluster);
    let is_scaling = cluster.status.conditions.iter().any(|found| found.type_ == "Scaling" && found.status == "True");
    let failed_rentals = latest_failures(&cluster.status.rentals);
    let is_recent =
        |rental: &Rental| rental.steps.last().is_some_and(|step| now.duration_since(step.time.0) < RENTAL_FAILURE_TTL);
    let newest_failure = failed_rentals.first().filter(|newest| is_scaling || obstacle.is_some() || is_recent(newest));
    if let Some(newest) = newest_failure {
        let message = newest.message.as_ref().or(newest.outcome.as_ref()).cloned().unwrap_or_default();
        problems.push(Problem { count: failed_rentals.len(), ..Problem::new("RentalFailed", message) });
    }
    // The scaler backs off because of the failed rentals.
    let obstacle = obstacle.filter(|obstacle| obstacle.reason != "BackingOff" || newest_failure.is_none());
    problems.extend(obstacle.map(|obstacle| Problem::new("NoNode", obstacle.message)));
    if cluster.sleep_phase() == Some(SleepPhase::WakeFailed) {
        problems.push(Problem::new("WakeFailed", cluster.sleep_message()));
    }
    problems
}

/// Returns the rentals that have failed since the last one that provided a node, newest first.
fn latest_failures(rentals: &[Rental]) -> Vec<&Rental> {
    let has_failed = |rental: &&Rental| rental.outcome.as_deref().is_some_and(|outcome| outcome != "Complete");
    let has_joined = |rental: &Rental| rental.steps.iter().any(|step| step.name == "Joined");
    rentals.iter().rev().take_while(|rental| has_failed(rental) || !has_joined(rental)).filter(has_failed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failures_since_the_last_node_are_one_problem() {
        let time: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let rental = |step: &str, outcome: Option<&str>| -> Rental {
            let steps = json!([{"name": step, "time": "2026-01-01T00:00:00.000000Z"}]);
            serde_json::from_value(json!({"node": "n", "contract": "c", "steps": steps, "outcome": outcome})).unwrap()
        };
        let mut cluster = Cluster::default();
        cluster.status.rentals = vec![
            rental("Released", Some("NoBids")),
            rental("Joined", Some("Complete")),
            rental("Joined", Some("BidderLost")),
            rental("Released", Some("PolicyDenied")),
            rental("Requested", None),
        ];
        let expected = Problem { count: 2, ..Problem::new("RentalFailed", "PolicyDenied") };
        assert_eq!(cluster_problems(&cluster, false, time), [expected]);
        assert_eq!(cluster_problems(&cluster, false, time + RENTAL_FAILURE_TTL), []);
        cluster.status.rentals.push(rental("Joined", None));
        assert_eq!(cluster_problems(&cluster, false, time), []);
        assert_eq!(cluster_problems(&cluster, true, time)[0].reason, "SignInRequired");
    }

    #[test]
    fn the_pods_of_one_workload_are_one_problem() {
        let mut problems = PodProblems::default();
        for (owner, reason) in [("a", "ErrImagePull"), ("a", "ImagePullBackOff"), ("b", "CrashLoopBackOff"), ("c", "")]
        {
            problems.add(&json!({
                "metadata": {"namespace": "default", "name": "pod", "ownerReferences": [{"name": owner}]},
                "status": {"containerStatuses": [{"name": "app", "state": {"waiting": {"reason": reason}}}]},
            }));
        }
        let found: Vec<_> = problems.0.values().map(|problem| (problem.reason.as_str(), problem.count)).collect();
        assert_eq!(found, [("ImagePullBackOff", 2), ("CrashLoopBackOff", 1)]);
    }
}
