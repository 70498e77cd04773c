//! The `proxy` subresources of Services, Pods and Nodes.

use crate::{WEB, test_env};
use anyhow::{Result, ensure};

#[test]
fn a_service_is_reached_through_the_api() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("proxied", &["--hold", "3"])?;
    kubectl.apply(WEB)?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let raw = |path: &str| kubectl.run(&["get", "--raw", path]);
    let namespace = "/api/v1/namespaces/default";
    let pods = kubectl.names(&["pods"])?;
    let pod = pods.first().map(|pod| pod.trim_start_matches("pod/")).unwrap_or_default();
    for id in ["services/http:web:80", &format!("pods/{pod}:8080")] {
        let page = raw(&format!("{namespace}/{id}/proxy/"))?.ok()?;
        ensure!(page.contains("a page from a ConfigMap"), "the page of {id}: {page}");
    }
    raw(&format!("{namespace}/services/web:81/proxy/"))?
        .expect_error("no service port 81 found for service \"web\"")?;
    raw(&format!("{namespace}/pods/{pod}:1/proxy/"))?.expect_error("connect: connection refused")?;
    let nodes = kubectl.names(&["nodes"])?;
    let node = nodes.first().map(|node| node.trim_start_matches("node/")).unwrap_or_default();
    let healthy = raw(&format!("/api/v1/nodes/{node}/proxy/healthz"))?.ok()?;
    ensure!(healthy == "ok", "a node's health: {healthy}");

    kubectl.run_ok(&["delete", "deployment", "web"])?;
    env.wait_for_no_machines()?;
    raw(&format!("{namespace}/services/web:80/proxy/"))?.expect_error("no endpoints available for service \"web\"")?;
    env.run(&["cluster", "delete", "proxied"])?;
    env.teardown()
}
