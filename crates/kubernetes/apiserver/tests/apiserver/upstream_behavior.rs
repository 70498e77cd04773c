//! Details of kube-apiserver's behaviour that clients depend on.

use crate::support::{TestResponse, get, post, send, send_with, start};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use controller_runtime::Transport;
use serde_json::{Value, json};

const NAMESPACE: &str = "/api/v1/namespaces/default";

/// Returns the body of a successful response.
#[track_caller]
fn success(response: TestResponse) -> Value {
    assert!(matches!(response.status, 200 | 201), "{}", response.text());
    response.json()
}

/// Creates an object with this spec, and returns its path.
async fn create(client: &impl Transport, collection: &str, name: &str, spec: Value) -> String {
    success(post(client, collection, json!({"metadata": {"name": name}, "spec": spec})).await);
    format!("{collection}/{name}")
}

async fn create_pod(client: &impl Transport) -> String {
    create(client, &format!("{NAMESPACE}/pods"), "web", json!({"containers": [{"name": "c", "image": "i"}]})).await
}

/// Creates a CRD whose schema allows any fields.
async fn create_crd(client: &impl Transport) -> String {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let spec = json!({
        "group": "example.com", "scope": "Cluster", "names": {"plural": "notes", "kind": "Note"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    create(client, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "notes.example.com", spec).await
}

async fn patch_status(client: &impl Transport, path: &str, status: Value) -> Value {
    success(send(client, "PATCH", &format!("{path}/status"), json!({"status": status})).await)["status"].take()
}

#[tokio::test]
async fn binding_a_pod_keeps_its_generation() {
    let env = start().await;
    let admin = env.admin("root").await;
    let path = create_pod(&admin).await;
    success(
        post(&admin, &format!("{path}/binding"), json!({"metadata": {"name": "web"}, "target": {"name": "n"}})).await,
    );
    let pod = get(&admin, &path).await.json();
    assert_eq!((&pod["spec"]["nodeName"], &pod["metadata"]["generation"]), (&json!("n"), &json!(1)));
}

#[tokio::test]
async fn a_webhook_may_have_an_empty_service_path() {
    let env = start().await;
    let webhook = json!({
        "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "hook", "path": ""}},
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let created = post(&env.admin("root").await, path, json!({"metadata": {"name": "a"}, "webhooks": [webhook]})).await;
    assert_eq!(created.status, 201, "{}", created.text());
}

#[tokio::test]
async fn services_and_crds_accept_incomplete_conditions() {
    let env = start().await;
    let admin = env.admin("root").await;
    let service = create(&admin, &format!("{NAMESPACE}/services"), "web", json!({"ports": [{"port": 80}]})).await;
    let conditions = json!([{"type": "Checked", "status": "True", "lastTransitionTime": null}]);
    let condition = &patch_status(&admin, &service, json!({"conditions": conditions})).await["conditions"][0];
    assert!(condition["type"] == "Checked" && condition["lastTransitionTime"].is_string(), "{condition}");

    let crd = create_crd(&admin).await;
    let status = patch_status(&admin, &crd, json!({"conditions": [{"message": "first"}, {"message": "second"}]})).await;
    let expected = json!({"type": "", "status": "", "message": "second"});
    assert!(status["conditions"].as_array().unwrap().contains(&expected), "{status}");
}

#[tokio::test]
async fn the_approval_subresource_changes_annotations_but_not_the_spec() {
    let env = start().await;
    let admin = env.admin("root").await;
    let request = STANDARD.encode(include_str!("data/ec.csr"));
    let spec = json!({"request": request, "signerName": "example.com/a", "usages": ["client auth"]});
    let path = create(&admin, "/apis/certificates.k8s.io/v1/certificatesigningrequests", "a", spec).await;
    let patch = json!({"metadata": {"annotations": {"ticket": "7"}}, "spec": {"signerName": "example.com/b"}});
    let csr = success(send(&admin, "PATCH", &format!("{path}/approval"), patch).await);
    assert_eq!(csr["metadata"]["annotations"]["ticket"], "7");
    assert_eq!(csr["spec"]["signerName"], "example.com/a");
}

#[tokio::test]
async fn a_quota_stores_written_status_limits_but_enforces_its_spec() {
    let env = start().await;
    let admin = env.admin("root").await;
    let path = create(&admin, &format!("{NAMESPACE}/resourcequotas"), "q", json!({"hard": {"secrets": "0"}})).await;
    assert_eq!(patch_status(&admin, &path, json!({"hard": {"secrets": "5"}})).await["hard"]["secrets"], "5");
    assert_eq!(get(&admin, &path).await.json()["status"]["hard"]["secrets"], "5");
    assert_eq!(post(&admin, &format!("{NAMESPACE}/secrets"), json!({"metadata": {"name": "a"}})).await.status, 403);
}

#[tokio::test]
async fn a_review_cannot_be_returned_as_a_table() {
    let env = start().await;
    let admin = env.admin("root").await;
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let review = json!({"spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}}).to_string();
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (accept, expected) in [(table, 406), (&format!("{table},application/json"), 201), ("*/*", 201)] {
        let headers = [("content-type", "application/json"), ("accept", accept)];
        assert_eq!(send_with(&admin, "POST", path, &headers, review.clone().into()).await.status, expected, "{accept}");
    }
}

#[tokio::test]
async fn a_free_form_crd_is_a_bare_object_in_openapi_v2_and_has_standard_descriptions_in_v3() {
    let env = start().await;
    let admin = env.admin("root").await;
    create_crd(&admin).await;
    let kinds = json!([{"group": "example.com", "version": "v1", "kind": "Note"}]);
    let v2_schema = &get(&admin, "/openapi/v2").await.json()["definitions"]["com.example.v1.Note"];
    assert_eq!(*v2_schema, json!({"type": "object", "x-kubernetes-group-version-kind": kinds}));

    let v3_schemas = &get(&admin, "/openapi/v3/apis/example.com/v1").await.json()["components"]["schemas"];
    for (schema, field, expected_start) in [
        ("com.example.v1.Note", "apiVersion", "APIVersion defines"),
        ("com.example.v1.Note", "metadata", "Standard object's metadata"),
        ("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", "creationTimestamp", "CreationTimestamp is a timestamp"),
    ] {
        let description = &v3_schemas[schema]["properties"][field]["description"];
        assert!(description.as_str().is_some_and(|text| text.starts_with(expected_start)), "{field}: {description}");
    }
}

#[tokio::test]
async fn only_the_default_token_of_a_pod_is_extended_to_a_year() {
    let env = start().await;
    let admin = env.admin("root").await;
    create_pod(&admin).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "web"});
    // Kubernetes recognizes the token that it mounts into every Pod by its lifetime of 3607 seconds.
    for (spec, expected_seconds) in [
        (json!({"expirationSeconds": 3607, "boundObjectRef": pod}), 365 * 86_400),
        (json!({"expirationSeconds": 3600, "boundObjectRef": pod}), 3600),
        (json!({"expirationSeconds": 3607, "boundObjectRef": pod, "audiences": ["other"]}), 3607),
        (json!({"expirationSeconds": 3607}), 3607),
    ] {
        let issued =
            success(post(&admin, &format!("{NAMESPACE}/serviceaccounts/default/token"), json!({"spec": spec})).await);
        assert_eq!(issued["spec"]["expirationSeconds"], spec["expirationSeconds"]);
        let payload = issued["status"]["token"].as_str().unwrap().split('.').nth(1).unwrap();
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();
        assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), expected_seconds, "{spec}");
    }
}

#[tokio::test]
async fn only_a_node_reports_that_a_terminated_container_runs_again() {
    let env = start().await;
    let admin = env.admin("root").await;
    let spec = json!({"nodeName": "n1", "restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let path = create(&admin, &format!("{NAMESPACE}/pods"), "once", spec).await + "/status";
    let patch = |state: Value| {
        let status =
            json!({"name": "c", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": state});
        json!({"status": {"containerStatuses": [status]}})
    };
    success(send(&admin, "PATCH", &path, patch(json!({"terminated": {"exitCode": 0}}))).await);
    let running = patch(json!({"running": {}}));
    let refused = send(&admin, "PATCH", &path, running.clone()).await;
    assert!(refused.status == 422 && refused.text().contains("containerStatuses[0].state"), "{}", refused.text());
    let node = env.local(&["system:nodes", "system:masters"]);
    success(send(&node, "PATCH", &format!("/clusters/root{path}"), running).await);
}
