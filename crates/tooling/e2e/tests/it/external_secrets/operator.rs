//! A cluster that installs the CRDs of the External Secrets Operator.

use super::{EXAMPLE, apply, extract, put_password, secret_data, start, wait_for_data, wait_for_password};
use anyhow::{Result, ensure};
use e2e::{Mode, Shell, Tools};
use serde_json::{Value, json};
use std::fs;

fn crd(group: &str, kind: &str, scope: &str, version: &str, short_names: &[&str]) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema =
        json!({"type": "object", "description": "The tenant's schema.", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({
        "name": version, "served": true, "storage": true, "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": schema},
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": scope, "versions": [version],
            "names": {"kind": kind, "plural": plural, "shortNames": short_names},
        },
    })
}

#[test]
fn the_tenants_crds_keep_their_versions_and_short_names() -> Result<()> {
    let env = start(Mode::InProcess, &[])?;
    let kubectl = env.cluster("shop", &[])?;
    kubectl.apply(&crd("search.example", "Engine", "Namespaced", "v1", &["es"]).to_string())?;
    kubectl.apply(r#"{"apiVersion": "search.example/v1", "kind": "Engine", "metadata": {"name": "main"}}"#)?;
    ensure!(kubectl.names(&["es"])? == ["engine.search.example/main"], "the short name has another meaning");

    kubectl.apply(&crd("external-secrets.io", "ExternalSecret", "Namespaced", "v1beta1", &[]).to_string())?;
    kubectl.run(&["get", "--raw", "/apis/external-secrets.io/v1/externalsecrets"])?.expect_error("NotFound")?;
    let mut owner = json!({"apiVersion": "external-secrets.io/v1beta1", "kind": "ExternalSecret"});
    kubectl.apply(&super::with(owner.clone(), "metadata", json!({"name": "old"})).to_string())?;
    owner["name"] = json!("old");
    owner["uid"] = kubectl.get("externalsecrets.v1beta1.external-secrets.io/old")?["metadata"]["uid"].take();
    let secret = |name: &str, owner: &Value| {
        let metadata = json!({"name": name, "ownerReferences": [owner]});
        kubectl.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}).to_string())
    };
    secret("owned", &owner)?;
    secret("dangling", &super::with(owner, "uid", json!("00000000-0000-4000-8000-000000000000")))?;
    wait_for_data(&kubectl, "dangling", &Value::Null)?;
    ensure!(!secret_data(&kubectl, "owned")?.is_null(), "the garbage collector did not find the owner");
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_tenants_crds_take_over_the_objects() -> Result<()> {
        let env = start(Mode::ChildProcess, &[])?;
        let (kubectl, control) = (env.cluster("shop", &[])?, env.cluster("control", &[])?);
        put_password(&env, "shop", "first")?;
        kubectl.apply(EXAMPLE)?;
        wait_for_password(&kubectl, "first")?;
        let uid = kubectl.get("externalsecret/db")?["metadata"]["uid"].take();
        ensure!(kubectl.names(&["crds"])?.is_empty(), "a default CRD is listed");

        // Helm refuses to install a template if its object exists.
        let home = env.directory().join("helm");
        let shell = Shell::new(&Tools::from_environment()?, &home, kubectl.kubeconfig(), &home)?;
        fs::create_dir_all(home.join("operator/templates"))?;
        fs::write(home.join("operator/Chart.yaml"), "{apiVersion: v2, name: operator, version: 1.0.0}")?;
        for (kind, scope) in
            [("ExternalSecret", "Namespaced"), ("SecretStore", "Namespaced"), ("ClusterSecretStore", "Cluster")]
        {
            let crd = crd("external-secrets.io", kind, scope, "v1", &[]);
            fs::write(home.join(format!("operator/templates/{kind}.yaml")), format!("{crd:#}"))?;
        }
        shell.run("helm install operator ./operator")?.ok()?;
        ensure!(
            kubectl.output(&["explain", "externalsecrets"])?.contains("The tenant's schema."),
            "the schema is ours"
        );
        ensure!(kubectl.get("externalsecret/db")?["metadata"]["uid"] == uid, "the object was replaced");

        env.crash();
        env.start()?;
        put_password(&env, "shop", "second")?;
        apply(&kubectl, "ExternalSecret", "later", extract("vault", "apps/db"))?;
        // The controllers have had time to act once they have synced a later change in another cluster.
        put_password(&env, "control", "first")?;
        control.apply(EXAMPLE)?;
        wait_for_password(&control, "first")?;
        ensure!(secret_data(&kubectl, "db")?["password"] == "first", "the Secret was changed or deleted");
        ensure!(kubectl.get("externalsecret/later")?["status"].is_null(), "the controller did not step aside");

        shell.run("helm uninstall operator --wait")?.ok()?;
        wait_for_data(&kubectl, "db", &Value::Null)?;
        kubectl.apply(EXAMPLE)?;
        wait_for_password(&kubectl, "second")?;
        env.teardown()
    }
}
