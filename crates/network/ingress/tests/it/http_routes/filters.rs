//! Tests redirects, rewrites, header filters, and rules that the proxy cannot serve.

use super::{rule, start};
use serde_json::{Value, json};

fn filtered(prefix: &str, filter_type: &str, field: &str, settings: Value) -> Value {
    let mut rule = rule(prefix, "web");
    rule["filters"] = json!([{"type": filter_type, field: settings}]);
    rule
}

fn new_prefix(prefix: &str) -> Value {
    json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix})
}

#[tokio::test]
async fn a_redirect_keeps_the_parts_that_it_does_not_name() {
    let proxy = start(&["web"]).await;
    let rules = [
        ("/secure", json!({"scheme": "https", "port": 443, "statusCode": 301})),
        ("/away", json!({"hostname": "example.org"})),
        ("/port", json!({"port": 9000})),
        ("/old", json!({"path": new_prefix("/new")})),
        ("/home", json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/"}, "statusCode": 307})),
    ];
    let rules = rules.map(|(prefix, settings)| filtered(prefix, "RequestRedirect", "requestRedirect", settings));
    proxy.route("web", json!({"rules": rules})).await;
    for (host, path, expected) in [
        ("first.test", "/secure", "301 Moved Permanently"),
        ("first.test:80", "/secure?a", "location: https://first.test/secure?a\r\n"),
        ("first.test:8080", "/secure", "location: https://first.test:8080/secure\r\n"),
        ("first.test", "/away", "302 Found"),
        ("first.test:8080", "/away/x", "location: http://example.org/away/x\r\n"),
        ("first.test:8080", "/port", "location: http://first.test:9000/port\r\n"),
        ("first.test:8080", "/old/a%20b?c=d", "location: http://first.test:8080/new/a%20b?c=d\r\n"),
        ("first.test", "/home/x", "307 Temporary Redirect"),
        ("first.test", "/home/x", "location: http://first.test/\r\n"),
    ] {
        proxy.expect(host, path, expected).await;
    }
    assert_eq!(proxy.backend_connection_count(), 0);
}

#[tokio::test]
async fn rewrites_and_header_filters_apply_to_both_backend_protocols() {
    let proxy = start(&["web"]).await;
    let header = |name: &str, value: &str| json!({"name": name, "value": value});
    let request = json!({"set": [header("Tier", "gold")], "add": [header("Via", "rule")], "remove": ["Secret"]});
    let response = json!({"set": [header("Cache-Control", "private")], "remove": ["content-type"]});
    let rules = [("/one", 80), ("/two", 81)].map(|(prefix, port)| {
        let rewrite = json!({"hostname": "inner.example", "path": new_prefix("/v2")});
        let of_backend =
            json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"add": [header("Via", "backend")]}});
        json!({
            "matches": [{"path": {"value": prefix}}],
            "filters": [
                {"type": "URLRewrite", "urlRewrite": rewrite},
                {"type": "RequestHeaderModifier", "requestHeaderModifier": request},
                {"type": "ResponseHeaderModifier", "responseHeaderModifier": response},
            ],
            "backendRefs": [{"name": "web", "port": port, "filters": [of_backend]}],
        })
    });
    proxy.route("web", json!({"rules": rules})).await;
    for (line, target) in [("GET /one/a?b", "HTTP/1.1 /v2/a?b "), ("GET /two", "HTTP/2.0 http://inner.example/v2 ")] {
        let response = proxy.exchange(line, "Tier: free\r\nVia: client\r\nSecret: 1\r\n", "first/web.").await;
        for expected in [
            target,
            r#""host": "inner.example""#,
            r#""x-forwarded-host": "first.test""#,
            r#""tier": "gold""#,
            r#""via": "client", "via": "rule", "via": "backend""#,
            "cache-control: private\r\n",
        ] {
            assert!(response.contains(expected), "{expected} is not in {response}");
        }
        assert!(["free", "secret", "content-type"].iter().all(|removed| !response.contains(removed)), "{response}");
    }
}

#[tokio::test]
async fn the_requests_of_an_unsupported_rule_reach_no_backend() {
    let proxy = start(&["web"]).await;
    let length = json!({"set": [{"name": "Content-Length", "value": "1"}]});
    let line_break = json!({"add": [{"name": "a", "value": "b\r\nc: d"}]});
    let mut unknown_field = rule("/unknown", "web");
    unknown_field["authorization"] = json!({"required": true});
    let rules = [
        rule("/", "web"),
        filtered("/length", "ResponseHeaderModifier", "responseHeaderModifier", length),
        filtered("/line", "RequestHeaderModifier", "requestHeaderModifier", line_break),
        unknown_field,
    ];
    let conditions = proxy.route("mixed", json!({"rules": rules})).await;
    assert!(conditions.starts_with("Accepted=True/Accepted PartiallyInvalid=True/UnsupportedValue"), "{conditions}");
    let login = filtered("/admin", "ExtensionRef", "extensionRef", json!({"kind": "Middleware", "name": "login"}));
    assert!(proxy.route("admin", json!({"rules": [login]})).await.starts_with("Accepted=False/UnsupportedValue"));
    for path in ["/length", "/line", "/unknown", "/admin/users"] {
        proxy.expect("first.test", path, "500 Internal Server Error").await;
    }
    assert_eq!(proxy.backend_connection_count(), 0);
    proxy.expect("first.test", "/other", "first/web.").await;
}
