//! Audit logging.

use crate::hook::MockWebhook;
use crate::support::{TestServer, builder, create_policy, get, post, send, send_with, start_with};
use apiserver::{Options, audit};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use std::path::Path;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, nonResourceURLs: ['/version']}
- {level: Metadata, verbs: [get, list]}
- {level: RequestResponse, omitManagedFields: true, resources: [{group: '', resources: [configmaps, secrets]}]}
- {level: Metadata}
";

async fn start_with_audit(directory: &Path) -> TestServer {
    let (policy, log) = (directory.join("policy.yaml"), directory.join("audit.log"));
    std::fs::write(&policy, POLICY).unwrap();
    start_with(builder(Options { audit: Some(audit::Options::new(policy, log)), ..Options::default() }).await).await
}

/// Stops the server, which flushes the audit log, and returns its events.
async fn stop_and_read_events(mut env: TestServer, directory: &Path) -> Vec<Value> {
    env.shutdown.trigger();
    (&mut env.task).await.unwrap();
    let log = std::fs::read_to_string(directory.join("audit.log")).unwrap();
    log.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn events_record_user_verb_and_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let env = start_with_audit(directory.path()).await;
    let admin = env.admin("root").await;
    let headers = [("audit-id", "mine"), ("user-agent", "test"), ("content-type", "application/json")];
    let config_map = json!({"metadata": {"generateName": "m-"}, "data": {"k": "v"}});
    let created = send_with(&admin, "POST", CONFIG_MAPS, &headers, Bytes::from(config_map.to_string())).await;
    assert_eq!((created.status, created.headers["audit-id"].to_str().unwrap()), (201, "mine"));
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"password": "hunter2"}});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/secrets", secret).await.status, 201);
    get(&admin, "/version").await;
    assert_eq!(get(&admin, &format!("{CONFIG_MAPS}/none")).await.status, 404);
    let user = env.user("root", "eve", &[]).await;
    assert_eq!(get(&user, "/clusters/root/api/v1/pods?limit=1").await.status, 403);
    assert_eq!(get(&env.with_token("invalid"), "/api/v1/pods").await.status, 401);

    let events = stop_and_read_events(env, directory.path()).await;
    let summary: Vec<(&str, &str, &Value)> = events
        .iter()
        .map(|event| {
            let text = |field: &str| event[field].as_str().unwrap();
            assert_eq!((text("kind"), text("apiVersion")), ("Event", "audit.k8s.io/v1"));
            assert_eq!((text("stage"), &event["annotations"]["kcp.io/cluster"]), ("ResponseComplete", &json!("root")));
            (text("level"), text("verb"), &event["responseStatus"]["code"])
        })
        .collect();
    let expected = [
        ("RequestResponse", "create", 201),
        ("Metadata", "create", 201),
        ("Metadata", "get", 404),
        ("Metadata", "list", 403),
        ("Metadata", "list", 401),
    ];
    assert_eq!(summary, expected.map(|(level, verb, code)| (level, verb, &*Box::leak(Box::new(json!(code))))));

    let [created, secret, missing, rejected, unauthenticated] = &events[..] else { panic!("{events:?}") };
    let name = &created["responseObject"]["metadata"]["name"];
    assert!(name.as_str().unwrap().starts_with("m-"));
    let reference = json!({"resource": "configmaps", "namespace": "default", "name": name, "apiVersion": "v1"});
    assert_eq!(created["objectRef"], reference);
    assert_eq!(
        (&created["auditID"], &created["userAgent"], &created["requestURI"]),
        (&json!("mine"), &json!("test"), &json!(CONFIG_MAPS))
    );
    assert_eq!((&created["user"]["username"], &created["sourceIPs"]), (&json!("admin"), &json!(["127.0.0.1"])));
    assert_eq!(created["requestObject"]["data"], json!({"k": "v"}));
    assert_eq!(created["responseObject"]["metadata"]["managedFields"], Value::Null);
    assert_eq!(created["annotations"]["authorization.k8s.io/decision"], "allow");
    assert_eq!(secret["objectRef"]["name"], "s");
    assert!(!events.iter().any(|event| event.to_string().contains("hunter2")));
    assert_eq!(missing["responseStatus"]["reason"], "NotFound");
    assert_eq!(rejected["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(unauthenticated["user"]["username"], "");
}

#[tokio::test]
async fn events_record_impersonation_watch_stages_and_rbac_reasons() {
    let directory = tempfile::tempdir().unwrap();
    let env = start_with_audit(directory.path()).await;
    let admin = env.admin("root").await;
    let binding = json!({
        "metadata": {"name": "viewers"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "ann"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    assert_eq!(post(&admin, bindings, binding).await.status, 201);
    let listed = send_with(&admin, "GET", "/api/v1/pods", &[("impersonate-user", "ann")], Bytes::new()).await;
    assert_eq!(listed.status, 200);
    let watched = send(&admin, "GET", "/api/v1/pods?watch=true&timeoutSeconds=1", Value::Null).await;
    assert_eq!(watched.status, 200);

    let events = stop_and_read_events(env, directory.path()).await;
    let [_, listed, started, ended] = &events[..] else { panic!("{events:?}") };
    assert_eq!(
        (&listed["user"]["username"], &listed["impersonatedUser"]["username"]),
        (&json!("admin"), &json!("ann"))
    );
    let reason = r#"RBAC: allowed by ClusterRoleBinding "viewers" of ClusterRole "view" to User "ann""#;
    assert_eq!(listed["annotations"]["authorization.k8s.io/reason"], reason);
    assert_eq!((&started["verb"], &started["stage"]), (&json!("watch"), &json!("ResponseStarted")));
    assert_eq!((&ended["stage"], &ended["auditID"]), (&json!("ResponseComplete"), &started["auditID"]));
}

#[tokio::test]
async fn missing_policy_file_fails_startup() {
    let directory = tempfile::tempdir().unwrap();
    let options = audit::Options::new(directory.path().join("none"), directory.path().join("log"));
    let store = std::sync::Arc::new(store::Memory::default());
    let options = Options { audit: Some(options), ..Options::default() };
    let opened = apiserver::ServerBuilder::open(store, Vec::new(), |_| Vec::new(), options, Default::default()).await;
    assert!(matches!(opened, Err(apiserver::OpenError::Audit(audit::Error::File { .. }))));
}

#[tokio::test]
async fn events_include_admission_annotations() {
    let directory = tempfile::tempdir().unwrap();
    let env = start_with_audit(directory.path()).await;
    let admin = env.admin("root").await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}, {"expression": "has(object.metadata.labels)", "message": "no labels"}],
        "auditAnnotations": [{"key": "size", "valueExpression": "string(object.data.size())"}],
    });
    create_policy(&admin, "labels", spec, &["Audit"]).await;
    let patch = json!([{"op": "add", "path": "/data/l", "value": "w"}]);
    let patch = STANDARD.encode(patch.to_string());
    let hook = MockWebhook::start(
        move |_| json!({"allowed": true, "patchType": "JSONPatch", "patch": patch, "auditAnnotations": {"why": "so"}}),
    )
    .await;
    let unreachable_webhook = json!({"url": "https://127.0.0.1:1/"});
    for (webhook_type, name, client_config) in
        [("mutating", "m", hook.client_config()), ("validating", "v", unreachable_webhook)]
    {
        let webhook = json!({
            "name": format!("{name}.example.com"), "clientConfig": client_config, "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "rules": [rule], "failurePolicy": "Ignore",
        });
        let path = format!("/apis/admissionregistration.k8s.io/v1/{webhook_type}webhookconfigurations");
        let created = post(&admin, &path, json!({"metadata": {"name": name}, "webhooks": [webhook]})).await;
        assert_eq!(created.status, 201, "{}", created.text());
    }
    let config_map = json!({"metadata": {"name": "x"}, "data": {"k": "v"}});
    assert_eq!(post(&admin, CONFIG_MAPS, config_map).await.status, 201);

    let events = stop_and_read_events(env, directory.path()).await;
    let mut annotations = events.last().unwrap()["annotations"].clone();
    annotations.as_object_mut().unwrap().retain(|key, _| !key.starts_with("authorization") && !key.starts_with("kcp"));
    let failure = r#"[{"message":"no labels","policy":"labels","binding":"labels","expressionIndex":1,"validationActions":["Audit"]}]"#;
    let patch = r#"{"configuration":"m","webhook":"m.example.com","patch":[{"op":"add","path":"/data/l","value":"w"}],"patchType":"JSONPatch"}"#;
    let expected = json!({
        "validation.policy.admission.k8s.io/validation_failure": failure,
        "labels/size": "2",
        "m.example.com/why": "so",
        "mutation.webhook.admission.k8s.io/round_0_index_0":
            r#"{"configuration":"m","webhook":"m.example.com","mutated":true}"#,
        "patch.webhook.admission.k8s.io/round_0_index_0": patch,
        "failed-open.validating.webhook.admission.k8s.io/round_0_index_0": "v.example.com",
    });
    assert_eq!(annotations, expected);
}

/// Reads one file of a write log.
fn read_write_log(directory: &Path, name: &str) -> Vec<Value> {
    let log = std::fs::read_to_string(directory.join(name)).unwrap();
    assert!(log.lines().all(|line| line.len() < 8 << 10), "{log}");
    log.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

async fn start_with_write_log(options: &audit::WriteLogOptions) -> TestServer {
    start_with(builder(Options::default()).await.write_log(audit::WriteLog::open(options).unwrap())).await
}

#[tokio::test]
async fn the_write_log_has_the_metadata_of_clients_writes_and_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let env = start_with_write_log(&audit::WriteLogOptions::new(directory.path().into())).await;
    let admin = env.admin("root").await;
    let config_map = |name: &str| json!({"metadata": {"name": name}, "data": {"k": "hunter2"}});
    assert_eq!(post(&admin, CONFIG_MAPS, config_map("mine")).await.status, 201);
    let refused = post(&admin, CONFIG_MAPS, json!({"metadata": {"name": "b", "labels": {"a": "hunter2!"}}})).await;
    assert!(refused.status == 422 && refused.text().contains("hunter2"));
    assert_eq!(get(&admin, CONFIG_MAPS).await.status, 200);
    assert_eq!(post(&env.local(&["system:masters"]), CONFIG_MAPS, config_map("controller")).await.status, 201);
    // A node's group hides only its reports.
    let node = env.user("root", "reporter", &["system:nodes", "system:masters"]).await;
    for path in ["/api/v1/nodes/n/status", "/apis/coordination.k8s.io/v1/namespaces/default/leases/n"] {
        assert_eq!(send(&node, "PATCH", path, json!({})).await.status, 404);
    }
    assert_eq!(send(&node, "DELETE", &format!("{CONFIG_MAPS}/mine"), Value::Null).await.status, 200);
    get(&admin, "/api/v1/namespaces/default/pods/p/exec?command=sh").await;
    let mut action = audit::Action::new("did:example:a".into(), http::Method::POST, "/xrpc/a.b.c".into(), 200);
    action.target.push(("name", "\0".repeat(1 << 20)));
    env.server.audit(action);
    let long = "x".repeat(6000);
    let headers = [("user-agent", &*long), ("impersonate-user", &long), ("x-forwarded-for", "192.0.2.1")];
    send_with(&admin, "DELETE", &format!("/apis/{long}/{long}/{long}/{long}"), &headers, Bytes::new()).await;

    stop_and_read_events(env, directory.path()).await;
    let events = read_write_log(directory.path(), "audit.log");
    let summary: Vec<_> = events.iter().map(|event| json!([event["user"]["username"], event["verb"]])).collect();
    let expected = json!([
        ["admin", "create"],
        ["admin", "create"],
        ["reporter", "delete"],
        ["admin", "get"],
        ["did:example:a", "post"],
        ["admin", "delete"],
    ]);
    assert_eq!(json!(summary), expected);
    assert_eq!((&events[0]["objectRef"]["name"], &events[1]["responseStatus"]["code"]), (&json!("mine"), &json!(422)));
    assert_eq!(events[5]["sourceIPs"], json!(["127.0.0.1"]));
    assert!(!json!(events).to_string().contains("hunter2"));
}

#[tokio::test]
async fn a_flood_does_not_displace_the_events_of_other_accounts() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = audit::WriteLogOptions::new(directory.path().into());
    (options.max_bytes, options.max_backups) = (8 << 10, 1);
    (options.account_burst_bytes, options.account_bytes_per_second) = (2 << 10, 1);
    let env = start_with_write_log(&options).await;
    let clusters_of_account = |uid: &str| {
        let account = api::account::new_account_id(uid);
        ["a", "b", "c", "d"].map(|name| api::account::logical_cluster_name(Some(&account), name, name))
    };
    let [quiet_cluster, ..] = clusters_of_account("quiet");
    env.create_cluster(&quiet_cluster).await;
    let (quiet, missing) = (env.user(&quiet_cluster, "quiet", &[]).await, format!("{CONFIG_MAPS}/none"));
    send(&quiet, "DELETE", &missing, Value::Null).await;
    for cluster in clusters_of_account("heavy") {
        env.create_cluster(&cluster).await;
        let (heavy, anonymous) = (env.user(&cluster, "heavy", &[]).await, env.anonymous());
        for _ in 0..10 {
            send(&heavy, "DELETE", &missing, Value::Null).await;
            send(&anonymous, "DELETE", &format!("/clusters/{quiet_cluster}{missing}"), Value::Null).await;
        }
    }
    send(&quiet, "DELETE", &missing, Value::Null).await;

    stop_and_read_events(env, directory.path()).await;
    let count = |file: &str, user: &str| {
        read_write_log(directory.path(), file).iter().filter(|event| event["user"]["username"] == user).count()
    };
    assert_eq!((count("audit.log", "quiet"), count("audit.log", "system:anonymous")), (2, 0));
    assert!((1..4).contains(&count("audit.log", "heavy")) && count("overflow.log", "heavy") > 0);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 3, "one rotated overflow file is kept");
}

#[tokio::test]
async fn a_cancelled_write_is_audited() {
    use controller_runtime::Transport as _;
    let directory = tempfile::tempdir().unwrap();
    let env = start_with_write_log(&audit::WriteLogOptions::new(directory.path().into())).await;
    let admin = env.admin("root").await;
    // A webhook that never answers holds the request.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let webhook = json!({
        "name": "a.example.com", "clientConfig": {"url": format!("https://{}/", silent.local_addr().unwrap())},
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": [rule], "timeoutSeconds": 30,
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    assert_eq!(post(&admin, path, json!({"metadata": {"name": "a"}, "webhooks": [webhook]})).await.status, 201);
    let owner = env.server.accounts().owner_transport("root", "did:example:a");
    let request = http::Request::post(CONFIG_MAPS).header("content-type", "application/json");
    let request = request.body(Bytes::from(json!({"metadata": {"name": "a"}}).to_string())).unwrap();
    tokio::select! {
        response = owner.send(request) => panic!("the request ended with {}", response.unwrap().status()),
        _ = transport::tcp::Acceptor::new(&silent, "the test server").accept() => {}
    }

    let event = stop_and_read_events(env, directory.path()).await.pop().unwrap();
    assert_eq!((&event["user"]["username"], &event["responseStatus"]["code"]), (&json!("did:example:a"), &json!(499)));
}
