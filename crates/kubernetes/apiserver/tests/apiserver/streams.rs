//! Streams are subject to admission before they are opened.

use crate::hook::MockWebhook;
use crate::support::{builder, get, post, start_with};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::Options;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use controller_runtime::Body;
use http::{Request, Response};
use serde_json::{Value, json};
use std::sync::Arc;

/// An exec handler that succeeds without running anything.
struct FakeExec;

#[async_trait]
impl ConnectHandler for FakeExec {
    async fn connect(&self, _: &RequestContext, _: Value, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        Ok(Response::new(request.into_body()))
    }
}

#[tokio::test]
async fn webhook_can_deny_exec() {
    let pods = GroupResource { group: String::new(), resource: "pods".into() };
    let env = start_with(builder(Options::default()).await.connect(pods, "exec", Arc::new(FakeExec))).await;
    let admin = env.admin("root").await;
    let spec = json!({"containers": [{"name": "c", "image": "busybox"}]});
    let pods = "/api/v1/namespaces/default/pods";
    let created = post(&admin, pods, json!({"metadata": {"name": "x"}, "spec": spec})).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let hook = MockWebhook::start(|request| json!({"allowed": request["object"]["command"][0] != "sh"})).await;
    let rule = json!({"operations": ["CONNECT"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods/exec"]});
    let webhook = json!({
        "name": "no.shell.example.com", "clientConfig": hook.client_config(), "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "rules": [rule],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let created = post(&admin, path, json!({"metadata": {"name": "v"}, "webhooks": [webhook]})).await;
    assert_eq!(created.status, 201, "{}", created.text());

    let ls = get(&admin, &format!("{pods}/x/exec?command=ls&command=-l&stdout=true&container=c")).await;
    assert_eq!(ls.status, 200, "{}", ls.text());
    let request = hook.take_requests().remove(0);
    let options = json!({
        "kind": "PodExecOptions", "apiVersion": "v1", "stdout": true, "container": "c", "command": ["ls", "-l"],
    });
    assert_eq!((&request["operation"], &request["object"]), (&json!("CONNECT"), &options));
    let sh = get(&admin, &format!("{pods}/x/exec?command=sh&stdin=true&stdout=true")).await;
    let denied = "admission webhook \"no.shell.example.com\" denied the request without explanation";
    assert_eq!((sh.status, &sh.json()["message"]), (400, &json!(denied)));
}
