//! One `kube` controller, `shirts-provider` of the examples, serves many tenant clusters through one watch.

use super::{BINDING, EXPORT, REVISION_2, across_clusters};
use anyhow::{Context, Result, ensure};
use apimachinery::parse::yaml;
use controller_runtime::{Client, HttpOptions, HttpTransport};
use e2e::{Artifacts, Mode, TestEnv, until};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_support::ProcessGuard;

/// Overrides the number of clusters. A run with 1,000 takes more than a minute.
const CLUSTERS_VARIABLE: &str = "E2E_BOUND_CLUSTERS";
const DEFAULT_CLUSTERS: usize = 100;
const CONCURRENT_CLIENTS: usize = 8;
/// The timeout of a step that involves every cluster.
const FLEET_TIMEOUT: Duration = Duration::from_secs(600);
const SHIRTS: &str = "/apis/shop.example/v1/namespaces/default/shirts";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const AUDIT_POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [\
    {level: Metadata, verbs: [watch], users: ['system:serviceaccount:default:shirts-provider']}]}";

fn cluster_name(index: usize) -> String {
    format!("shop-{index}")
}

/// Creates a cluster that binds the export and has the Shirt `one`. Returns its logical cluster and the Shirt's colour.
async fn create_consumer(root: &Client, index: usize) -> Result<(String, String)> {
    let (clusters, name) = (format!("/apis/{}/clusters", api::API_VERSION), cluster_name(index));
    root.post_json::<Value>(&clusters, &json!({"metadata": {"name": name}})).await?;
    let issued: Value = root.post_json(&format!("{clusters}/{name}/kubeconfig"), &json!({})).await?;
    let cluster: Value = root.get_json(&format!("{clusters}/{name}")).await?;
    let mut kubeconfig = from_yaml(text(&issued["status"]["kubeconfig"])?)?;
    let server = text(&kubeconfig["clusters"][0]["cluster"]["server"])?;
    let url = format!("{server}/clusters/{}", text(&cluster["status"]["logicalCluster"])?);
    kubeconfig["clusters"][0]["cluster"]["server"] = url.into();
    let consumer = client(&kubeconfig)?;
    let binding: Value = consumer.post_json("/apis/apis.kcp.io/v1alpha2/apibindings", &from_yaml(BINDING)?).await?;
    ensure!(binding["status"]["phase"] == "Bound", "the binding is not complete: {binding}");
    let (colour, private) = (format!("colour-{index}"), json!({"metadata": {"name": "private"}}));
    consumer.post_json::<Value>(SHIRTS, &json!({"metadata": {"name": "one"}, "spec": {"colour": colour}})).await?;
    consumer.post_json::<Value>(CONFIG_MAPS, &private).await?;
    consumer.post_json::<Value>("/api/v1/namespaces/default/secrets", &private).await?;
    Ok((consumer.cluster_name().to_string(), colour))
}

/// Lists a resource across all clusters with the controller's credential.
fn list(env: &TestEnv, resource: &str, group_version: &str) -> Result<Vec<Value>> {
    let kubectl = env.root_kubectl().with_kubeconfig(env.directory().join("provider.kubeconfig"));
    let url = kubectl.get("apiexport/shirts")?["status"]["virtualWorkspaces"][0]["url"].take();
    let (server, path) = (format!("--server={}/clusters/*", text(&url)?), format!("{group_version}/{resource}"));
    let mut list: Value = serde_json::from_str(&kubectl.output(&[&server, "get", "--raw", &path])?)?;
    Ok(serde_json::from_value(list["items"].take())?)
}

/// One field of each object, by its logical cluster. Fails if a cluster has several objects.
fn by_cluster(objects: &[Value], pointer: &str) -> Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for object in objects {
        let cluster = text(&object["metadata"]["annotations"]["kcp.io/cluster"])?;
        let value = object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        ensure!(values.insert(cluster.to_owned(), value.to_owned()).is_none(), "an unexpected object: {object}");
    }
    Ok(values)
}

fn client(kubeconfig: &Value) -> Result<Client> {
    let (cluster, user) = (&kubeconfig["clusters"][0]["cluster"], &kubeconfig["users"][0]["user"]);
    let decode = |value| anyhow::Ok(String::from_utf8(data_encoding::BASE64.decode(text(value)?.as_bytes())?)?);
    let (server, name) = text(&cluster["server"])?.split_once("/clusters/").context("the URL names no cluster")?;
    let mut options = HttpOptions::new(server, decode(&cluster["certificate-authority-data"])?);
    options.client_certificate = Some((decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?));
    Ok(Client::new(Arc::new(HttpTransport::new(options)?), name))
}

fn from_yaml(document: &str) -> Result<Value> {
    Ok(serde_json::from_str(&yaml::to_json(document.as_bytes()).map_err(anyhow::Error::msg)?)?)
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is not a string"))
}

mod long {
    use super::*;

    #[test]
    fn one_controller_reconciles_all_bound_clusters_through_one_watch() -> Result<()> {
        let count = std::env::var(CLUSTERS_VARIABLE).map_or(Ok(DEFAULT_CLUSTERS), |count| count.parse())?;
        let (artifacts, started) = (Artifacts::from_environment()?, Instant::now());
        let program = artifacts.program.with_file_name("shirts-provider");
        let mut env = TestEnv::without_server(artifacts, &[])?;
        let (policy, audit_log) = (env.directory().join("policy.yaml"), env.directory().join("audit.log"));
        std::fs::write(&policy, AUDIT_POLICY)?;
        let audit_flags =
            [format!("--audit-policy-file={}", policy.display()), format!("--audit-log-path={}", audit_log.display())];
        env.set_flags(&["--hibernate-after=5s", &audit_flags[0], &audit_flags[1]]);
        env.set_mode(Mode::InProcess)?;
        env.start()?;
        let root = env.root_kubectl();
        root.apply(EXPORT)?;
        let mut config = from_yaml(&std::fs::read_to_string(root.kubeconfig())?)?;
        let (runtime, admin) = (tokio::runtime::Runtime::new()?, config.clone());
        let create = |range: std::ops::Range<usize>| {
            runtime.block_on(async {
                let root = client(&admin)?;
                let creations = stream::iter(range).map(|index| create_consumer(&root, index));
                creations.buffer_unordered(CONCURRENT_CLIENTS).try_collect::<BTreeMap<_, _>>().await
            })
        };

        // The controller finds half of the clusters in its first list, and the others through its watch.
        let mut colours = create(0..count / 2)?;
        config["users"][0]["user"] = json!({"token": root.output(&["create", "token", "shirts-provider"])?.trim()});
        let kubeconfig = env.directory().join("provider.kubeconfig");
        std::fs::write(&kubeconfig, config.to_string())?;
        let controller = ProcessGuard::spawn(Command::new(program).env("KUBECONFIG", &kubeconfig));
        colours.extend(create(count / 2..count)?);
        let outsider = env.cluster("outsider", &[])?;
        outsider.apply(
            "{apiVersion: v1, kind: ConfigMap, metadata: {name: one, labels: {shop.example/managed: 'true'}}}",
        )?;
        let shirts = || list(&env, "shirts", "/apis/shop.example/v1");
        until("all Shirts to be labelled", FLEET_TIMEOUT, || {
            Ok(by_cluster(&shirts()?, "/status/labelled")? == colours)
        })?;
        eprintln!("{count} clusters were created, bound and reconciled after {:?}", started.elapsed());

        // Each cluster also has a Secret and an unlabelled ConfigMap.
        ensure!(by_cluster(&list(&env, "configmaps", "/api/v1")?, "/data/colour")? == colours, "wrong ConfigMaps");
        let error = list(&env, "secrets", "/api/v1").err().context("the provider can list Secrets")?;
        ensure!(error.to_string().contains("NotFound"), "{error}");
        let mut watches = 0;
        until("the watch in the audit log", FLEET_TIMEOUT, || {
            watches = std::fs::read_to_string(&audit_log)?.matches("\"ResponseStarted\"").count();
            Ok(watches > 0)
        })?;
        // kube renews its watch every five minutes.
        ensure!(watches as u64 <= 1 + started.elapsed().as_secs() / 280, "the controller has opened {watches} watches");

        let first = format!("cluster/{}", cluster_name(0));
        root.until(&first, |cluster| apimachinery::builtin::conditions::has_condition(cluster, "Hibernated"))?;
        let before = shirts()?;
        ensure!(before.len() == count, "the list omits hibernated clusters");
        root.apply(REVISION_2)?;
        let after = shirts()?;
        for field in ["/metadata/uid", "/metadata/resourceVersion", "/spec/colour", "/status/labelled"] {
            ensure!(by_cluster(&before, field)? == by_cluster(&after, field)?, "the revision has changed {field}");
        }
        ensure!(after.iter().all(|shirt| shirt["spec"]["size"] == "M"), "the new default is missing");
        until("all bindings to name the revision", FLEET_TIMEOUT, || {
            let bindings = list(&env, "apibindings", "/apis/apis.kcp.io/v1alpha2")?;
            let schemas = by_cluster(&bindings, "/status/boundResources/0/schema/name")?;
            Ok(schemas.len() == count && schemas.values().all(|name| name == "r2.shirts.shop.example"))
        })?;
        let consumer = env.kubectl(&cluster_name(0))?;
        consumer.run_ok(&["patch", "shirt/one", "--type=merge", "-p", r#"{"spec":{"colour":"blue","size":"L"}}"#])?;
        consumer.until("shirt/one", |shirt| shirt["status"]["labelled"] == "blue" && shirt["spec"]["size"] == "L")?;
        ensure!(root.names(&["nodeclaims"])?.is_empty(), "a cluster has requested a node");
        ensure!(across_clusters(&env, &["get", "shirts", "-A", "--no-headers"])?.lines().count() == count);
        drop(controller);
        env.teardown()
    }
}
