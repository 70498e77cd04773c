//! Tests of requests that are forwarded while their cluster moves between two replicas.

use crate::support::{TestServer, builder_on, post, start_with};
use apiserver::routing::{Route, Router, StreamHandler};
use apiserver::{Options, registry};
use parking_lot::Mutex;
use runtime::Shutdown;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::sync::Notify;

const CLUSTER: &str = "moving";

/// The route of [`CLUSTER`], which the test sets.
#[derive(Default)]
struct ManualRouter {
    route: Mutex<Option<Route>>,
    was_asked: Notify,
}

impl Router for ManualRouter {
    fn route(&self, cluster: &str) -> Option<Route> {
        if cluster != CLUSTER {
            return Some(route(0, None));
        }
        self.was_asked.notify_one();
        self.route.lock().clone()
    }

    fn secret(&self) -> &str {
        "secret"
    }

    fn stream_handler(&self, _: &str) -> Option<StreamHandler> {
        None
    }
}

fn route(id: u64, remote: Option<&TestServer>) -> Route {
    Route { id, remote: remote.map(|server| server.address.to_string().into()), ended: Shutdown::new() }
}

async fn start_replica(store: &Arc<dyn store::Store>) -> (TestServer, Arc<ManualRouter>) {
    let (definitions, router) = (apimachinery::builtin::definitions(), Arc::new(ManualRouter::default()));
    let builder = builder_on(store.clone(), definitions, Options::default(), registry::Options::default()).await;
    (start_with(builder.router(Some(router.clone()))).await, router)
}

#[tokio::test]
async fn a_request_that_the_previous_owner_holds_outlasts_a_slow_handover() {
    let store: Arc<dyn store::Store> = Arc::new(store::Memory::default());
    let (next, next_router) = start_replica(&store).await;
    next.create_cluster(CLUSTER).await;
    let (previous, previous_router) = start_replica(&store).await;
    // The previous owner has released the cluster, and the next one does not know yet.
    let old_route = route(1, Some(&previous));
    *next_router.route.lock() = Some(old_route.clone());
    let hand_over = async {
        tokio::time::timeout(WAIT_TIMEOUT, previous_router.was_asked.notified()).await.unwrap();
        *next_router.route.lock() = None;
        old_route.ended.trigger();
        // Longer than the time that a previous owner gets to respond.
        tokio::time::sleep(Duration::from_secs(6)).await;
        *next_router.route.lock() = Some(route(2, None));
        // A busy previous owner reads the table late.
        tokio::time::sleep(Duration::from_millis(2200)).await;
        *previous_router.route.lock() = Some(route(2, Some(&next)));
    };
    let client = next.admin(CLUSTER).await;
    let create = post(&client, "/api/v1/namespaces/default/configmaps", json!({"metadata": {"name": "held"}}));
    let (response, ()) = tokio::join!(create, hand_over);
    response.expect(201);
}
