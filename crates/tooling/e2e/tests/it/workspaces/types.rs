//! Tests WorkspaceTypes: their rules, initializers and default APIBindings.

use super::*;
use e2e::Mode;
use e2e::gateway::string;

fn workspace_type(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "tenancy.kcp.io/v1alpha1", "kind": "WorkspaceType", "metadata": {"name": name}, "spec": spec})
}

fn typed(name: &str, type_name: &str) -> Value {
    workspace(name, json!({"type": {"name": type_name}}))
}

fn in_root(name: &str) -> Value {
    json!({"name": name, "path": "root"})
}

#[test]
fn types_set_defaults_and_limit_where_and_by_whom_they_are_used() -> Result<()> {
    let env = start(Mode::InProcess, &[])?;
    let root = env.root_kubectl();
    let types = [
        (
            "company",
            json!({"defaultChildWorkspaceType": {"name": "squad"}, "limitAllowedChildren": {"types": [in_root("unit")]}}),
        ),
        (
            "unit",
            json!({"additionalWorkspaceLabels": {"tier": "unit", "billed": "true"}, "extend": {"with": [{"name": "squad"}]},
            "limitAllowedParents": {"types": [in_root("company")]}}),
        ),
        (
            "squad",
            json!({"additionalWorkspaceLabels": {"tier": "squad"}, "extend": {"with": [{"name": "unit"}]},
            "limitAllowedChildren": {"none": true}}),
        ),
    ];
    root.apply(&types.map(|(name, spec)| workspace_type(name, spec).to_string()).join("\n"))?;
    refused(&root, &workspace_type("x", json!({"terminator": true})), "does not support the field")?;
    refused(&root, &workspace_type("x", json!({"defaultAPIBindingLifecycle": "Maintain"})), "only InitializeOnly")?;
    refused(&root, &typed("x", "squad"), "root:unit allows only root:company as the type of its parent")?;
    create(&root, &typed("acme", "company"))?;

    let admin = administrator(&env, "root:acme")?;
    let child = workspace("web", json!({}));
    let unusable = "does not exist, or the user lacks the verb \"use\"";
    refused(&admin, &child, unusable)?;
    refused(&admin, &typed("web", "missing"), unusable)?;
    // In root, the administrator of another workspace is known only by the group of that workspace.
    let group = format!("system:cluster:{}", string(&root.get("workspace/acme")?["spec"]["cluster"])?);
    grant(&root, "use", &group, json!([tenancy_rule("use", "workspacetypes")]))?;
    let created = create(&admin, &child)?;
    ensure!(created["spec"]["type"] == in_root("squad"), "{created}");
    ensure!(created["metadata"]["labels"] == json!({"tier": "squad", "billed": "true"}), "{created}");
    refused(&admin, &typed("x", "universal"), "root:company allows only root:unit as the type of a child")?;
    refused(&at(&admin, "root:acme:web")?, &typed("x", "universal"), "root:squad allows none")?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_workspace_is_ready_when_each_initializer_has_removed_itself() -> Result<()> {
        let env = start(Mode::InProcess, &[])?;
        let root = env.root_kubectl();
        let org = create_at(&root, "root:org")?;
        create(&root, &workspace_type("base", json!({"initializer": true})))?;
        let seeded = workspace_type("seeded", json!({"initializer": true, "extend": {"with": [{"name": "base"}]}}));
        let url = string(&create(&org, &seeded)?["status"]["virtualWorkspaces"][0]["url"])?;
        let controller = service_account(&org, "controller")?;
        let everywhere = at_url(&controller, &format!("{url}/clusters/*"))?;
        everywhere.run(&["get", "--raw", "/apis"])?.expect_error("cannot initialize")?;
        let user = "system:serviceaccount:default:controller";
        grant(&org, "initialize", user, json!([tenancy_rule("initialize", "workspacetypes")]))?;

        let ready = string(&create(&org, &workspace("ready", json!({})))?["spec"]["cluster"])?;
        let created = create(&org, &typed("new", "seeded"))?;
        ensure!(created["status"]["phase"] == "Initializing", "{created}");
        ensure!(created["status"]["initializers"] == json!(["root:org:seeded", "root:base"]), "{created}");
        let (name, admin) =
            (string(&created["spec"]["cluster"])?, at(&administrator(&env, "root:org")?, "root:org:new")?);
        admin.run(&["get", "--raw", "/api"])?.expect_error("waiting for its initializers")?;
        let waiting = everywhere.list(&["logicalclusters"])?;
        ensure!(waiting.len() == 1 && waiting[0]["metadata"]["annotations"]["kcp.io/cluster"] == *name, "{waiting:?}");
        everywhere.run(&["get", "secrets"])?.expect_error("only list and watch logicalclusters")?;
        let watch = everywhere.stream(&["get", "logicalclusters", "--watch", "--output-watch-events"])?;
        watch.wait_for_output("ADDED", WAIT_TIMEOUT)?;

        let get_secrets = |name: &str| {
            at_url(&controller, &format!("{url}/clusters/{name}"))?.run(&["get", "--raw", "/api/v1/secrets"])
        };
        get_secrets(&ready)?.expect_error("waits for root:org:seeded")?;
        let inside = at_url(&controller, &format!("{url}/clusters/{name}"))?;
        inside.run_ok(&["create", "configmap", "seed"])?;
        let leave = |kubectl: &Kubectl, initializers: Value| {
            let patch = json!({"status": {"initializers": initializers}}).to_string();
            kubectl.run(&["patch", "logicalcluster/cluster", "--subresource=status", "--type=merge", "-p", &patch])
        };
        leave(&inside, json!([]))?.expect_error("only the initializer root:base itself")?;
        leave(&inside, json!(["root:base"]))?.ok()?;
        watch.wait_for_output("DELETED", WAIT_TIMEOUT)?;
        get_secrets(&name)?.expect_error("waits for root:org:seeded")?;
        ensure!(org.get("workspace/new")?["status"]["phase"] == "Initializing");
        leave(&at(&root, "root:org:new")?, json!([]))?.ok()?;
        ensure!(org.get("workspace/new")?["status"]["phase"] == "Ready");
        admin.get("configmap/seed")?;
        drop(watch);
        env.teardown()
    }

    #[test]
    fn a_new_workspace_serves_its_default_bindings_at_once() -> Result<()> {
        let env = start(Mode::InProcess, &[])?;
        let root = env.root_kubectl();
        create_at(&root, "root:org")?;
        let provider = administrator(&env, "root:org")?;
        let schema = json!({"apiVersion": "apis.kcp.io/v1alpha1", "kind": "APIResourceSchema",
            "metadata": {"name": "v1.widgets.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"type": "object"}}]}});
        let export = json!({"apiVersion": "apis.kcp.io/v1alpha2", "kind": "APIExport", "metadata": {"name": "widgets"},
            "spec": {"resources": [{"name": "widgets", "group": "example.com", "schema": "v1.widgets.example.com",
            "storage": {"crd": {}}}]}});
        let bound = workspace_type("bound", json!({"defaultAPIBindings": [{"export": "widgets"}]}));
        provider.apply(&format!("{schema}\n{export}\n{bound}"))?;
        ensure!(create(&provider, &typed("app", "bound"))?["status"]["phase"] == "Ready");
        let app = at(&provider, "root:org:app")?;
        create(&app, &json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}}))?;
        let bindings = app.list(&["apibindings"])?;
        ensure!(bindings.len() == 1 && bindings[0]["status"]["phase"] == "Bound", "{bindings:?}");

        // A type is no way around the verb `bind`.
        create_at(&root, "root:other")?;
        let other = administrator(&env, "root:other")?;
        create(
            &other,
            &workspace_type("bound", json!({"defaultAPIBindings": [{"path": "root:org", "export": "widgets"}]})),
        )?;
        refused(&other, &typed("app", "bound"), "cannot bind")?;
        ensure!(other.names(&["workspaces"])?.is_empty());
        root.run_ok(&["delete", "workspace/org"])?;
        env.teardown()
    }
}
