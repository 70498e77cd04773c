//! APIExports and APIBindings, through kubectl and with the example manifests. No node starts.

mod fleet;

use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

pub(crate) const EXPORT: &str = include_str!("../../../../../examples/clients/rust/provider/export.yaml");
pub(crate) const BINDING: &str = include_str!("../../../../../examples/clients/rust/provider/binding.yaml");
pub(crate) const REVISION_2: &str = include_str!("../../../../../examples/clients/rust/provider/revision-2.yaml");

pub(crate) fn shirt(name: &str) -> String {
    format!("{{apiVersion: shop.example/v1, kind: Shirt, metadata: {{name: {name}}}, spec: {{colour: red}}}}")
}

/// Runs kubectl as the operator in the virtual workspace of the export `shirts`, across all clusters.
fn across_clusters(env: &TestEnv, arguments: &[&str]) -> Result<String> {
    let root = env.root_kubectl();
    let export = root.get("apiexport/shirts")?;
    let url = export["status"]["virtualWorkspaces"][0]["url"].as_str().context("the export has no URL")?;
    root.output(&[&["--server", &format!("{url}/clusters/*")], arguments].concat())
}

pub(crate) fn visible_shirts(env: &TestEnv) -> Result<usize> {
    Ok(across_clusters(env, &["get", "shirts", "-A", "-o", "name"])?.lines().count())
}

#[test]
fn bound_kinds_behave_like_custom_resources() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    env.root_kubectl().apply(EXPORT)?;
    let kubectl = env.cluster("shop", &[])?;
    kubectl.apply(BINDING)?;
    ensure!(kubectl.output(&["get", "apibindings"])?.contains("Bound   True"), "the binding is not ready");
    kubectl.apply(&shirt("one"))?;
    kubectl.run_with(&["apply", "--server-side", "-f", "-"], shirt("two"))?.ok()?;
    let table = kubectl.output(&["get", "shirts"])?;
    ensure!(table.contains("NAME   COLOUR") && table.contains("one    red"), "wrong printer columns: {table}");
    ensure!(kubectl.output(&["explain", "shirt.spec"])?.contains("The colour of the fabric."), "no OpenAPI schema");
    ensure!(kubectl.output(&["explain", "apibinding.spec"])?.contains("permissionClaims"), "no OpenAPI schema");
    let resources = across_clusters(&env, &["api-resources", "-o", "name"])?;
    ensure!(resources.lines().eq(["configmaps", "apibindings.apis.kcp.io", "shirts.shop.example"]), "{resources}");

    check_garbage_collection(&kubectl)?;
    kubectl.run_ok(&["create", "namespace", "temporary"])?;
    kubectl.run_ok(&["create", "quota", "shirts", "-n", "temporary", "--hard=count/shirts.shop.example=1"])?;
    kubectl.run_with(&["apply", "-n", "temporary", "-f", "-"], shirt("inside"))?.ok()?;
    kubectl.run_with(&["apply", "-n", "temporary", "-f", "-"], shirt("extra"))?.expect_error("exceeded quota")?;
    kubectl.run_ok(&["delete", "namespace", "temporary"])?;
    ensure!(kubectl.names(&["shirts", "-A"])? == ["shirt.shop.example/one"], "a Shirt outlived its namespace");

    // The server restarts on another port.
    env.crash();
    env.start()?;
    let kubectl = env.kubectl("shop")?;
    until("the new URL", WAIT_TIMEOUT, || Ok(visible_shirts(&env).is_ok_and(|count| count == 1)))?;

    kubectl.run(&["delete", "apibinding", "shirts"])?.expect_error("1 object(s) of shirts.shop.example remain")?;
    kubectl.run_ok(&["delete", "shirts.shop.example", "--all", "-A"])?;
    kubectl.run_ok(&["delete", "apibinding", "shirts", "--cascade=foreground"])?;
    kubectl.run(&["get", "--raw", "/apis/shop.example/v1/shirts"])?.expect_error("NotFound")?;
    env.teardown()
}

/// Leaves only the Shirt `one`.
fn check_garbage_collection(kubectl: &Kubectl) -> Result<()> {
    let uid = kubectl.get("shirt/two")?["metadata"]["uid"].clone();
    let owners = json!([{"apiVersion": "shop.example/v1", "kind": "Shirt", "name": "two", "uid": uid}]);
    let metadata = json!({"name": "owned", "ownerReferences": owners});
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string())?;
    let owned =
        json!({"apiVersion": "shop.example/v1", "kind": "Shirt", "metadata": metadata, "spec": {"colour": "a"}});
    kubectl.apply(&owned.to_string())?;
    kubectl.run_ok(&["delete", "shirt", "two"])?;
    until("the dependents to be deleted", WAIT_TIMEOUT, || {
        Ok(!kubectl.names(&["shirts,configmaps"])?.iter().any(|name| name.ends_with("/owned")))
    })
}

#[test]
fn an_api_service_replaces_the_built_in_kinds() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("own", &[])?;
    let list = ["get", "--raw", "/apis/apis.kcp.io/v1alpha1/apiexports"];
    let discover = |path| anyhow::Ok(serde_json::from_str::<Value>(&kubectl.output(&["get", "--raw", path])?)?);
    kubectl.run_ok(&list)?;
    let service = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1alpha1.apis.kcp.io"},
        "spec": {"group": "apis.kcp.io", "version": "v1alpha1", "groupPriorityMinimum": 1, "versionPriority": 1,
            "insecureSkipTLSVerify": true, "service": {"namespace": "default", "name": "missing"}},
    });
    kubectl.apply(&service.to_string())?;

    // The request goes to the Service, which does not exist.
    kubectl.run(&list)?.expect_error("ServiceUnavailable")?;
    let version = json!({"groupVersion": "apis.kcp.io/v1alpha1", "version": "v1alpha1"});
    let group = discover("/apis/apis.kcp.io")?;
    ensure!(group["versions"] == json!([version]) && group["preferredVersion"] == version, "{group}");
    for path in ["/apis", "/openapi/v3"] {
        ensure!(!discover(path)?.to_string().contains("apis.kcp.io/v1alpha2"), "{path} lists the built-in version");
    }
    let resources = kubectl.output(&["api-resources", "-o=name"])?;
    ensure!(resources.contains("configmaps") && !resources.contains("apis.kcp.io"), "{resources}");

    kubectl.run_ok(&["delete", "apiservice", "v1alpha1.apis.kcp.io"])?;
    kubectl.run_ok(&list)?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_copy_binds_again_and_needs_the_permission() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let root = env.root_kubectl();
        root.apply(EXPORT)?;
        let source = env.cluster("source", &[])?;
        source.apply(BINDING)?;
        source.apply(&shirt("one"))?;
        // The cluster also binds an export of its own.
        let for_hats =
            |manifest: &str| manifest.replace("shirt", "hat").replace("Shirt", "Hat").replace("path: root, ", "");
        for manifest in [EXPORT, BINDING, &shirt("one")] {
            source.apply(&for_hats(manifest))?;
        }
        let archive = env.directory().join("source.cluster").to_string_lossy().into_owned();
        env.run(&["cluster", "export", "source", &archive])?;
        env.run(&["cluster", "fork", "source", "fork"])?;
        env.run(&["cluster", "import", &archive, "imported"])?;
        let identity = |kubectl: &Kubectl| anyhow::Ok(kubectl.get("apiexport/hats")?["status"]["identityHash"].clone());
        for name in ["fork", "imported"] {
            let copy = env.kubectl(name)?;
            for object in ["shirt/one", "hat/one"] {
                let (original, copied) = (source.get(object)?, copy.get(object)?);
                ensure!(original["metadata"]["uid"] == copied["metadata"]["uid"] && original["spec"] == copied["spec"]);
            }
            let bound = copy.get("apibinding/hats")?["status"]["boundResources"][0]["schema"]["identityHash"].clone();
            ensure!(bound == identity(&copy)? && bound != identity(&source)?, "{name} uses the export of its source");
        }
        ensure!(visible_shirts(&env)? == 3, "the provider does not see the copies");

        root.run_ok(&["delete", "clusterrolebinding", "bind-shirts"])?;
        for command in [["cluster", "fork", "source", "refused"], ["cluster", "import", &archive, "refused"]] {
            let error = env.run(&command).err().context("the copy has forged a binding")?.to_string();
            ensure!(error.contains("cannot copy the APIBinding") && error.contains("verb bind"), "{error}");
        }
        env.run(&["cluster", "delete", "fork"])?;
        until("the fork's Shirt to disappear", WAIT_TIMEOUT, || Ok(visible_shirts(&env)? == 2))?;
        env.teardown()
    }
}
