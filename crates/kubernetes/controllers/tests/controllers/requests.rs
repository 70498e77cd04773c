//! Counts the requests that the Pods of a Deployment cause. The clock is paused, so a timer fires only when all
//! controllers are idle.

use super::*;
use parking_lot::Mutex;
use tokio::time::sleep;

const PODS: i32 = 20;
const STEP: Duration = Duration::from_millis(10);

/// Logs the path of each request.
struct LoggingApi {
    inner: FakeApiWithBinding,
    paths: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl Transport for LoggingApi {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        self.paths.lock().push(request.uri().path().to_owned());
        self.inner.send(request).await
    }
}

impl LoggingApi {
    fn status_writes(&self, resource: &str) -> usize {
        self.paths.lock().iter().filter(|path| path.contains(resource) && path.ends_with("/status")).count()
    }
}

/// Starts the controllers with a Deployment whose Pods are unschedulable, and with an empty log.
async fn start() -> (TestEnv, Arc<LoggingApi>) {
    let api = Arc::new(LoggingApi { inner: FakeApiWithBinding(FakeApi::default()), paths: Mutex::default() });
    let env = TestEnv::start_on(api.clone());
    env.create::<Deployment>(workload("Deployment", PODS, "one")).await;
    eventually!("all Pods are unschedulable", api.status_writes("/pods/") == PODS as usize);
    sleep(Duration::from_secs(1)).await;
    api.paths.lock().clear();
    (env, api)
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_ready_pods_shares_the_status_writes_of_its_owners() {
    let (env, api) = start().await;
    let ready_replicas = async || env.client.get::<Deployment>("default", "web").await.unwrap()?.status?.ready_replicas;
    let binding = Patch::Merge(json!({"spec": {"nodeName": "n"}}));
    let ready = Patch::Merge(json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    for (count, pod) in (1..).zip(env.pods().await) {
        let name = pod.metadata.name.unwrap();
        env.client.patch::<Pod>("default", &name, &binding).await.unwrap();
        env.client.patch_status::<Pod>("default", &name, &ready).await.unwrap();
        sleep(STEP).await;
        if count == 1 || count == PODS {
            assert_eq!(ready_replicas().await, Some(count));
        } else if count == PODS / 2 {
            eventually!("the partial progress", ready_replicas().await == Some(count));
        }
    }
    assert_eq!([api.status_writes("/replicasets/"), api.status_writes("/deployments/")], [3, 3]);
    env.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_new_nodes_changes_the_cause_of_each_unschedulable_pod_once() {
    let (env, api) = start().await;
    for number in 0..5 {
        env.create::<Node>(json!({"metadata": {"name": format!("n{number}")}, "spec": {"unschedulable": true}})).await;
        sleep(STEP).await;
    }
    eventually!(
        "the new cause",
        env.pods().await.iter().all(|pod| json!(pod.status).to_string().contains("0/5 nodes"))
    );
    assert_eq!(api.status_writes("/pods/"), PODS as usize);
    env.stop().await;
}
