//! Gateway API on a real server, with CRDs that have no schema.
//!
//! The test starts no VM. Its Pod fits on no node, and the 503 response with that reason shows that the request has
//! woken the cluster.

use crate::ingress::SITE_MANIFEST;
use anyhow::{Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site, wait_until_asleep};
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const GROUP: &str = "gateway.networking.k8s.io";
const WAKE_FAILURE: &str = "This site failed to start";

/// The CRDs store `v1beta1`, as those of early releases do, while the server watches `v1`.
pub(crate) fn install_crds(kubectl: &Kubectl) -> Result<()> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = [("v1", false), ("v1beta1", true)].map(|(name, storage)| {
        json!({"name": name, "served": true, "storage": storage, "schema": schema, "subresources": {"status": {}}})
    });
    let annotations = json!({"api-approved.kubernetes.io": "unapproved"});
    let kinds = [
        ("GatewayClass", "gatewayclasses", "Cluster"),
        ("Gateway", "gateways", "Namespaced"),
        ("HTTPRoute", "httproutes", "Namespaced"),
    ];
    let items = kinds.map(|(kind, plural, scope)| {
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": annotations},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": versions},
        })
    });
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
}

fn manifest(kind: &str, namespace: &str, spec: &Value) -> String {
    let metadata = json!({"namespace": namespace, "name": "site"});
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": metadata, "spec": spec}).to_string()
}

pub(crate) fn apply(kubectl: &Kubectl, kind: &str, namespace: &str, spec: &Value) -> Result<()> {
    kubectl.apply(&manifest(kind, namespace, spec))
}

/// The Gateway in `kube-system` has the built-in class.
fn check_warnings(kubectl: &Kubectl) -> Result<()> {
    apply(kubectl, "Gateway", "default", &json!({"gatewayClassName": "other"}))?;
    for (namespace, is_warned) in [("kube-system", true), ("default", false)] {
        let parents = json!([{"namespace": namespace, "name": "site"}]);
        let route = json!({"parentRefs": parents, "rules": [{"filters": [{"type": "RequestMirror"}]}]});
        let output = kubectl.run_with(&["apply", "--filename=-"], manifest("HTTPRoute", "default", &route))?;
        let warning = "rules[0] responds with 500: filters[0]: the filter \"RequestMirror\" is not supported";
        let is_expected = if is_warned { output.errors.contains(warning) } else { output.errors.is_empty() };
        ensure!(is_expected, "with the Gateway in {namespace}: {}", output.errors);
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn an_http_route_wakes_its_cluster_after_a_restart_and_follows_a_fork() -> Result<()> {
        let flags = [LISTEN_FLAG, "--hibernate-after=1s", "--max-node-cpus=1"];
        let env = TestEnv::with_mode(Mode::ChildProcess, &flags)?;
        let kubectl = env.cluster("app", &[])?;
        let site_of = |cluster: &str| {
            let site = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{cluster}"))?)?;
            anyhow::Ok(Site { host: format!("www.{}", site.host), ..site })
        };
        let site = site_of("app")?;
        let listing = kubectl.run(&["get", "--raw", &format!("/apis/{GROUP}/v1/httproutes")])?;
        ensure!(
            listing.errors.contains("NotFound"),
            "a cluster without the CRDs serves HTTPRoutes: {}",
            listing.errors
        );

        install_crds(&kubectl)?;
        until("the class", WAIT_TIMEOUT, || Ok(kubectl.names(&["gatewayclasses"])?.len() == 1))?;
        kubectl.wait(&["gatewayclass/socialweb"], "--for=condition=Accepted")?;
        kubectl.apply(&SITE_MANIFEST.replace("env:", "resources: {requests: {cpu: 2}}\n          env:"))?;
        kubectl.run_ok(&["delete", "ingress/site"])?;
        // The namespace `default` is built in, so no informer has its labels.
        let selector = json!({"matchLabels": {"kubernetes.io/metadata.name": "default"}});
        let allowed = json!({"namespaces": {"from": "Selector", "selector": selector}});
        let listener = json!({"name": "http", "protocol": "HTTP", "port": 80, "allowedRoutes": allowed});
        apply(&kubectl, "Gateway", "kube-system", &json!({"gatewayClassName": "socialweb", "listeners": [listener]}))?;
        check_warnings(&kubectl)?;
        let route = json!({
            "parentRefs": [{"namespace": "kube-system", "name": "site"}], "hostnames": [site.host],
            "rules": [{"backendRefs": [{"name": "site", "port": 80}]}],
        });
        apply(&kubectl, "HTTPRoute", "default", &route)?;
        kubectl.until("httproute/site", |route| route["status"]["parents"][0]["conditions"][0]["status"] == "True")?;

        env.run(&["cluster", "update", "app", "--sleep-after=1s"])?;
        wait_until_asleep(&env, "app")?;
        env.root_kubectl().wait(&["cluster/app"], "--for=condition=Hibernated")?;
        env.crash();
        env.start()?;
        site.wait_for("/", 503, WAKE_FAILURE)?;

        env.run(&["cluster", "fork", "app", "copy", "--access=public"])?;
        let (copy, copy_site) = (env.kubectl("copy")?, site_of("copy")?);
        let address =
            format!("--for=jsonpath={{.status.addresses[0].value}}={}", copy_site.host.trim_start_matches("www."));
        copy.wait(&["--namespace=kube-system", "gateway/site"], &address)?;
        copy.run_ok(&["delete", "service/site"])?;
        copy_site.wait_for("/", 500, "Service default/site does not exist")?;
        copy.run_ok(&["delete", "crd", &format!("httproutes.{GROUP}")])?;
        copy_site.wait_for("/", 404, "no HTTPRoute or Ingress matches")?;
        env.teardown()
    }
}
