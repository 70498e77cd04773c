//! Tests nested workspaces with kubectl: paths, authorization, deletion and limits.
//!
//! A *workspace* is an isolated API at a path such as `root:a:b`. One directly below `root` is an *account*, and
//! everything below it belongs to that account. The *operator* is the administrator of `root`.

mod accounts;
mod mounts;
mod types;

use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

const WORKSPACES: &str = "/apis/tenancy.kcp.io/v1alpha1/workspaces";
const NO_ACCESS: &str = "the workspace does not exist, or the credential may not access it";

fn start(mode: Mode, flags: &[&str]) -> Result<TestEnv> {
    TestEnv::with_mode(mode, flags)
}

fn with_new_kubeconfig(kubectl: &Kubectl, text: &str) -> Result<Kubectl> {
    static FILES: AtomicUsize = AtomicUsize::new(0);
    let file = kubectl.kubeconfig().with_file_name(format!("kubeconfig-{}", FILES.fetch_add(1, Ordering::Relaxed)));
    fs::write(&file, text)?;
    Ok(kubectl.with_kubeconfig(file))
}

/// Returns a kubectl with an edited copy of the kubeconfig.
fn edited(kubectl: &Kubectl, edit: impl FnOnce(&mut Value)) -> Result<Kubectl> {
    let mut config = read_kubeconfig(kubectl)?;
    edit(&mut config);
    with_new_kubeconfig(kubectl, &config.to_string())
}

fn read_kubeconfig(kubectl: &Kubectl) -> Result<Value> {
    match serde_json::from_slice(&fs::read(kubectl.kubeconfig())?) {
        Ok(config) => Ok(config),
        Err(_) => Ok(serde_json::from_str(&kubectl.output(&["config", "view", "--raw", "-o=json"])?)?),
    }
}

/// The URL of the server, without a path.
pub(crate) fn origin(kubectl: &Kubectl) -> Result<String> {
    let config = read_kubeconfig(kubectl)?;
    let url = config["clusters"][0]["cluster"]["server"].as_str().context("the kubeconfig has no server")?;
    Ok(url.split('/').take(3).collect::<Vec<_>>().join("/"))
}

/// Uses the same credential for another workspace, as `kubectl ws` does.
pub(crate) fn at(kubectl: &Kubectl, path: &str) -> Result<Kubectl> {
    at_url(kubectl, &format!("{}/clusters/{path}", origin(kubectl)?))
}

fn at_url(kubectl: &Kubectl, url: &str) -> Result<Kubectl> {
    edited(kubectl, |config| config["clusters"][0]["cluster"]["server"] = url.into())
}

/// Creates a ServiceAccount in the namespace `default`, and returns a kubectl with its token.
fn service_account(admin: &Kubectl, name: &str) -> Result<Kubectl> {
    admin.run_ok(&["create", "serviceaccount", name])?;
    let token = admin.output(&["create", "token", name])?;
    edited(admin, |config| config["users"][0]["user"] = json!({"token": token.trim()}))
}

/// Binds a new ClusterRole with these rules to a user, or to the group of a workspace.
fn grant(admin: &Kubectl, name: &str, user: &str, rules: Value) -> Result<()> {
    let (api_version, metadata) = ("rbac.authorization.k8s.io/v1", json!({"name": name}));
    let role = json!({"apiVersion": api_version, "kind": "ClusterRole", "metadata": metadata, "rules": rules});
    let binding = json!({"apiVersion": api_version, "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"kind": if user.starts_with("system:cluster:") { "Group" } else { "User" }, "name": user}]});
    admin.apply(&format!("{role}\n{binding}"))
}

fn tenancy_rule(verb: &str, resource: &str) -> Value {
    json!({"apiGroups": ["tenancy.kcp.io"], "resources": [resource], "verbs": [verb]})
}

pub(crate) fn workspace(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "tenancy.kcp.io/v1alpha1", "kind": "Workspace", "metadata": {"name": name}, "spec": spec})
}

fn cluster(name: &str) -> Value {
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Cluster", "metadata": {"name": name}})
}

/// Creates an object, and returns the server's response.
pub(crate) fn create(kubectl: &Kubectl, object: &Value) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.run_with(&["create", "-o=json", "-f-"], object.to_string())?.ok()?)?)
}

fn refused(kubectl: &Kubectl, object: &Value, message: &str) -> Result<()> {
    kubectl.run_with(&["create", "-f-"], object.to_string())?.expect_error(message).map(drop)
}

/// Creates a Workspace in the last but one workspace of `path`, and returns a kubectl for it.
pub(crate) fn create_at(kubectl: &Kubectl, path: &str) -> Result<Kubectl> {
    let (parent, name) = path.rsplit_once(':').context("the path has no parent")?;
    at(kubectl, parent)?
        .run_with(&["create", "--raw", WORKSPACES, "-f-"], workspace(name, json!({})).to_string())?
        .ok()?;
    at(kubectl, path)
}

/// Creates a Cluster in the workspace at `path`, and returns a kubectl with the cluster's own credential.
pub(crate) fn create_cluster(kubectl: &Kubectl, path: &str, name: &str) -> Result<Kubectl> {
    let (kubectl, url) = (&at(kubectl, path)?, "/apis/socialweb.computer/v1alpha1/clusters");
    kubectl.run_with(&["create", "--raw", url, "-f-"], cluster(name).to_string())?.ok()?;
    let response = kubectl.run_with(&["create", "--raw", &format!("{url}/{name}/kubeconfig"), "-f-"], "{}")?.ok()?;
    let response: Value = serde_json::from_str(&response)?;
    with_new_kubeconfig(kubectl, response["status"]["kubeconfig"].as_str().context("there is no kubeconfig")?)
}

/// Runs `workspace kubeconfig`.
fn administrator(env: &TestEnv, path: &str) -> Result<Kubectl> {
    let file = env.directory().join(path.replace(':', "-"));
    env.run(&["workspace", "kubeconfig", path, "--file", &file.to_string_lossy()])?;
    Ok(env.root_kubectl().with_kubeconfig(file))
}

fn get_raw(kubectl: &Kubectl, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.output(&["get", "--raw", path])?)?)
}

#[test]
fn a_credential_is_valid_below_its_workspace_and_reveals_no_other_path() -> Result<()> {
    let env = start(Mode::InProcess, &[])?;
    let root = env.root_kubectl();
    for path in ["root:a", "root:a:b", "root:a:b:c", "root:a:bb", "root:other"] {
        create_at(&root, path)?;
    }
    let admin = administrator(&env, "root:a:b")?;
    at(&admin, "root:a:b:c")?.run_ok(&["create", "configmap", "below"])?;
    let home = get_raw(&at(&admin, "root")?, &format!("{WORKSPACES}/~"))?;
    ensure!(home["spec"]["URL"] == *format!("{}/clusters/root:a:b", origin(&root)?), "{home}");
    let robot = service_account(&admin, "robot")?;
    let below = at(&admin, "root:a:b:c")?;
    for kubectl in [&admin, &below] {
        let subject = "--serviceaccount=default:robot";
        kubectl.run_ok(&["create", "clusterrolebinding", "robot", "--clusterrole=cluster-admin", subject])?;
    }
    robot.run_ok(&["get", "secrets"])?;
    let denial = |kubectl: &Kubectl, path: &str| {
        at(kubectl, path)?.run(&["get", "--raw", "/api/v1/secrets"])?.expect_error(NO_ACCESS)
    };
    for path in ["root", "root:a", "root:a:bb", "root:other"] {
        ensure!(denial(&admin, path)? == denial(&admin, "root:missing")?, "{path}");
    }
    ensure!(denial(&robot, "root:a:b:c")? == denial(&robot, "root:a:b:missing")?);

    // Users of root: the creator administers a workspace, and others need the verb `access` and RBAC rules there.
    let as_user = |name: &str| edited(&root, |config| config["users"][0]["user"]["as"] = name.into());
    let (alice, bob) = (as_user("alice")?, as_user("bob")?);
    grant(&root, "creators", "alice", json!([tenancy_rule("create", "workspaces")]))?;
    let own = create_at(&alice, "root:alice")?;
    create_at(&alice, "root:alice:project")?.run_ok(&["create", "configmap", "mine"])?;
    denial(&alice, "root:a")?;
    grant(&own, "read", "bob", json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": ["list"]}]))?;
    denial(&bob, "root:alice")?;
    grant(&own, "access", "bob", json!([{"nonResourceURLs": ["/"], "verbs": ["access"]}]))?;
    at(&bob, "root:alice")?.run_ok(&["get", "secrets"])?;
    at(&bob, "root:alice")?.run(&["get", "configmaps"])?.expect_error(r#"User "bob" cannot list"#)?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn workspaces_nest_and_are_deleted_with_their_parent_across_a_crash() -> Result<()> {
        let env = start(Mode::ChildProcess, &[])?;
        let root = env.root_kubectl();
        let org = create_at(&root, "root:org")?;
        // This is the body that `kubectl ws create` sends.
        let mut request = workspace("team", json!({"type": {"name": ""}}));
        (request["metadata"]["creationTimestamp"], request["status"]) = (Value::Null, json!({}));
        let created = create(&org, &request)?;
        let url = format!("{}/clusters/root:org:team", origin(&root)?);
        ensure!(created["status"]["phase"] == "Ready" && created["spec"]["URL"] == *url, "{created}");
        ensure!(created["spec"]["type"] == json!({"name": "universal", "path": "root"}), "{created}");
        org.wait(&["workspace/team"], "--for=condition=Ready")?;

        let team = at_url(&root, &url)?;
        team.run_ok(&["create", "configmap", "settings"])?;
        let by_name = at(&root, created["spec"]["cluster"].as_str().context("no logical cluster")?)?;
        by_name.get("configmap/settings")?;
        org.run(&["get", "configmap/settings"])?.expect_error("NotFound")?;
        let singleton = team.get("logicalcluster/cluster")?;
        ensure!(singleton["metadata"]["annotations"]["kcp.io/path"] == "root:org:team", "{singleton}");
        team.run(&["delete", "logicalcluster/cluster"])?.expect_error("MethodNotAllowed")?;
        until("the LogicalCluster of root", WAIT_TIMEOUT, || Ok(root.names(&["logicalclusters"])?.len() == 1))?;
        org.run(&["patch", "workspace/team", "--type=merge", r#"-p={"spec":{"type":{"name":"team"}}}"#])?
            .expect_error("field is immutable")?;
        refused(&org, &workspace("placed", json!({"location": {"selector": {}}})), "does not support the field")?;

        let mut path = "root:org:team".to_owned();
        for _ in 3..=8 {
            path.push_str(":deep");
            create_at(&root, &path)?;
        }
        refused(&at(&root, &path)?, &workspace("deep", json!({})), "at most 8 levels")?;
        let inner = create_cluster(&root, &path, "ci")?;
        at(&inner, &format!("{path}:ci:clusters"))?.run_ok(&["create", "configmap", "inner"])?;
        at(&root, &path)?.wait(&["cluster/ci"], "--for=condition=Ready")?;
        let status: Value = serde_json::from_str(&env.run(&["admin", "status", "-o", "json"])?)?;
        ensure!(status["clusters"] == 1, "{status}");

        // A user's finalizer on a descendant does not block the deletion.
        org.run_ok(&[
            "patch",
            "workspace/team",
            "--type=merge",
            r#"-p={"metadata":{"finalizers":["example.com/x"]}}"#,
        ])?;
        root.run_ok(&["delete", "workspace/org", "--wait=false"])?;
        env.crash();
        env.start()?;
        let root = env.root_kubectl();
        until("the deletion", WAIT_TIMEOUT, || Ok(root.names(&["workspaces"])?.is_empty()))?;
        let inner = at_url(&inner, &origin(&root)?)?;
        inner.run(&["get", "--raw", "/api/v1/configmaps"])?.expect_error("You must be logged in")?;
        create_at(&root, "root:org")?;
        ensure!(create_at(&root, "root:org:team")?.names(&["configmap/settings", "--ignore-not-found"])?.is_empty());
        env.teardown()
    }
}
