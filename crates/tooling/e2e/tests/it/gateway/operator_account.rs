//! The operator account: its methods on the socket, and the limits of its members and tokens.

use super::*;
use crate::copies::restores::{BackupDirectory, back_up};
use anyhow::ensure;
use api::account::OPERATOR_DID;
use atproto::Did;
use e2e::gateway::string;
use e2e::ingress::Site;
use e2e::{IMAGE, TestEnv, until};
use serde_json::json;

/// Calls the methods on a gateway's socket.
pub(super) struct Operator<'a>(pub(super) &'a GatewayEnv);

impl Operator<'_> {
    fn try_call(&self, method: &str, input: &Value) -> Result<(u16, Value)> {
        socket::try_call(&self.0.env.directory().join("state"), method, input)
    }

    pub(super) fn call(&self, method: &str, input: Value) -> Result<Value> {
        let (status, body) = self.try_call(method, &input)?;
        ensure!(status == 200, "{method} has returned {status}: {body}");
        Ok(body)
    }

    fn expect_error(&self, method: &str, input: Value, expected: &str) -> Result<()> {
        let (status, body) = self.try_call(method, &input)?;
        ensure!(
            status != 200 && string(&body["message"])?.contains(expected),
            "{method} has returned {status}: {body}"
        );
        Ok(())
    }

    /// Creates a cluster if it is missing, and returns a kubectl with a new kubeconfig.
    pub(super) fn cluster(&self, name: &str) -> Result<Kubectl> {
        until("a Ready cluster", WAIT_TIMEOUT, || {
            Ok(self.call("createCluster", json!({"name": name}))?["phase"] == "Ready")
        })?;
        self.0.kubectl(&string(&self.call("getKubeconfig", json!({"name": name}))?["kubeconfig"])?)
    }
}

fn expect_refusal(gateway: &GatewayEnv, credential: &Credential, method: &str, input: Value, text: &str) -> Result<()> {
    let response = gateway.try_call(credential, method, &input)?;
    let body = String::from_utf8_lossy(&response.body);
    ensure!(
        response.status.is_client_error() && body.contains(text),
        "{method} has returned {}: {body}",
        response.status
    );
    Ok(())
}

/// Signs a user in, and returns a credential that selects the operator account.
fn member_credential(gateway: &GatewayEnv) -> Result<Credential> {
    let Credential::Bearer(token) = gateway.device_login(&gateway.sign_in(HANDLE)?, HANDLE)? else { bail!("no token") };
    Ok(Credential::Bearer(::gateway::select_account(&token, Some(&Did::operator()))))
}

fn expect_no_access_to_root(kubectl: &Kubectl) -> Result<()> {
    let path = "/clusters/root/apis/tenancy.kcp.io/v1alpha1/workspaces";
    kubectl.run(&["get", "--raw", path])?.expect_error("You must be logged in").map(drop)
}

#[test]
fn no_short_names_also_holds_for_the_operator_account() -> Result<()> {
    let gateway = GatewayEnv::connect(TestEnv::simulated(&["--no-short-names"])?)?;
    let kubectl = Operator(&gateway).cluster("shop")?;
    let annotations = json!({
        api::short_names::REQUEST_ANNOTATION: "store",
        api::short_names::REQUEST_CLUSTER_ANNOTATION: "shop",
    });
    let backend = json!({"service": {"name": "shop", "port": {"number": 80}}});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": "shop", "annotations": annotations}, "spec": {"defaultBackend": backend}});
    kubectl.apply(&ingress.to_string())?;
    crate::renting::wait_for_event(&kubectl, "ShortNameRefused", "gives out no short names")?;
    gateway.env.teardown()
}

#[test]
fn the_operator_has_its_clusters_in_root_without_limits() -> Result<()> {
    let gateway = GatewayEnv::connect(TestEnv::simulated(&["--usage-interval=1s"])?)?;
    let operator = Operator(&gateway);
    let root = gateway.env.root_kubectl();
    let shop = json!({"name": "shop"});
    let kubectl = operator.cluster("shop")?;
    let cluster = operator.call("getCluster", shop.clone())?["cluster"].take();
    assert_eq!(cluster["status"]["url"], root.get("cluster/shop")?["status"]["url"]);
    let user: Value = serde_json::from_str(&kubectl.output(&["auth", "whoami", "-o=json"])?)?;
    assert_eq!(user["status"]["userInfo"]["username"], "admin");
    assert!(user["status"]["userInfo"]["groups"].to_string().contains("system:masters"), "{user}");
    expect_no_access_to_root(&kubectl)?;

    kubectl.run_ok(&["run", "web", "--image", IMAGE, "--", "sleep", "3600"])?;
    kubectl.wait(&["pod/web"], "--for=condition=Ready")?;
    let session = operator.call("getSession", json!({}))?;
    assert_eq!((&session["name"], &session["limits"]), (&json!("operator"), &json!({})));
    assert_eq!((&session["usage"]["clusters"], &session["usage"]["nodes"]), (&json!(1), &json!(1)));
    until("the node time and the traffic", WAIT_TIMEOUT, || {
        let usage = operator.call("getUsage", json!({}))?;
        Ok(usage["nodes"][0]["cluster"] == "shop" && usage["clusters"][0]["cluster"] == "shop")
    })?;

    let week = operator.call("getKubeconfig", json!({"name": "shop", "ttlSeconds": 7 * 86_400}))?;
    assert_eq!(operator.call("listKubeconfigs", shop.clone())?["kubeconfigs"][1]["serial"], week["serial"]);
    operator.call("revokeKubeconfig", json!({"name": "shop", "serial": week["serial"]}))?;
    expect_revoked(&gateway.kubectl(&string(&week["kubeconfig"])?)?)?;
    expect_accepted(&kubectl)?;

    operator.cluster("large")?;
    let large = json!({"name": "large", "spec": {"nodes": {"cpus": 64, "cloud": true}}});
    assert!(string(&operator.call("updateCluster", large)?["warnings"][0])?.contains("no cloud account"));
    assert_eq!(
        operator.call("forkCluster", json!({"source": "large", "name": "copy"}))?["cluster"]["spec"]["nodes"]["cpus"],
        64
    );
    operator.call("updateAccessPolicy", json!({"privatePreviews": true}))?;
    let preview = operator.call("createTemporaryCluster", json!({"expiresAfterSeconds": 600}))?["cluster"].take();
    assert!(test_support::from_value::<api::Cluster>(preview)?.is_private());

    root.apply(
        &json!({"apiVersion": "tenancy.kcp.io/v1alpha1", "kind": "Workspace", "metadata": {"name": "team"}})
            .to_string(),
    )?;
    let team = operator.call("getWorkspaceKubeconfig", json!({"path": "root:team"}))?;
    gateway.kubectl(&string(&team["kubeconfig"])?)?.run_ok(&["get", "clusters"])?;
    for (method, input, expected) in [
        ("getWorkspaceKubeconfig", json!({}), "use admin.kubeconfig"),
        ("getWorkspaceKubeconfig", json!({"path": "root"}), "use admin.kubeconfig"),
        (
            "updateCluster",
            json!({"name": "shop", "spec": {"nodes": {"provider": "market"}}}),
            "need an atproto account",
        ),
        ("listVms", json!({}), "need an atproto account"),
        ("updateAccount", json!({"subject": OPERATOR_DID, "suspended": true}), "cannot be suspended"),
        ("createInvitation", json!({"role": "view"}), "--allow-account HANDLE"),
    ] {
        operator.expect_error(method, input, expected)?;
    }
    assert_eq!(gateway.request_sign_in(&json!({"handle": OPERATOR_DID}))?.status, 400);

    for method in ["revokeIdentity", "revokeAllAccess"] {
        let kubectl = operator.cluster("shop")?;
        expect_accepted(&kubectl)?;
        operator.call(method, json!({}))?;
        expect_revoked(&kubectl)?;
    }
    expect_accepted(&operator.cluster("shop")?)?;
    expect_accepted(&root)?;
    gateway.env.run(&["cluster", "delete", "shop", "--yes"])?;
    gateway.env.teardown()
}

#[test]
fn the_members_and_tokens_of_the_operator_account_reach_only_its_clusters() -> Result<()> {
    let network = local_network()?;
    let user = User::create(&network, HANDLE)?;
    User::create(&network, "stranger.test")?;
    let gateway = GatewayEnv::simulated(&network, &[&format!("--allow-account={HANDLE}")])?;
    let operator = Operator(&gateway);
    let shop = json!({"name": "shop"});
    operator.cluster("shop")?;
    operator.cluster("large")?;
    operator.call("updateCluster", json!({"name": "large", "spec": {"nodes": {"cpus": 64}}}))?;
    operator.expect_error(
        "addMember",
        json!({"member": "stranger.test", "role": "view"}),
        "--allow-account stranger.test",
    )?;

    operator.call("addMember", json!({"member": HANDLE, "role": "view"}))?;
    let member = member_credential(&gateway)?;
    assert_eq!(gateway.call(&member, "listMemberships", &json!({}))?["memberships"][0]["name"], "operator");
    let viewer = gateway.kubectl(&string(&gateway.call(&member, "getKubeconfig", &shop)?["kubeconfig"])?)?;
    expect_accepted(&viewer)?;
    viewer.run(&["get", "secrets"])?.expect_error("Forbidden")?;

    operator.call("addMember", json!({"member": HANDLE, "role": "admin"}))?;
    let (admin, _) = gateway.cluster(&member, "shop")?;
    admin.run_ok(&["create", "serviceaccount", "robot"])?;
    let robot =
        crate::copies::with_user(&admin, json!({"token": admin.output(&["create", "token", "robot"])?.trim()}))?;
    robot.run_ok(&["auth", "whoami"])?;
    expect_no_access_to_root(&admin)?;
    let nodes = |nodes: Value| json!({"name": "shop", "spec": {"nodes": nodes}});
    for (method, input, expected) in [
        ("updateCluster", nodes(json!({"cpus": 64})), "at most 4"),
        ("updateCluster", nodes(json!({"cloud": true})), "no cloud nodes"),
        ("forkCluster", json!({"source": "large", "name": "copy"}), "only the operator can fork"),
        ("getKubeconfig", json!({"name": "shop", "ttlSeconds": 86_401}), "to 86400"),
        ("getWorkspaceKubeconfig", json!({"path": "root:team"}), "no member may"),
        ("listAccounts", json!({}), "session of an operator"),
        ("listBackups", json!({"all": true}), "only the operator account"),
        ("purgeCluster", json!({"name": "shop", "subject": user.did}), "only the operator account"),
        ("restoreCluster", json!({"source": "shop", "sourceWorkspace": "root"}), "only the operator account"),
    ] {
        expect_refusal(&gateway, &member, method, input, expected)?;
    }
    assert_eq!(gateway.get(&member, "/k8s/shop/clusters/root/api/v1/secrets")?.status, 403);

    let rights = json!({"name": "ci", "actions": ["test"], "clusters": ["ci-*"]});
    let token = Credential::Bearer(string(&operator.call("createToken", rights)?["token"])?);
    assert_eq!(gateway.call(&token, "getSession", &json!({}))?["operator"], Value::Null);
    let test_cluster = json!({"name": "ci-1", "expiresAfterSeconds": 600});
    gateway.call(&token, "createTemporaryCluster", &test_cluster)?;
    let tester = gateway.kubectl(&string(&gateway.call(&token, "getKubeconfig", &test_cluster)?["kubeconfig"])?)?;
    expect_accepted(&tester)?;
    expect_no_access_to_root(&tester)?;
    let too_large = json!({"expiresAfterSeconds": 600, "spec": {"nodes": {"cpus": 64}}});
    for (method, input, expected) in [
        ("createTemporaryCluster", too_large, "at most 4"),
        ("getCluster", shop.clone(), "does not cover"),
        ("getWorkspaceKubeconfig", json!({"path": "root:team"}), "no token may"),
        ("listAccounts", json!({}), "session of an operator"),
        ("listBackups", json!({"all": true}), "no token may"),
    ] {
        expect_refusal(&gateway, &token, method, input, expected)?;
    }

    let script = "mkdir -p /www; echo hello > /www/index.html; httpd -f -p 80 -h /www";
    admin.run_ok(&["run", "web", "--image", IMAGE, "--port=80", "--expose", "--", "sh", "-c", script])?;
    admin.run_ok(&["create", "ingress", "web", "--default-backend=web:80"])?;
    let site = Site::of_cluster(&operator.call("getCluster", shop.clone())?["cluster"])?;
    site.wait_for("/", 200, "hello")?;
    operator.call("updateClusterAccess", json!({"cluster": "shop", "access": "private"}))?;
    site.wait_for("/", 401, "")?;
    let visit = json!({"cluster": "shop"});
    for issued in [gateway.call(&member, "createVisitToken", &visit)?, operator.call("createVisitToken", visit)?] {
        site.expect_with_secret(&string(&issued["token"])?, "hello")?;
    }

    operator.call("removeMember", json!({"member": HANDLE}))?;
    expect_revoked(&admin)?;
    robot.run(&["auth", "whoami"])?.expect_error("You must be logged in")?;
    operator.call("revokeAllAccess", json!({}))?;
    expect_revoked(&tester)?;
    assert_eq!(gateway.outcome(&token, "getSession", &json!({}))?, "401 Unauthorized");
    gateway.env.run(&["cluster", "delete", "shop", "--yes"])?;
    gateway.env.teardown()
}

#[test]
fn only_the_operator_account_uses_the_backups_of_other_accounts() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let (network, gateway, user) = open_gateway(Mode::InProcess, &[&backups.flag(), "--operator-account=helper.test"])?;
    let operator = Operator(&gateway);
    gateway.cluster(&user.tokens(), "shop")?.0.run_ok(&["create", "configmap", "orders"])?;
    back_up(&gateway.env)?;

    let all = operator.call("listBackups", json!({"all": true}))?;
    let workspace = &all["backups"][0]["workspace"];
    assert_eq!(all["accounts"], json!([{"id": workspace, "did": user.did, "handle": HANDLE}]));
    assert_eq!(operator.call("listBackups", json!({}))?["backups"], json!([]));
    let restored = operator.call("restoreCluster", json!({"subject": HANDLE, "source": "shop", "name": "again"}))?;
    assert_eq!((&restored["phase"], &restored["copy"]), (&json!("Ready"), &json!(true)));
    gateway.cluster(&user.tokens(), "again")?.0.get("configmap/orders")?;
    let moved = operator.call("restoreCluster", json!({"source": "shop", "sourceWorkspace": workspace}))?;
    assert_eq!((&moved["copy"], &moved["replaced"]), (&json!(true), &json!(false)));
    operator.cluster("shop")?.get("configmap/orders")?;

    User::create(&network, "helper.test")?;
    let helper = gateway.sign_in("helper.test")?;
    let public_copy = json!({"subject": user.did, "source": "shop", "name": "leak", "access": "public"});
    expect_refusal(&gateway, &helper, "restoreCluster", public_copy, "only the operator account")?;
    for (credential, input, expected) in [
        (&helper, json!({"sourceWorkspace": workspace}), "only the operator account"),
        (&helper, json!({"all": true}), "only the operator account"),
        (&helper, json!({"subject": OPERATOR_DID}), "only the operator account"),
        (&gateway.sign_in(HANDLE)?, json!({"subject": "helper.test"}), "only the operator account"),
        (&user.tokens(), json!({"all": true}), "only the operator account"),
    ] {
        expect_refusal(&gateway, credential, "listBackups", input, expected)?;
    }
    operator.call("updateAccount", json!({"subject": user.did, "suspended": true}))?;
    operator.expect_error("restoreCluster", json!({"subject": HANDLE, "source": "shop", "name": "third"}), "--from")?;
    gateway.env.teardown()
}
