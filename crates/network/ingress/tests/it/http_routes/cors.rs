//! Tests the CORS filter.

use super::{rule, start};
use api::sleep::SleepStatus;
use serde_json::{Value, json};

const ORIGIN: &str = "Origin: https://app.example\r\n";
const ALLOWED_ORIGIN: &str = "access-control-allow-origin: https://app.example\r\n";

fn with_cors(prefix: &str, service: &str, cors: &Value) -> Value {
    let mut rule = rule(prefix, service);
    rule["filters"] = json!([{"type": "CORS", "cors": cors}]);
    rule
}

#[tokio::test]
async fn the_proxy_responds_to_a_preflight_while_the_cluster_sleeps() {
    let proxy = start(&["web"]).await;
    let listed = json!({
        "allowOrigins": ["https://app.example"], "allowMethods": ["GET", "PUT"], "allowHeaders": ["X-One", "X-Two"],
        "exposeHeaders": ["ETag"], "maxAge": 600,
    });
    let all = json!({"allowOrigins": ["*"], "allowMethods": ["*"], "allowHeaders": ["*"], "allowCredentials": true});
    proxy.route("web", json!({"rules": [with_cors("/", "web", &listed), with_cors("/all", "web", &all)]})).await;
    proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));

    let asked = "Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: authorization\r\n";
    for (line, expected) in [
        ("OPTIONS /", ["methods: GET, PUT", "allow-headers: X-One, X-Two", "expose-headers: ETag", "max-age: 600"]),
        ("OPTIONS /all", ["methods: PUT", "allow-headers: authorization", "credentials: true", "max-age: 5"]),
    ] {
        let response = proxy.exchange(line, &format!("{ORIGIN}{asked}"), "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 204") && response.contains(ALLOWED_ORIGIN), "{response}");
        assert!(expected.iter().all(|header| response.contains(&format!("{header}\r\n"))), "{response}");
    }
    let refused = proxy.exchange("OPTIONS /", &format!("Origin: https://other.example\r\n{asked}"), "\r\n\r\n").await;
    assert!(refused.starts_with("HTTP/1.1 204") && !refused.contains("access-control-"), "{refused}");
    assert_eq!(proxy.backend_connection_count(), 0);
}

#[tokio::test]
async fn responses_and_errors_are_shared_with_allowed_origins_only() {
    let proxy = start(&["web"]).await;
    let cors = json!({"allowOrigins": ["https://app.example"]});
    proxy.route("web", json!({"rules": [with_cors("/", "web", &cors), with_cors("/broken", "missing", &cors)]})).await;
    for (line, headers, expected, is_shared) in [
        ("GET /", ORIGIN, "first/web.", true),
        ("OPTIONS /", ORIGIN, "first/web.", true),
        ("GET /broken", ORIGIN, "does not exist", true),
        ("GET /", "Origin: https://other.example\r\n", "first/web.", false),
        ("GET /", "", "first/web.", false),
    ] {
        let response = proxy.exchange(line, headers, expected).await;
        assert_eq!(response.contains(ALLOWED_ORIGIN), is_shared, "{response}");
        assert!(response.contains("vary: Origin\r\n") && !response.contains("credentials"), "{response}");
    }
}
