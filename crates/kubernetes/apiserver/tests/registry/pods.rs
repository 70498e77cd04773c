//! Pod binding, graceful deletion, eviction, ephemeral containers and resizing.

use crate::support::*;
use serde_json::{Value, json};

async fn create_bound_pod(harness: &Harness, name: &str) -> Value {
    harness.call("a", &format!("create {PODS}"), pod(name)).await.expect(201);
    let binding = json!({
        "apiVersion": "v1", "kind": "Binding", "metadata": {"name": name, "annotations": {"x": "y"}},
        "target": {"kind": "Node", "name": "n1"},
    });
    let status = harness.call("a", &format!("create {PODS}/{name}/binding"), binding).await.expect(201);
    assert_eq!(status["status"], "Success");
    harness.call("a", &format!("get {PODS}/{name}"), Value::Null).await.expect(200)
}

#[tokio::test]
async fn binding_assigns_a_pod_to_a_node_once() {
    let harness = Harness::new().await;
    let pod = create_bound_pod(&harness, "x").await;
    assert_eq!(
        (pod["spec"]["nodeName"].as_str(), pod["metadata"]["annotations"]["x"].as_str()),
        (Some("n1"), Some("y"))
    );
    let condition = &pod["status"]["conditions"][0];
    assert_eq!((condition["type"].as_str(), condition["status"].as_str()), (Some("PodScheduled"), Some("True")));
    let again = json!({"target": {"kind": "Node", "name": "n2"}});
    let again = harness.call("a", &format!("create {PODS}/x/binding"), again).await;
    assert_eq!(
        again.expect_error(409, "Conflict"),
        "Operation cannot be fulfilled on pods/binding \"x\": pod x is already assigned to node \"n1\""
    );
    let no_target = harness.call("a", &format!("create {PODS}/x/binding"), json!({"target": {}})).await;
    no_target.expect_error(400, "BadRequest");
    let valid_binding = json!({"target": {"name": "n1"}});
    harness.call("a", &format!("create {PODS}/y/binding"), valid_binding).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn a_user_cannot_unbind_a_pod() {
    let harness = Harness::new().await;
    let pod = create_bound_pod(&harness, "x").await;
    let metadata = json!({"resourceVersion": pod["metadata"]["resourceVersion"],
        "annotations": {"socialweb.computer/unbind": "true"}});
    let binding = json!({"metadata": metadata, "target": {"name": "n1"}});
    harness.call("a", &format!("create {PODS}/x/binding"), binding).await.expect_error(409, "Conflict");
    let patch = json!({"spec": {"nodeName": null}, "status": {"conditions": null}});
    harness.patch("a", &format!("{PODS}/x"), "merge", patch).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn node_name_cannot_be_patched() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let patch = json!({"spec": {"nodeName": "n1"}});
    let error_text = harness.patch("a", &format!("{PODS}/x"), "merge", patch).await.expect_error(422, "Invalid");
    assert!(error_text.contains("spec: Forbidden: pod updates may not change fields other than"), "{error_text}");
}

/// Helm charts often set zero values, which Go clients omit on update. Both forms must be equivalent.
#[tokio::test]
async fn zero_values_are_omitted() {
    let harness = Harness::new().await;
    let mut with_zeros = pod("x");
    with_zeros["metadata"]["labels"] = json!({});
    let spec = &mut with_zeros["spec"];
    (spec["hostNetwork"], spec["nodeSelector"], spec["hostAliases"]) = (json!(false), json!({}), json!([]));
    (spec["subdomain"], spec["enableServiceLinks"], spec["securityContext"]) = (json!(""), json!(false), json!({}));
    spec["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let created = harness.call("a", &format!("create {PODS}"), with_zeros).await.expect(201);
    for absent in ["hostNetwork", "nodeSelector", "hostAliases", "subdomain"] {
        assert!(created["spec"].get(absent).is_none(), "{absent}");
    }
    let spec = &created["spec"];
    assert_eq!((&spec["enableServiceLinks"], &spec["securityContext"]), (&json!(false), &json!({})));
    assert_eq!(spec["volumes"][0]["emptyDir"], json!({}));
    // Clients in other languages send the zero values again.
    let mut again = created.clone();
    (again["spec"]["hostNetwork"], again["spec"]["nodeSelector"]) = (json!(false), json!({}));
    let updated = harness.call("a", &format!("update {PODS}/x"), again).await.expect(200);
    assert_eq!(updated["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"], "nothing has changed");
}

#[tokio::test]
async fn default_tolerations_survive_an_update() {
    let harness = Harness::new().await;
    let mut pod = pod("x");
    pod["spec"]["tolerations"] = json!([{"key": "a", "operator": "Exists"}]);
    let created = harness.call("a", &format!("create {PODS}"), pod.clone()).await.expect(201);
    assert_eq!(created["spec"]["tolerations"].as_array().unwrap().len(), 3);
    // kubectl sends only the tolerations in the manifest, without the defaults.
    let again = json!({"spec": {"tolerations": pod["spec"]["tolerations"]}});
    let again = harness.patch("a", &format!("{PODS}/x"), "merge", again).await.expect(200);
    assert_eq!(again["spec"], created["spec"]);
}

#[tokio::test]
async fn bound_pod_is_deleted_gracefully() {
    let harness = Harness::new().await;
    create_bound_pod(&harness, "x").await;
    let terminating = harness.call("a", &format!("delete {PODS}/x"), Value::Null).await.expect(200);
    assert_eq!(terminating["metadata"]["deletionGracePeriodSeconds"], 30);
    let longer = harness.call("a", &format!("delete {PODS}/x?gracePeriodSeconds=60"), Value::Null).await.expect(200);
    assert_eq!(longer["metadata"]["deletionGracePeriodSeconds"], 30);
    let shorter = json!({"kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 5});
    let shorter = harness.call("a", &format!("delete {PODS}/x"), shorter).await.expect(200);
    assert_eq!(shorter["metadata"]["deletionGracePeriodSeconds"], 5);
    // The node agent completes the deletion.
    harness.call("a", &format!("delete {PODS}/x?gracePeriodSeconds=0"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {PODS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn unbound_or_finished_pod_is_deleted_immediately() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("pending")).await.expect(201);
    create_bound_pod(&harness, "done").await;
    let done = json!({"status": {"phase": "Succeeded"}});
    harness.patch("a", &format!("{PODS}/done/status"), "strategic", done).await.expect(200);
    for name in ["pending", "done"] {
        harness.call("a", &format!("delete {PODS}/{name}"), Value::Null).await.expect(200);
        harness.call("a", &format!("get {PODS}/{name}"), Value::Null).await.expect_error(404, "NotFound");
    }
}

#[tokio::test]
async fn eviction_respects_disruption_budgets() {
    let harness = Harness::new().await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    for name in ["x", "y", "pending"] {
        let mut object = pod(name);
        object["metadata"]["labels"] = json!({"app": "web"});
        harness.call("a", &format!("create {PODS}"), object).await.expect(201);
        let phase = if name == "pending" { "Pending" } else { "Running" };
        let status = json!({"status": {"phase": phase, "conditions": [{"type": "Ready", "status": "True"}]}});
        harness.patch("a", &format!("{PODS}/{name}/status"), "merge", status).await.expect(200);
    }
    let budget = json!({
        "metadata": {"name": "b"}, "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}},
    });
    let created = harness.call("a", &format!("create {budgets}"), budget.clone()).await.expect(201);
    assert_eq!(created["status"]["disruptionsAllowed"], 0);

    let evict = async |name: &str| harness.call("a", &format!("create {PODS}/{name}/eviction"), json!({})).await;
    let unprocessed = evict("x").await;
    let cause = unprocessed.body["details"]["causes"][0]["message"].clone();
    assert_eq!(cause, "The disruption budget b is still being processed by the server.");
    unprocessed.expect_error(429, "TooManyRequests");
    let status = json!({"status": {
        "observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2,
    }});
    harness.patch("a", &format!("{budgets}/b/status"), "merge", status).await.expect(200);
    // Evicting a pending Pod does not consume the budget.
    evict("pending").await.expect(201);
    evict("x").await.expect(201);
    let consumed = harness.call("a", &format!("get {budgets}/b"), Value::Null).await.expect(200);
    assert_eq!(consumed["status"]["disruptionsAllowed"], 0);
    assert!(consumed["status"]["disruptedPods"]["x"].is_string(), "{consumed}");
    let rejected = evict("y").await;
    let cause = rejected.body["details"]["causes"][0].clone();
    assert_eq!(cause["reason"], "DisruptionBudget");
    assert_eq!(cause["message"], "The disruption budget b needs 1 healthy pods and has 2 currently");
    let message = rejected.expect_error(429, "TooManyRequests");
    assert_eq!(message, "Cannot evict pod as it would violate the pod's disruption budget.");
    harness.call("a", &format!("get {PODS}/y"), Value::Null).await.expect(200);

    // An unready Pod can be evicted while enough others are healthy.
    let unready = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    harness.patch("a", &format!("{PODS}/y/status"), "merge", unready).await.expect(200);
    evict("y").await.expect(201);

    // Eviction fails if more than one budget matches the Pod.
    harness
        .call("a", &format!("create {PODS}"), {
            let mut object = pod("z");
            object["metadata"]["labels"] = json!({"app": "web"});
            object
        })
        .await
        .expect(201);
    harness.patch("a", &format!("{PODS}/z/status"), "merge", json!({"status": {"phase": "Running"}})).await.expect(200);
    let mut second = budget;
    second["metadata"]["name"] = "c".into();
    harness.call("a", &format!("create {budgets}"), second).await.expect(201);
    evict("z").await.expect_error(500, "InternalError");
    let both = json!({"metadata": {"name": "d"}, "spec": {"minAvailable": 1, "maxUnavailable": 1}});
    let error_text = harness.call("a", &format!("create {budgets}"), both).await.expect_error(422, "Invalid");
    assert!(error_text.ends_with("minAvailable and maxUnavailable cannot be both set"), "{error_text}");
}

#[tokio::test]
async fn eviction_deletes_a_pod_gracefully() {
    let harness = Harness::new().await;
    create_bound_pod(&harness, "x").await;
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "x"},
        "deleteOptions": {"gracePeriodSeconds": 3},
    });
    let status = harness.call("a", &format!("create {PODS}/x/eviction"), eviction).await.expect(201);
    assert_eq!(status["status"], "Success");
    let terminating = harness.call("a", &format!("get {PODS}/x"), Value::Null).await.expect(200);
    assert_eq!(terminating["metadata"]["deletionGracePeriodSeconds"], 3);
    let conditions = terminating["status"]["conditions"].as_array().unwrap();
    let disruption = conditions.iter().find(|condition| condition["type"] == "DisruptionTarget").unwrap();
    assert_eq!((&disruption["status"], &disruption["reason"]), (&json!("True"), &json!("EvictionByEvictionAPI")));
    harness.call("a", &format!("create {PODS}/y/eviction"), json!({})).await.expect_error(404, "NotFound");
    harness.call("a", &format!("get {PODS}/x/binding"), Value::Null).await.expect_error(405, "MethodNotAllowed");
    harness.call("a", &format!("get {PODS}/x/nonsense"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn bindings_resource_binds_the_named_pod() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let bindings = "/api/v1/namespaces/default/bindings";
    let binding = |name: &str| json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": "n1"}});
    let status = harness.call("a", &format!("create {bindings}"), binding("x")).await.expect(201);
    assert_eq!(status["status"], "Success");
    let bound = harness.call("a", &format!("get {PODS}/x"), Value::Null).await.expect(200);
    assert_eq!(bound["spec"]["nodeName"], "n1");
    harness.call("a", &format!("create {bindings}"), binding("x")).await.expect_error(409, "Conflict");
    harness.call("a", &format!("create {bindings}"), binding("y")).await.expect_error(404, "NotFound");
    harness
        .call("a", &format!("create {bindings}"), json!({"target": {"name": "n1"}}))
        .await
        .expect_error(400, "BadRequest");
    harness.call("a", &format!("list {bindings}"), Value::Null).await.expect_error(405, "MethodNotAllowed");
}

#[tokio::test]
async fn ephemeral_containers_are_append_only() {
    let harness = Harness::new().await;
    create_bound_pod(&harness, "x").await;
    let path = format!("{PODS}/x/ephemeralcontainers");
    let add_container = |name: &str, overrides: Value| {
        let mut container = json!({"name": name, "image": "busybox"});
        for (key, value) in overrides.as_object().unwrap() {
            container[key] = value.clone();
        }
        // The subresource must ignore the change to `containers`.
        json!({"spec": {"ephemeralContainers": [container], "containers": [{"name": "c", "image": "other"}]}})
    };
    let debugged = harness
        .patch("a", &path, "strategic", add_container("debug", json!({"targetContainerName": "c"})))
        .await
        .expect(200);
    let container = &debugged["spec"]["ephemeralContainers"][0];
    assert_eq!((&container["name"], &container["imagePullPolicy"]), (&json!("debug"), &json!("Always")));
    assert_eq!(debugged["spec"]["containers"][0]["image"], "busybox");
    assert_eq!(debugged["metadata"]["generation"], 2);
    let both = harness.patch("a", &path, "strategic", add_container("more", json!({}))).await.expect(200);
    assert_eq!(both["spec"]["ephemeralContainers"].as_array().unwrap().len(), 2);
    assert_eq!(harness.call("a", &format!("get {path}"), Value::Null).await.expect(200), both);

    let table = [
        (
            add_container("debug", json!({"image": "other"})),
            "existing ephemeral containers \"debug\" may not be changed",
        ),
        (add_container("c", json!({})), "spec.ephemeralContainers[0].name: Duplicate value"),
        (add_container("new", json!({"targetContainerName": "z"})), "targetContainerName: Not found: \"z\""),
        (
            add_container("new", json!({"ports": [{"containerPort": 1}]})),
            "ports: Forbidden: cannot be set for an Ephemeral",
        ),
        (add_container("new", json!({"resources": {"limits": {"cpu": "1"}}})), "resources: Forbidden: cannot be set"),
    ];
    for (patch, error_text) in table {
        let rejected = harness.patch("a", &path, "strategic", patch).await.expect_error(422, "Invalid");
        assert!(rejected.contains(error_text), "{rejected}");
    }
    let mut without_ephemeral = both.clone();
    without_ephemeral["spec"].as_object_mut().unwrap().remove("ephemeralContainers");
    let rejected =
        harness.call("a", &format!("update {path}"), without_ephemeral.clone()).await.expect_error(422, "Invalid");
    assert!(rejected.contains("existing ephemeral containers \"more\" may not be removed"), "{rejected}");
    harness.call("a", &format!("update {PODS}/x"), without_ephemeral).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn pods_are_resized_within_limits_and_quotas() {
    let harness = Harness::new().await;
    let create =
        async |path: &str, object: Value| harness.call("a", &format!("create {path}"), object).await.expect(201);
    let mut object = pod("x");
    let resources = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
    object["spec"]["containers"][0]["resources"] = resources("1", "2");
    create(PODS, object).await;
    let limits = json!([{"type": "Container", "max": {"cpu": "4"}}]);
    create("/api/v1/namespaces/default/limitranges", json!({"metadata": {"name": "l"}, "spec": {"limits": limits}}))
        .await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    create(quotas, json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "3"}}})).await;

    let path = format!("{PODS}/x/resize");
    let resize = |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
    let resized = harness.patch("a", &path, "strategic", resize(resources("2", "3"))).await.expect(200);
    assert_eq!(resized["spec"]["containers"][0]["resources"], resources("2", "3"));
    assert_eq!(resized["metadata"]["generation"], 2);
    let quota = harness.call("a", &format!("get {quotas}/q"), Value::Null).await.expect(200);
    assert_eq!(quota["status"]["used"], json!({"requests.cpu": "2"}));

    let ephemeral_storage = json!({"requests": {"ephemeral-storage": "1Gi"}});
    let table = [
        (resize(resources("2", "5")), 403, "maximum cpu usage per Container is 4, but limit is 5"),
        (resize(resources("4", "4")), 403, "exceeded quota: q, requested: requests.cpu=2, used: requests.cpu=2"),
        (
            resize(json!({"limits": {"cpu": null}})),
            422,
            "spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed",
        ),
        (resize(ephemeral_storage), 422, "spec: Forbidden: only cpu and memory resources are mutable"),
        (
            resize(json!({"limits": {"cpu": "3", "memory": "1Gi"}, "requests": {"cpu": "3", "memory": "1Gi"}})),
            422,
            "spec: Invalid value: \"Guaranteed\": Pod QOS Class may not change as a result of resizing",
        ),
    ];
    for (patch, code, error_text) in table {
        let response = harness.patch("a", &path, "strategic", patch).await;
        let message = response.body["message"].as_str().unwrap_or_default();
        assert!(response.code == code && message.contains(error_text), "{} {message}", response.code);
    }
    // The subresource ignores other fields, and the main resource rejects resource changes.
    let image = json!({"spec": {"containers": [{"name": "c", "image": "other"}]}});
    assert_eq!(
        harness.patch("a", &path, "strategic", image).await.expect(200)["spec"]["containers"][0]["image"],
        "busybox"
    );
    harness
        .patch("a", &format!("{PODS}/x"), "strategic", resize(resources("1", "3")))
        .await
        .expect_error(422, "Invalid");
    // A node that does not report container resources does not support resizing.
    let running = json!({
        "name": "c", "image": "busybox", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}},
    });
    let running = json!({"status": {"containerStatuses": [running]}});
    harness.patch("a", &format!("{PODS}/x/status"), "merge", running).await.expect(200);
    let error_text =
        harness.patch("a", &path, "strategic", resize(resources("1", "3"))).await.expect_error(422, "Invalid");
    assert!(error_text.contains("Pod running on node without support for resize"), "{error_text}");
}

#[tokio::test]
async fn an_apply_of_the_status_ignores_duplicate_keys_in_the_spec() {
    let harness = Harness::new().await;
    let mut object = pod("x");
    object["spec"]["containers"][0]["env"] = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]);
    let created = harness.call("a", &format!("create {PODS}"), object).await.expect(201);
    let path = format!("{PODS}/x/status?fieldManager=test");
    // The second apply removes the field of the first.
    for (field, absent_field) in [("message", "reason"), ("reason", "message")] {
        let body = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "status": {field: "a"}});
        let applied = harness.patch("a", &path, "apply", body).await.expect(200);
        assert_eq!(applied["status"][field], "a");
        assert_eq!(applied["status"].get(absent_field), None);
        assert_eq!(applied["spec"], created["spec"]);
    }
}
