//! Ingresses that were written for another controller or another cluster. No Pod runs, so an Ingress that is served
//! responds that its Service does not exist.

use crate::ingress::wait_for_event;
use anyhow::{Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::{Kubectl, TestEnv};
use serde_json::{Value, json};

const SERVED: &str = "Service default/web does not exist";

/// Creates an Ingress with one rule, and returns kubectl's warnings.
fn create(kubectl: &Kubectl, name: &str, host_and_path: &str, flags: &[&str]) -> Result<String> {
    let rule = format!("--rule={host_and_path}=web:80");
    let output = kubectl.run(&[&["create", "ingress", name, &rule], flags].concat())?;
    ensure!(output.status.success(), "{output:?}");
    Ok(output.errors)
}

fn address(object: &Value) -> &Value {
    &object["status"]["loadBalancer"]["ingress"][0]["hostname"]
}

fn check_other_classes(kubectl: &Kubectl, site: &Site) -> Result<()> {
    let warning = create(kubectl, "classless", "/nginx", &["--class=nginx"])?;
    ensure!(warning.contains("nginx does not exist") && warning.contains("use the class socialweb"), "{warning}");

    let class = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "other"},
        "spec": {"controller": "example.com/other"}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "theirs"},
        "spec": {"type": "LoadBalancer", "loadBalancerClass": "example.com/other", "ports": [{"port": 80}]}});
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [class, service]}).to_string())?;
    assert_eq!(create(kubectl, "theirs", "/other", &["--class=other", "--annotation=konghq.com/plugins=auth"])?, "");
    let status = json!({"status": {"loadBalancer": {"ingress": [{"hostname": site.host}]}}}).to_string();
    for object in ["ingress/theirs", "service/theirs"] {
        kubectl.run_ok(&["patch", object, "--subresource=status", "--type=merge", "--patch", &status])?;
    }

    // Both controllers have seen those changes once they have handled later ones.
    assert_eq!(create(kubectl, "root", "/*", &[])?, "");
    kubectl.run_ok(&["create", "service", "loadbalancer", "ours", "--tcp=80"])?;
    wait_for_event(kubectl, "EnsuredLoadBalancer")?;
    kubectl.until("ingress/root", |ingress| *address(ingress) == site.host)?;
    for object in ["ingress/theirs", "service/theirs"] {
        assert_eq!(*address(&kubectl.get(object)?), site.host, "{object}");
    }
    Ok(())
}

fn check_restricting_annotation(kubectl: &Kubectl, site: &Site) -> Result<()> {
    let annotation = "nginx.ingress.kubernetes.io/auth-secret";
    let warning = create(kubectl, "admin", "/admin*", &[&format!("--annotation={annotation}=staff")])?;
    ensure!(warning.contains("is not served") && warning.contains(annotation), "{warning}");
    site.wait_for("/admin/users", 403, "restricts access")?;
    site.expect("/", 503, SERVED)?;
    wait_for_event(kubectl, "NotServed")?;
    assert_eq!(*address(&kubectl.get("ingress/admin")?), Value::Null);
    kubectl.run_ok(&["annotate", "ingress/admin", &format!("{annotation}-")])?;
    site.wait_for("/admin/users", 503, SERVED)?;
    kubectl.run_ok(&["delete", "ingress/admin", "ingress/root"])
}

fn check_fork(env: &TestEnv, source: &Kubectl, site: &Site) -> Result<()> {
    env.run(&["admin", "ingress", "grant", "shop.example", "--cluster", &source.logical_cluster()?])?;
    for (name, host) in [("blog", format!("blog.{}", site.host)), ("shop", "shop.example".to_owned())] {
        create(source, name, &format!("{host}/*"), &[])?;
        source.until(&format!("ingress/{name}"), |ingress| *address(ingress) == site.host)?;
    }
    env.run(&["cluster", "fork", "origin", "trial", "--access=public"])?;
    let fork = env.kubectl("trial")?;
    fork.until("ingress/shop", |ingress| address(ingress).is_string())?;
    let fork_site = Site::of_cluster(&env.root_kubectl().get("cluster/trial")?)?;
    for (name, prefix) in [("blog", "blog"), ("shop", "shop.example")] {
        fork.until(&format!("ingress/{name}"), |ingress| *address(ingress) == fork_site.host)?;
        let renamed = Site { host: format!("{prefix}.{}", fork_site.host), ..fork_site };
        renamed.wait_for("/", 503, SERVED)?;
        wait_for_event(&fork, &format!("serves it as {}", renamed.host))?;
    }
    assert_eq!(*address(&fork.get("ingress/theirs")?), Value::Null);
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn other_controllers_are_respected_and_a_fork_has_its_own_addresses() -> Result<()> {
        let env = TestEnv::simulated(&[LISTEN_FLAG, &single_port_flag()?])?;
        let kubectl = env.cluster("origin", &[])?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/origin")?)?;
        check_other_classes(&kubectl, &site)?;
        check_restricting_annotation(&kubectl, &site)?;
        check_fork(&env, &kubectl, &site)?;

        let server = kubectl.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])?;
        ensure!(!server.trim_start_matches("https://").contains('/'), "the kubeconfig's URL has a path: {server}");
        kubectl.run_ok(&["--server", &kubectl.cluster_url()?, "get", "ingress/blog"])?;
        env.teardown()
    }
}
