//! Tests load shedding through the filter chain.

use super::{Server, ServerBuilder};
use crate::auth::authentication::Peer;
use crate::concurrency::connections::Connections;
use crate::concurrency::limiter::FlowKey;
use crate::filters::Caller;
use controller_runtime::Body;
use http::{Request, Response, header};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Sends a request with an invalid token, on a connection that has earlier authenticated in `cluster`.
async fn list_pods(server: &Server, cluster: &str) -> Response<Body> {
    let address = IpAddr::from([127, 0, 0, 1]);
    let slot = Connections::new(6, 4).register(address);
    slot.assign_to(|| FlowKey { cluster: cluster.to_owned(), user: "admin".to_owned() }).await.unwrap();
    let peer = Peer::new(address, None, Arc::new(slot));
    let request = Request::get("/api/v1/pods").header(header::AUTHORIZATION, "Bearer invalid");
    server.filters.serve(Caller::Network(&peer), request.body(Body::default()).unwrap()).await
}

#[tokio::test]
async fn a_shed_request_gets_429_with_retry_after_before_authentication_and_is_counted() {
    let store = Arc::new(store::Memory::default());
    let definitions = apimachinery::builtin::definitions();
    let base = |_: &str| Vec::new();
    let builder = ServerBuilder::open(store, definitions, base, Default::default(), Default::default());
    let server = builder.await.unwrap().build();
    assert_eq!(list_pods(&server, "shop").await.status(), 401);

    // The slow reads end in the future, so the limit does not change during the test.
    let shedder = server.filters.storage().shedder();
    let mut now = Instant::now();
    for _ in 0..60 {
        shedder.record_read(now, now + Duration::from_secs(1));
        now += Duration::from_secs(1);
    }
    let limit = shedder.limit(now).unwrap();
    let in_flight: Vec<_> = (0..limit).map(|_| shedder.admit(limit, "shop").unwrap()).collect();

    let refused = list_pods(&server, "shop").await;
    assert_eq!(refused.status(), 429);
    assert_eq!(refused.headers()[header::RETRY_AFTER], "2");
    let text = server.metrics().render(&metrics::Snapshot::default());
    let series = r#"socialweb_api_requests_total{origin="client",verb="list",resource="pods",code="429"} 1"#;
    assert!(text.contains(series), "{text}");

    assert_eq!(list_pods(&server, "blog").await.status(), 401);
    drop(in_flight);
    assert_eq!(list_pods(&server, "shop").await.status(), 401);
}
