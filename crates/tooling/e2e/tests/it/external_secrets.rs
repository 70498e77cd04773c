//! ExternalSecrets sync from a cluster's vault and from OpenBao, without a node.

mod openbao;
mod operator;
mod vault_outage;

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use store::{KeyRange, Store as _};

const EXAMPLE: &str = include_str!("../../../../../examples/external-secret.yaml");

fn start(mode: Mode, flags: &[&str]) -> Result<TestEnv> {
    TestEnv::with_mode(mode, flags)
}

/// Writes the secret that [`EXAMPLE`] reads.
fn put_password(env: &TestEnv, cluster: &str, password: &str) -> Result<()> {
    let password = format!("--from-literal=password={password}");
    env.run(&["secret", "put", cluster, "apps/db", "--from-literal=user=app", &password]).map(drop)
}

fn apply(kubectl: &Kubectl, kind: &str, name: &str, spec: Value) -> Result<()> {
    let object =
        json!({"apiVersion": "external-secrets.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&object.to_string())
}

/// The decoded data of a Secret, or `null` if it does not exist.
fn secret_data(kubectl: &Kubectl, name: &str) -> Result<Value> {
    let Some(secret) = kubectl.list(&["secrets", &format!("--field-selector=metadata.name={name}")])?.pop() else {
        return Ok(Value::Null);
    };
    let decode =
        |value: &Value| anyhow::Ok(String::from_utf8(BASE64.decode(value.as_str().unwrap_or_default().as_bytes())?)?);
    secret["data"].as_object().into_iter().flatten().map(|(key, value)| Ok((key.clone(), decode(value)?))).collect()
}

fn wait_for_data(kubectl: &Kubectl, name: &str, expected: &Value) -> Result<()> {
    let mut data = Value::Null;
    let result = until(&format!("the Secret {name} to be {expected}"), WAIT_TIMEOUT, || {
        data = secret_data(kubectl, name)?;
        Ok(data == *expected)
    });
    let statuses = || kubectl.output(&["get", "externalsecrets", "-o=jsonpath={.items[*].status}"]);
    result.with_context(|| format!("it is {data}, and the statuses are {:?}", statuses()))
}

fn wait_for_password(kubectl: &Kubectl, password: &str) -> Result<()> {
    let url = format!("postgres://app:{}@db:5432/app", password.replace(' ', "%20"));
    wait_for_data(kubectl, "db", &json!({"user": "app", "password": password, "url": url}))
}

/// Waits for a `Ready` condition, written as `<status> <reason>`, whose message contains `message`.
fn wait_for_ready(kubectl: &Kubectl, resource: &str, expected: &str, message: &str) -> Result<()> {
    kubectl.until(resource, |object| {
        let field = |name: &str| object["status"]["conditions"][0][name].as_str().unwrap_or_default();
        format!("{} {}", field("status"), field("reason")) == expected && field("message").contains(message)
    })
}

fn wait_for_error(kubectl: &Kubectl, name: &str, message: &str) -> Result<()> {
    wait_for_ready(kubectl, &format!("externalsecret/{name}"), "False SecretSyncedError", message)
}

/// The spec of an ExternalSecret that extracts `key` from a ClusterSecretStore.
fn extract(store: &str, key: &str) -> Value {
    json!({"secretStoreRef": {"kind": "ClusterSecretStore", "name": store}, "dataFrom": [{"extract": {"key": key}}]})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

#[test]
fn a_secret_follows_the_clusters_vault_and_no_other() -> Result<()> {
    let env = start(Mode::InProcess, &[])?;
    let (shop, other) = (env.cluster("shop", &[])?, env.cluster("other", &[])?);
    put_password(&env, "shop", "first")?;
    shop.apply(EXAMPLE)?;
    wait_for_password(&shop, "first")?;
    wait_for_ready(&shop, "es/db", "True SecretSynced", "secret synced")?;
    wait_for_ready(&shop, "css/vault", "True Valid", "store validated")?;
    let table = shop.output(&["get", "es"])?.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected =
        "NAME STORETYPE STORE REFRESH INTERVAL STATUS READY db ClusterSecretStore vault 1h SecretSynced True";
    ensure!(table == expected, "{table}");
    ensure!(shop.output(&["explain", "es.spec.target.deletionPolicy"])?.contains("Retain"), "no schema is published");
    until("the Event", WAIT_TIMEOUT, || Ok(shop.output(&["events", "--for=externalsecret/db"])?.contains("Created")))?;

    put_password(&env, "shop", "second")?;
    wait_for_password(&shop, "second")?;
    shop.run_ok(&["patch", "secret/db", r#"-p={"stringData": {"password": "edited", "extra": "1"}}"#])?;
    wait_for_password(&shop, "second")?;
    shop.run_ok(&["delete", "secret/db", "--wait=false"])?;
    wait_for_password(&shop, "second")?;

    other.apply(EXAMPLE)?;
    wait_for_error(&other, "db", r#"the secret "apps/db" does not exist"#)?;
    let logical_name = env.root_kubectl().get("cluster/shop")?["status"]["logicalCluster"].take();
    let escape = format!("../{}/apps/db", logical_name.as_str().context("no logical cluster")?);
    apply(&other, "ExternalSecret", "escape", extract("vault", &escape))?;
    wait_for_error(&other, "escape", "invalid secret path")?;
    ensure!(other.names(&["secrets"])?.is_empty(), "another cluster's vault was read");
    put_password(&env, "other", "its own")?;
    wait_for_password(&other, "its own")?;

    shop.run_ok(&["delete", "es/db"])?;
    wait_for_data(&shop, "db", &Value::Null)?;
    ensure!(env.root_kubectl().names(&["nodeclaims"])?.is_empty(), "a node was requested");
    env.teardown()
}

#[test]
fn a_namespace_reads_only_what_it_is_granted() -> Result<()> {
    let env = start(Mode::InProcess, &[])?;
    let kubectl = env.cluster("shop", &[])?;
    put_password(&env, "shop", "first")?;
    env.run(&["secret", "put", "shop", "default/mail", "--from-literal=token=own"])?;
    for role in ["view", "edit", "admin"] {
        kubectl.run_ok(&["create", "clusterrolebinding", role, "--clusterrole", role, "--user", role])?;
        let can = |verb, kind| anyhow::Ok(kubectl.run(&["auth", "can-i", verb, kind, "--as", role])?.status.success());
        until("the binding", WAIT_TIMEOUT, || can("list", "externalsecrets"))?;
        let may_write = [can("create", "externalsecrets")?, can("create", "clustersecretstores")?];
        ensure!(may_write == [role != "view", false], "{role}: {may_write:?}");
    }

    let own_vault = json!({"provider": {"vault": {"server": "cluster"}}});
    apply(&kubectl, "SecretStore", "local", own_vault.clone())?;
    let local = |entry: Value| json!({"secretStoreRef": {"name": "local"}, "dataFrom": [entry]});
    apply(&kubectl, "ExternalSecret", "outside", local(json!({"extract": {"key": "apps/db"}})))?;
    wait_for_error(&kubectl, "outside", r#"reads only the paths below "default/""#)?;
    apply(&kubectl, "ExternalSecret", "found", local(json!({"find": {"name": {"regexp": ".*"}}})))?;
    wait_for_data(&kubectl, "found", &json!({"default_mail": r#"{"token":"own"}"#}))?;
    let foreign = json!({"name": "default", "namespace": "kube-system"});
    for auth in [json!({"tokenSecretRef": foreign}), json!({"kubernetes": {"role": "a", "serviceAccountRef": foreign}})]
    {
        let name = auth.as_object().and_then(|auth| auth.keys().next()).context("no method")?.to_lowercase();
        // The server is this test's own API server, and is never contacted.
        let server = kubectl.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])?;
        apply(&kubectl, "SecretStore", &name, json!({"provider": {"vault": {"server": server, "auth": auth}}}))?;
        let message = r#"cannot refer to the namespace "kube-system""#;
        wait_for_ready(&kubectl, &format!("ss/{name}"), "False InvalidProviderConfig", message)?;
    }

    let conditions = json!([{"namespaceSelector": {"matchLabels": {"vault": "allowed"}}}]);
    apply(&kubectl, "ClusterSecretStore", "vault", with(own_vault, "conditions", conditions))?;
    apply(&kubectl, "ExternalSecret", "db", extract("vault", "apps/db"))?;
    wait_for_error(&kubectl, "db", r#"do not allow the namespace "default""#)?;
    kubectl.run_ok(&["label", "namespace/default", "vault=allowed"])?;
    wait_for_data(&kubectl, "db", &json!({"user": "app", "password": "first"}))?;

    kubectl.run_ok(&["create", "namespace", "brief"])?;
    kubectl.run_with(&["apply", "--namespace=brief", "-f", "-"], EXAMPLE)?.ok()?;
    kubectl.run_ok(&["delete", "namespace/brief"])?;
    ensure!(kubectl.names(&["es", "--namespace=brief"])?.is_empty(), "an ExternalSecret outlived its namespace");
    env.teardown()
}

/// Counts the API's objects in the store of a stopped server.
fn count_stored_objects(env: &TestEnv) -> Result<usize> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let store = store::Embedded::open(env.directory().join("state/store"), Default::default())?;
        Ok(store.count(&KeyRange::prefix("r/external-secrets.io/"), None).await?)
    })
}

mod long {
    use super::*;

    #[test]
    fn policies_decide_what_is_written_and_deleted() -> Result<()> {
        let env = start(Mode::InProcess, &[])?;
        let kubectl = env.cluster("shop", &[])?;
        put_password(&env, "shop", "first")?;
        apply(&kubectl, "ClusterSecretStore", "vault", json!({"provider": {"vault": {"server": "cluster"}}}))?;
        kubectl.run_ok(&["create", "secret", "generic", "merged", "--from-literal=manual=1"])?;
        let base = || extract("vault", "apps/db");
        for (name, spec) in [
            ("retained", base()),
            ("deleted", with(base(), "target", json!({"deletionPolicy": "Delete"}))),
            ("merged", with(base(), "target", json!({"creationPolicy": "Merge", "deletionPolicy": "Merge"}))),
            ("immutable", with(base(), "target", json!({"immutable": true}))),
            ("manual", with(base(), "refreshPolicy", json!("OnChange"))),
        ] {
            apply(&kubectl, "ExternalSecret", name, spec)?;
            wait_for_ready(&kubectl, &format!("es/{name}"), "True SecretSynced", "")?;
        }
        let values = |password: &str| json!({"user": "app", "password": password});

        put_password(&env, "shop", "second")?;
        wait_for_data(&kubectl, "retained", &values("second"))?;
        wait_for_data(&kubectl, "merged", &with(values("second"), "manual", json!("1")))?;
        wait_for_error(&kubectl, "immutable", "it is immutable")?;
        ensure!(secret_data(&kubectl, "manual")? == values("first"), "refreshPolicy OnChange followed a rotation");
        kubectl.run_ok(&["annotate", "es/manual", "force-sync=1"])?;
        wait_for_data(&kubectl, "manual", &values("second"))?;
        kubectl.run_ok(&["patch", "es/manual", "--type=merge", r#"-p={"spec": {"target": {"name": "renamed"}}}"#])?;
        wait_for_data(&kubectl, "renamed", &values("second"))?;
        wait_for_data(&kubectl, "manual", &Value::Null)?;

        env.run(&["secret", "delete", "shop", "apps/db"])?;
        wait_for_data(&kubectl, "deleted", &Value::Null)?;
        wait_for_ready(&kubectl, "es/deleted", "True SecretDeleted", "")?;
        wait_for_data(&kubectl, "merged", &json!({"manual": "1"}))?;
        wait_for_error(&kubectl, "retained", "does not exist")?;
        ensure!(secret_data(&kubectl, "retained")? == values("second"), "deletionPolicy Retain changed the Secret");

        let generator = json!([{"sourceRef": {"generatorRef": {"kind": "Password", "name": "random"}}}]);
        apply(&kubectl, "ExternalSecret", "generated", json!({"dataFrom": generator}))?;
        wait_for_error(&kubectl, "generated", "unsupported: spec.dataFrom[0].sourceRef.generatorRef")?;
        ensure!(kubectl.get("es/generated")?["spec"]["dataFrom"] == generator, "an unsupported field was pruned");
        apply(&kubectl, "SecretStore", "aws", json!({"provider": {"aws": {"region": "eu-west-1"}}}))?;
        wait_for_ready(&kubectl, "ss/aws", "False InvalidProviderConfig", "unsupported: spec.provider.aws")?;
        env.teardown()
    }

    #[test]
    fn a_rotation_reaches_a_hibernated_cluster_and_its_copies_keep_syncing() -> Result<()> {
        let env = start(Mode::ChildProcess, &["--hibernate-after=1s"])?;
        let kubectl = env.cluster("shop", &[])?;
        let wait_until_hibernated = || {
            env.root_kubectl().until("cluster/shop", |cluster| {
                cluster["status"]["conditions"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .any(|entry| entry["type"] == "Hibernated")
            })
        };
        put_password(&env, "shop", "first")?;
        kubectl.apply(EXAMPLE)?;
        wait_for_password(&kubectl, "first")?;
        wait_until_hibernated()?;
        env.crash();
        env.start()?;
        wait_until_hibernated()?;
        put_password(&env, "shop", "second")?;
        wait_for_password(&kubectl, "second")?;

        let archive = env.directory().join("shop.export");
        let archive = archive.to_str().context("the path is not UTF-8")?;
        env.run(&["cluster", "fork", "shop", "forked"])?;
        env.run(&["cluster", "export", "shop", archive])?;
        env.run(&["cluster", "import", archive, "imported"])?;
        for copy in ["forked", "imported"] {
            put_password(&env, copy, copy)?;
            wait_for_password(&env.kubectl(copy)?, copy)?;
        }
        wait_for_password(&kubectl, "second")?;

        env.run(&["cluster", "delete", "forked"])?;
        until("the deletion", WAIT_TIMEOUT, || Ok(env.root_kubectl().names(&["clusters"])?.len() == 2))?;
        env.crash();
        let stored = count_stored_objects(&env)?;
        ensure!(stored == 4, "two clusters have two objects each, but {stored} are stored");
        env.start()?;
        env.teardown()
    }
}
