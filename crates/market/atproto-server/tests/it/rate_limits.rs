//! Tests the optional rate limits of the PDS, and the client's view of them.

use crate::*;
use atproto::rate_limit::Limit;
use atproto_server::RateLimits;
use jiff::{SignedDuration, Timestamp};

#[tokio::test]
async fn writes_cost_points_and_a_rejection_names_the_reset_time() {
    let fixture = Fixture::new().await;
    let mut limits = RateLimits::reference();
    limits.writes[0].points = 13;
    fixture.network.set_rate_limits(limits);
    for method in ["createRecord", "putRecord", "deleteRecord"] {
        fixture.write(method, json!({"rkey": "a"})).await.unwrap();
    }
    let write = |action: &str, rkey| {
        let kind = format!("com.atproto.repo.applyWrites#{action}");
        json!({"$type": kind, "collection": NOTES, "rkey": rkey, "value": {}})
    };
    let writes = [write("create", "b"), write("create", "c"), write("delete", "b")];
    fixture.write("applyWrites", json!({"writes": writes})).await.unwrap();
    assert_eq!(fixture.network.rate_limit_usage().write_points, 13);

    let error = fixture.write("deleteRecord", json!({"rkey": "c"})).await.unwrap_err();
    assert_eq!(error.name(), Some("RateLimitExceeded"));
    let wait = error.retry_time().unwrap().duration_since(Timestamp::now());
    assert!((55..=60).contains(&wait.as_mins()), "{error}");
    let params = [("repo", fixture.did.as_str()), ("collection", NOTES), ("rkey", "c")];
    query(&fixture.pds, "repo.getRecord", &params).await.expect("the record exists, and reads cost no points");
}

#[tokio::test]
async fn requests_are_limited_per_address_with_the_headers_of_the_reference() {
    let network = LocalNetwork::in_memory(Options::for_tests()).await.unwrap();
    let mut limits = RateLimits::default();
    limits.requests = vec![Limit::new(0, SignedDuration::from_mins(5))];
    network.set_rate_limits(limits);
    let request = Call::query("com.atproto.server.describeServer").to_request(network.pds_url());
    let response = http_client().send(request).await.unwrap();
    assert_eq!(response.status, 429);
    let headers = ["ratelimit-limit", "ratelimit-remaining", "ratelimit-policy"].map(|name| response.header(name));
    assert_eq!(headers, [Some("0"), Some("0"), Some("0;w=300")]);
    let number = |name| response.header(name).unwrap().parse::<i64>().unwrap();
    assert!((240..=300).contains(&number("retry-after")));
    assert!((240..=300).contains(&(number("ratelimit-reset") - Timestamp::now().as_second())));
}

#[tokio::test]
async fn successful_sign_ins_count_too() {
    let fixture = Fixture::new().await;
    fixture.network.set_rate_limits(RateLimits::reference());
    let sign_in = |identifier: &str| {
        procedure(&fixture.pds, "server.createSession", json!({"identifier": identifier, "password": PASSWORD}))
    };
    for _ in 0..30 {
        sign_in(HANDLE).await.unwrap();
    }
    assert_error(sign_in(HANDLE).await, "RateLimitExceeded");
    sign_in(fixture.did.as_str()).await.expect("another identifier has its own counter");
    let usage = fixture.network.rate_limit_usage();
    assert_eq!((usage.sign_ins, usage.rejections), (32, 1));
}
