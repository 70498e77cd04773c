//! No Pod and no write from outside misses its admission webhook because of a sleep.

use super::operators::{ensure_stays_asleep, install_memos, memo};
use super::{CLUSTER, unschedulable_site};
use anyhow::{Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

/// The first server reads the request's UID from its body, and the second one responds with `PATCH`.
const NGINX_CONFIG: &str = r#"
    daemon off;
    events {}
    http {
        client_body_buffer_size 1m;
        map $request_body $uid { '~"request":[{]"uid":"([^"]+)"' $1; '~"uid":"([^"]+)","userInfo"' $1; }
        server {
            listen 443 ssl;
            ssl_certificate /config/tls.pem;
            ssl_certificate_key /config/tls.pem;
            location / { proxy_set_header Uid $uid; proxy_pass http://127.0.0.1:8080; }
        }
        server {
            listen 8080;
            default_type application/json;
            return 200 '{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
                "response": {"uid": "$http_uid", "allowed": true, "patchType": "JSONPatch", "patch": "PATCH"}}';
        }
    }"#;

/// Runs a webhook that sets the first variable of a Pod to `injected`, from an nginx image. Returns its CA.
pub(super) fn apply_injector(kubectl: &Kubectl, image: &str) -> Result<String> {
    let certified = rcgen::generate_simple_self_signed(["injector.default.svc".to_owned()])?;
    let patch = json!([{"op": "replace", "path": "/spec/containers/0/env/0/value", "value": "injected"}]);
    let config = NGINX_CONFIG.replace("PATCH", &data_encoding::BASE64.encode(patch.to_string().as_bytes()));
    let pem = certified.cert.pem() + &certified.signing_key.serialize_pem();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "injector"},
        "stringData": {"nginx.conf": config, "tls.pem": pem}});
    kubectl.apply(&secret.to_string())?;
    let container = json!({"name": "main", "image": image, "command": ["nginx", "-c", "/config/nginx.conf"],
        "readinessProbe": {"tcpSocket": {"port": 443}, "periodSeconds": 1},
        "volumeMounts": [{"name": "config", "mountPath": "/config"}]});
    let volume = json!({"name": "config", "secret": {"secretName": "injector"}});
    apply_backend(kubectl, json!({"containers": [container], "volumes": [volume]}))?;
    Ok(certified.cert.pem())
}

/// A Deployment and a Service named `injector`, with the given Pod spec.
fn apply_backend(kubectl: &Kubectl, pod_spec: Value) -> Result<()> {
    let (metadata, labels) = (json!({"name": "injector"}), json!({"app": "injector"}));
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"selector": labels, "ports": [{"port": 443}]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec}}});
    kubectl.apply(&format!("{service}\n{deployment}"))
}

/// Sends the new Pods that `selector` matches to the Service `injector`.
pub(super) fn apply_webhook(kubectl: &Kubectl, failure_policy: &str, selector: Value, ca_pem: &str) -> Result<()> {
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    apply_webhook_for(kubectl, rule, failure_policy, selector, ca_pem)
}

fn apply_memo_webhook(kubectl: &Kubectl, ca_pem: &str) -> Result<()> {
    let rule =
        json!({"apiGroups": ["example.test"], "apiVersions": ["v1"], "operations": ["*"], "resources": ["memos"]});
    apply_webhook_for(kubectl, rule, "Fail", json!({}), ca_pem)
}

fn apply_webhook_for(
    kubectl: &Kubectl,
    rule: Value,
    failure_policy: &str,
    selector: Value,
    ca_pem: &str,
) -> Result<()> {
    let client_config = json!({"service": {"namespace": "default", "name": "injector"},
        "caBundle": data_encoding::BASE64.encode(ca_pem.as_bytes())});
    let webhook = json!({"name": "injector.example.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "failurePolicy": failure_policy, "objectSelector": selector, "clientConfig": client_config,
        "rules": [rule]});
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "injector"}, "webhooks": [webhook]});
    kubectl.apply(&configuration.to_string())
}

mod extended {
    use super::{apply_injector, apply_memo_webhook, apply_webhook, install_memos};
    use crate::ingress::SITE_MANIFEST;
    use crate::sleep::{CLUSTER, delete_cluster, start_cluster};
    use anyhow::{Result, ensure};
    use e2e::{DebianImage, Registry};
    use serde_json::json;

    #[test]
    fn the_first_request_after_a_sleep_reaches_an_injected_pod_with_either_failure_policy() -> Result<()> {
        let registry = Registry::start_public()?;
        let image = DebianImage::NGINX.push(&registry, &DebianImage::cache_dir()?)?;
        let (env, kubectl, site) = start_cluster(e2e::Mode::Vms, &registry.serve_flag())?;
        let ca_pem = apply_injector(&kubectl, &image)?;
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.wait(&["deployment/injector", "deployment/site"], "--for=condition=Available")?;

        for failure_policy in ["Ignore", "Fail"] {
            apply_webhook(&kubectl, failure_policy, json!({"matchLabels": {"app": "site"}}), &ca_pem)?;
            env.run(&["cluster", "sleep", CLUSTER])?;
            let pods = kubectl.names(&["pods", "--selector=app=site"])?;
            ensure!(pods.is_empty(), "{pods:?} exist during the sleep, with the policy {failure_policy}");
            site.expect("/", 200, "version injected")?;
        }

        install_memos(&kubectl)?;
        apply_memo_webhook(&kubectl, &ca_pem)?;
        env.run(&["cluster", "sleep", CLUSTER])?;
        let spec = json!({"containers": [{"env": [{"value": "plain"}]}]});
        let memo = json!({"apiVersion": "example.test/v1", "kind": "Memo", "metadata": {"name": "a"}, "spec": spec});
        kubectl.apply(&memo.to_string())?;
        assert_eq!(kubectl.get("memo/a")?["spec"]["containers"][0]["env"][0]["value"], "injected");
        delete_cluster(env)
    }
}

mod long {
    use super::*;

    /// The simulated backend does not listen, so the call that follows the wake fails.
    #[test]
    fn a_write_wakes_its_webhook_unless_it_changes_nothing() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster(CLUSTER, &[])?;
        install_memos(&kubectl)?;
        let apply = |text| kubectl.run_with(&["apply", "--server-side", "--filename=-"], memo("a", text));
        apply("one")?.ok()?;
        apply_backend(
            &kubectl,
            json!({"containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "9999"]}]}),
        )?;
        kubectl.wait(&["deployment/injector"], "--for=condition=Available")?;
        apply_memo_webhook(&kubectl, "")?;
        env.run(&["cluster", "sleep", CLUSTER])?;

        apply("one")?.ok()?;
        ensure_stays_asleep(&env)?;
        apply("two")?.expect_error("refused")?;
        assert_eq!(kubectl.get("deployment/injector")?["status"]["readyReplicas"], 1);
        crate::sleep::delete_cluster(env)
    }

    /// The test marks the backend's Pod ready, which stands for a process that does not listen yet.
    #[test]
    fn a_job_waits_for_its_webhook_after_the_backend_is_ready() -> Result<()> {
        let env = TestEnv::simulated(&["--wake-timeout=5m"])?;
        let kubectl = env.cluster(CLUSTER, &[])?;
        let container = json!({"name": "main", "image": IMAGE, "resources": {"requests": {"cpu": 99}}});
        apply_backend(&kubectl, json!({"containers": [container]}))?;
        until("the backend's Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 1))?;
        let backend = kubectl.names(&["pods"])?.concat();
        apply_webhook(&kubectl, "Ignore", json!({}), "")?;
        env.run(&["cluster", "sleep", CLUSTER])?;

        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "report"},
            "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
        kubectl.apply(&job.to_string())?;
        let is_waiting = || anyhow::Ok(env.run(&["cluster", "get", CLUSTER])?.contains("WaitingForWebhooks=True"));
        until("the wake", WAIT_TIMEOUT, &is_waiting)?;
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}).to_string();
        kubectl.run_ok(&["patch", &backend, "--subresource=status", "-p", &ready])?;
        env.root_kubectl().until(&format!("cluster/{CLUSTER}"), |cluster| cluster["status"]["sleep"].is_null())?;
        ensure!(is_waiting()?, "the wait ended before the Job had a Pod");
        assert_eq!(kubectl.names(&["pods"])?, [backend]);

        kubectl.run_ok(&["delete", "mutatingwebhookconfiguration/injector"])?;
        until("the Job's Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 2))?;
        until("the end of the wait", WAIT_TIMEOUT, || Ok(!is_waiting()?))?;
        env.teardown()
    }

    /// No node fits the Pods, so the webhook never responds, and the test needs no VM.
    #[test]
    fn pods_wait_for_their_webhook_until_the_wake_gives_up_on_it() -> Result<()> {
        let flags = ["--wake-timeout=4s", "--hibernate-after=1s"];
        let env = TestEnv::simulated(&flags)?;
        let kubectl = env.cluster(CLUSTER, &["--sleep-discard-empty-dirs"])?;
        let count_pods = |app: &str| anyhow::Ok(kubectl.names(&["pods", &format!("--selector=app={app}")])?.len());
        let container = json!({"name": "main", "image": IMAGE, "resources": {"requests": {"cpu": 99}}});
        apply_backend(&kubectl, json!({"containers": [container]}))?;
        kubectl.apply(&unschedulable_site())?;
        until("the Pods", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 2))?;
        apply_webhook(&kubectl, "Ignore", json!({}), "")?;

        env.run(&["cluster", "sleep", CLUSTER])?;
        kubectl.run_ok(&["delete", "pods", "--all"])?;
        until("the webhook's own Pod", WAIT_TIMEOUT, || Ok(count_pods("injector")? == 1))?;
        kubectl.run(&["run", "bare", "--image", IMAGE])?.expect_error("but the cluster is asleep")?;
        // A controller that kept retrying would prevent hibernation.
        let describe = || env.run(&["cluster", "get", CLUSTER]);
        until("hibernation", WAIT_TIMEOUT, || Ok(describe()?.contains("Hibernated=True")))?;
        ensure!(count_pods("site")? == 0, "a Pod skipped its webhook during the sleep");

        env.run(&["cluster", "wake", CLUSTER, "--no-wait"])?;
        until("the site's Pod", WAIT_TIMEOUT, || Ok(count_pods("site")? == 1))?;
        let description = describe()?;
        ensure!(description.contains("WaitingForWebhooks=False"), "the Pod did not wait: {description}");
        let events = || kubectl.output(&["events", "--for=service/injector"]);
        until("the Event", WAIT_TIMEOUT, || Ok(events()?.contains("WebhookUnavailable")))?;
        env.teardown()
    }
}
