//! Tests Workspaces that mount a Cluster of this server, or the API of a second server that the test starts.

use super::*;
use e2e::Mode;

fn mount(name: &str, api_version: &str, kind: &str, target: &str) -> Value {
    workspace(name, json!({"mount": {"ref": {"apiVersion": api_version, "kind": kind, "name": target}}}))
}

mod long {
    use super::*;

    #[test]
    fn a_mounted_cluster_accepts_only_its_own_credentials() -> Result<()> {
        let env = start(Mode::InProcess, &[])?;
        let root = env.root_kubectl();
        let org = create_at(&root, "root:org")?;
        let mounting = |name: &str| mount(name, "socialweb.computer/v1alpha1", "Cluster", "ci");
        ensure!(create(&org, &mounting("prod"))?["status"]["phase"] == "Unavailable");
        refused(&org, &mounting("again"), "already mounts this object")?;
        let inner = create_cluster(&root, "root:org", "ci")?;
        org.wait(&["workspace/prod"], "--for=condition=Ready")?;
        at(&inner, "root:org:prod")?.run_ok(&["create", "configmap", "through-mount"])?;
        inner.get("configmap/through-mount")?;
        at(&root, "root:org:prod")?.run(&["get", "--raw", "/api"])?.expect_error(NO_ACCESS)?;
        org.run_ok(&["delete", "workspace/prod"])?;
        at(&inner, "root:org:prod")?.run(&["get", "--raw", "/api"])?.expect_error("You must be logged in")?;
        inner.get("configmap/through-mount")?;
        env.teardown()
    }

    #[test]
    fn a_mounted_url_is_proxied_through_the_guard_without_our_credentials() -> Result<()> {
        let mut env = start(Mode::ChildProcess, &[])?;
        let outside_env = start(Mode::ChildProcess, &[])?;
        let (root, outside) = (env.root_kubectl(), outside_env.root_kubectl());
        let org = create_at(&root, "root:org")?;
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "remotes.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "remotes", "kind": "Remote"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
        create(&org, &crd)?;
        let mounting = mount("far", "example.com/v1", "Remote", "far");
        refused(&org, &mounting, "is-mount=true")?;
        org.run_ok(&["annotate", "crd/remotes.example.com", "experimental.tenancy.kcp.io/is-mount=true"])?;
        create(&org, &mounting)?;
        let set_phase = |phase: &str| {
            let config = read_kubeconfig(&outside)?;
            let server = &config["clusters"][0]["cluster"];
            let status =
                json!({"phase": phase, "URL": server["server"], "caBundle": server["certificate-authority-data"]});
            let remote = json!({"apiVersion": "example.com/v1", "kind": "Remote", "metadata": {"name": "far"},
                "status": status});
            org.apply(&remote.to_string())
        };
        let get_api = |kubectl: &Kubectl| at(kubectl, "root:org:far")?.run(&["get", "--raw", "/api"]);
        set_phase("Connecting")?;
        get_api(&root)?.expect_error("status.phase is not Ready")?;
        set_phase("Ready")?;
        ensure!(org.get("workspace/far")?["status"]["phase"] == "Ready");
        get_api(&root)?.expect_error("--webhook-allow-network")?;

        // The restarted server has another port, which the stored URLs then follow.
        env.crash();
        env.set_flags(&["--listen=127.0.0.1:0", "--webhook-allow-network=127.0.0.1/32"]);
        env.start()?;
        let root = env.root_kubectl();
        let (org, url) = (at(&root, "root:org")?, format!("{}/clusters/root:org:far", origin(&root)?));
        org.until("workspace/far", |workspace| workspace["spec"]["URL"] == *url)?;
        get_api(&root)?.expect_error("system:anonymous")?;
        // The certificate is for this server. A token for the mounted server is passed on, and one for this server is
        // not: the mounted server would reject it with 401.
        let with_token = |issuer: &Kubectl| {
            let token = read_kubeconfig(&service_account(issuer, "visitor")?)?["users"][0]["user"]["token"].clone();
            edited(&at_url(&root, &url)?, |config| config["users"][0]["user"]["token"] = token)
        };
        let identity = with_token(&outside)?.output(&["auth", "whoami"])?;
        ensure!(identity.contains("system:serviceaccount:default:visitor"), "{identity}");
        get_api(&with_token(&org)?)?.expect_error("system:anonymous")?;
        let robot = service_account(&org, "robot")?;
        get_api(&robot)?.expect_error(NO_ACCESS)?;
        grant(&org, "enter", "system:serviceaccount:default:robot", json!([tenancy_rule("access", "workspaces")]))?;
        get_api(&robot)?.expect_error("system:anonymous")?;
        org.run_ok(&["delete", "remote/far"])?;
        ensure!(org.get("workspace/far")?["status"]["phase"] == "Unavailable");
        env.teardown()?;
        outside_env.teardown()
    }
}
