//! Tests the built-in class, the conditions, other controllers' objects, malformed objects and the limits.

use super::{GROUP, api_kind, listener, rule, start, summary};
use controller_runtime::{DeleteOptions, ListOptions, Patch};
use serde_json::{Value, json};

#[tokio::test]
async fn the_class_exists_only_in_a_cluster_with_the_crds() {
    let proxy = start(&[]).await;
    let is_accepted = |status: &Value| summary(status) == "Accepted=True/Accepted";
    proxy.wait_for_status("GatewayClass", "socialweb", is_accepted).await;
    let (first, second) = (proxy.client("first"), proxy.client("second"));
    first.dynamic(api_kind("GatewayClass")).delete("", "socialweb", &DeleteOptions::default()).await.unwrap();
    proxy.wait_for_status("GatewayClass", "socialweb", is_accepted).await;
    assert!(second.dynamic(api_kind("GatewayClass")).list("", &ListOptions::default()).await.unwrap().is_empty());

    let status = proxy.get_custom("Gateway", "main").await["status"].take();
    assert_eq!(summary(&status), "Accepted=True/Accepted Programmed=True/Programmed");
    assert_eq!(status["addresses"], json!([{"type": "Hostname", "value": "first.test"}]));
    assert_eq!(status["listeners"][0]["supportedKinds"], json!([{"group": GROUP, "kind": "HTTPRoute"}]));
}

#[tokio::test]
async fn objects_and_entries_of_other_controllers_stay_as_they_are() {
    let proxy = start(&["web"]).await;
    proxy.create_custom("GatewayClass", "other", json!({"controllerName": "example.com/other"})).await;
    let spec = json!({"gatewayClassName": "other", "listeners": [listener("http", "HTTP", 80, "")]});
    proxy.create_custom("Gateway", "other", spec).await;
    for name in ["foreign", "shared"] {
        proxy
            .create_custom("HTTPRoute", name, json!({"parentRefs": [{"name": "other"}], "rules": [rule("/", "web")]}))
            .await;
    }
    let entry = json!({"parentRef": {"name": "other"}, "controllerName": "example.com/other", "conditions": []});
    let (client, patch) = (proxy.client("first"), Patch::Merge(json!({"status": {"parents": [entry]}})));
    client.dynamic(api_kind("HTTPRoute")).patch_subresource("", "shared", "status", &patch).await.unwrap();

    let parents = json!([{"name": "other"}, {"name": "main"}, {"kind": "Service", "group": "", "name": "main"}]);
    proxy.patch_custom("HTTPRoute", "shared", json!({"spec": {"parentRefs": parents}})).await;
    let status = proxy.wait_for_status("HTTPRoute", "shared", |status| status["parents"][1].is_object()).await;
    assert_eq!((&status["parents"][0], &status["parents"][2]), (&entry, &Value::Null));
    assert_eq!(status["parents"][1]["parentRef"], json!({"group": GROUP, "kind": "Gateway", "name": "main"}));
    proxy.expect("first.test", "/", "first/web.").await;

    proxy.patch_custom("Gateway", "main", json!({"spec": {"gatewayClassName": "other"}})).await;
    proxy.wait_for_status("HTTPRoute", "shared", |status| status["parents"] == json!([entry])).await;
    proxy.expect("first.test", "/", "404 Not Found").await;
    for (kind, name) in [("GatewayClass", "other"), ("Gateway", "other"), ("HTTPRoute", "foreign")] {
        assert_eq!(proxy.get_custom(kind, name).await["status"], Value::Null, "{kind}");
    }
}

#[tokio::test]
async fn unsupported_listeners_and_route_kinds_get_a_condition() {
    let proxy = start(&["web"]).await;
    let mut grpc = listener("grpc", "HTTP", 81, "");
    grpc["allowedRoutes"] = json!({"kinds": [{"kind": "GRPCRoute"}]});
    let listeners =
        [listener("tcp", "TCP", 22, ""), grpc, listener("a", "HTTP", 82, ""), listener("b", "HTTPS", 82, "")];
    let status = proxy.gateway("mixed", json!(listeners)).await;
    assert_eq!(summary(&status), "Accepted=True/ListenersNotValid Programmed=True/Programmed");
    for (index, expected) in [
        (0, "Accepted=False/UnsupportedProtocol"),
        (1, "ResolvedRefs=False/InvalidRouteKinds"),
        (2, "Conflicted=True/ProtocolConflict"),
    ] {
        assert!(summary(&status["listeners"][index]).contains(expected), "{expected}: {status}");
    }
    for kind in ["GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"] {
        proxy.create_custom(kind, "web", json!({"parentRefs": [{"name": "main"}], "rules": [rule("/", "web")]})).await;
        let is_rejected = |status: &Value| summary(&status["parents"][0]) == "Accepted=False/NotAllowedByListeners";
        proxy.wait_for_status(kind, "web", is_rejected).await;
    }
    proxy.route("conflicted", json!({"parentRefs": [{"name": "mixed"}], "rules": [rule("/", "web")]})).await;
    proxy.expect("first.test", "/", "404 Not Found").await;
}

#[tokio::test]
async fn malformed_objects_are_rejected_and_affect_no_others() {
    let proxy = start(&["web"]).await;
    proxy.route("valid", json!({"rules": [rule("/valid", "web")]})).await;
    let with_match = |entry: Value| json!({"rules": [{"matches": [entry], "backendRefs": [super::service("web")]}]});
    let routes = [
        json!({"rules": "all"}),
        json!({"rules": vec![rule("/", "web"); 17]}),
        json!({"rules": vec![json!({"matches": vec![json!({}); 64]}); 3]}),
        json!({"hostnames": [7], "rules": [rule("/", "web")]}),
        with_match(json!({"path": {"type": "RegularExpression", "value": "/.*"}})),
        with_match(json!({"headers": [{"type": "RegularExpression", "name": "a", "value": ".*"}]})),
        with_match(json!({"cookies": [{"name": "staff"}]})),
        with_match(json!({"path": {"type": "é".repeat(1000)}})),
    ];
    for (index, spec) in routes.into_iter().enumerate() {
        let conditions = proxy.route(&format!("route-{index}"), spec).await;
        assert!(conditions.starts_with("Accepted=False/UnsupportedValue"), "{index}: {conditions}");
    }
    for kind in ["GatewayClass", "Gateway", "HTTPRoute", "ReferenceGrant"] {
        proxy.create_custom(kind, "number", json!(7)).await;
    }
    for (name, field, value, reason) in [
        ("none", "listeners", json!({}), "Invalid"),
        ("port", "listeners", json!([{"name": "a", "protocol": "HTTP", "port": -1}]), "Invalid"),
        ("private", "addresses", json!([{"value": "10.0.0.1"}]), "UnsupportedAddress"),
        ("tuned", "infrastructure", json!({"parametersRef": {"name": "a"}}), "InvalidParameters"),
    ] {
        let mut spec = json!({"gatewayClassName": "socialweb", "listeners": [listener("http", "HTTP", 80, "")]});
        spec[field] = value;
        proxy.create_custom("Gateway", name, spec).await;
        let expected = format!("Accepted=False/{reason} Programmed=False/Invalid");
        proxy.wait_for_status("Gateway", name, |status| summary(status) == expected).await;
        let conditions = proxy.route(name, json!({"parentRefs": [{"name": name}], "rules": [rule("/", "web")]})).await;
        assert!(conditions.starts_with("Accepted=False/NoMatchingParent"), "{name}: {conditions}");
    }
    proxy.expect("first.test", "/", "404 Not Found").await;
    proxy.expect("first.test", "/valid", "first/web.").await;
}

#[tokio::test]
async fn the_newest_objects_exceed_the_limits_of_a_cluster() {
    let proxy = start(&["web"]).await;
    let listeners: Vec<Value> = (0..64).map(|port| listener(&format!("l{port}"), "HTTP", 8000 + port, "")).collect();
    assert!(summary(&proxy.gateway("one", json!(listeners)).await).starts_with("Accepted=True"));
    assert!(summary(&proxy.gateway("two", json!(listeners)).await).starts_with("Accepted=False/NoResources"));

    // Each route has one parent, 128 matches and two backends, so 76 of them fit.
    for index in 0..77 {
        let mut large = rule("/", "web");
        large["matches"] = json!(vec![json!({"path": {"value": format!("/{index}")}}); 64]);
        let spec = json!({"parentRefs": [{"name": "main"}], "rules": [large, large]});
        proxy.create_custom("HTTPRoute", &format!("route-{index:02}"), spec).await;
    }
    proxy.wait_for_route("route-76", "Accepted=False/LimitExceeded").await;
    proxy.expect("first.test", "/75", "first/web.").await;
    proxy.expect("first.test", "/76", "404 Not Found").await;
}
