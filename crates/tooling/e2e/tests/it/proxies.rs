//! The `proxy` subresources of Services, Pods and Nodes.

use crate::{FAST_SCALE_DOWN, WEB, test_env};
use anyhow::{Result, ensure};

mod long {
    use super::*;

    #[test]
    fn the_api_server_proxies_to_services_pods_and_nodes() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("proxied", FAST_SCALE_DOWN)?;
        kubectl.apply(WEB)?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        let get_raw = |path: &str| kubectl.run(&["get", "--raw", path]);
        let namespace_path = "/api/v1/namespaces/default";
        let pods = kubectl.names(&["pods"])?;
        let pod = pods.first().map(|pod| pod.trim_start_matches("pod/")).unwrap_or_default();
        for target in ["services/http:web:80", &format!("pods/{pod}:8080")] {
            let page = get_raw(&format!("{namespace_path}/{target}/proxy/"))?.ok()?;
            ensure!(page.contains("a page from a ConfigMap"), "wrong response from {target}: {page}");
        }
        get_raw(&format!("{namespace_path}/services/web:81/proxy/"))?
            .expect_error("no service port 81 found for service \"web\"")?;
        get_raw(&format!("{namespace_path}/pods/{pod}:1/proxy/"))?.expect_error("connect: connection refused")?;
        let nodes = kubectl.names(&["nodes"])?;
        let node = nodes.first().map(|node| node.trim_start_matches("node/")).unwrap_or_default();
        let health = get_raw(&format!("/api/v1/nodes/{node}/proxy/healthz"))?.ok()?;
        ensure!(health == "ok", "the node is not healthy: {health}");

        kubectl.run_ok(&["delete", "deployment", "web"])?;
        env.wait_for_no_machines()?;
        get_raw(&format!("{namespace_path}/services/web:80/proxy/"))?
            .expect_error("no endpoints available for service \"web\"")?;
        env.run(&["cluster", "delete", "proxied"])?;
        env.teardown()
    }
}
