//! Calls every authenticated route of the gateway as a stranger, with each role, as a removed member, and with a token
//! of each scope.

use crate::remote_cli::Fixture;
use ::gateway::{ROUTES, Route};
use anyhow::{Context, Result};
use atproto::http::Request;
use e2e::Mode;
use e2e::gateway::{Credential, GatewayEnv, outcome, send, string};
use http::Method;
use serde_json::{Value, json};

const ROLES: [&str; 3] = ["view", "edit", "admin"];

/// The role that a member needs to call a route.
#[derive(Clone, Copy, PartialEq)]
enum Needs {
    /// Nothing. It acts on the caller's own account.
    Personal,
    /// The role in the cluster that the call names.
    Cluster(&'static str),
    /// The role in some cluster. The output omits the others.
    AnyCluster(&'static str),
    /// The role in the whole account.
    Account(&'static str),
    /// Any role in the whole account, or `edit` in a cluster.
    Registry,
    /// No role is enough.
    Owner,
}

/// The actions of which a token needs one to call a route. `None` means that the route accepts no token.
const NO_TOKEN: Option<&str> = None;
const ANY_TOKEN: Option<&str> = Some("read");

/// A new route must be added to a row. Routes that end a cluster or a session come last.
const ROWS: &[(Needs, Option<&str>, &str)] = &[
    (Needs::AnyCluster("view"), ANY_TOKEN, "listClusters listClusterDetails"),
    (Needs::AnyCluster("view"), NO_TOKEN, "listClusterHealth subscribeClusters listMembers"),
    (Needs::Cluster("view"), ANY_TOKEN, "getCluster getRollout listApps getApp getAppLogs getAppCommand"),
    (Needs::Cluster("view"), Some("test"), "getKubeconfig listKubeconfigs revokeKubeconfig"),
    (Needs::Cluster("view"), NO_TOKEN, "getJob getNodeHistory"),
    (Needs::Cluster("view"), NO_TOKEN, "getRequests /k8s/"),
    (Needs::Cluster("edit"), Some("deploy"), "deployImage deployProject rollbackApp startAppCommand stopAppCommand"),
    (Needs::Cluster("edit"), Some("delete"), "deleteApp"),
    (Needs::Cluster("edit"), NO_TOKEN, "createCluster controlPlaneUp sleepCluster execPod"),
    (Needs::Cluster("edit"), Some("test"), "wakeCluster"),
    (Needs::Cluster("edit"), NO_TOKEN, "kubectlApplyServerSide applyManifests updateObject patchObject deleteObject"),
    (Needs::Cluster("edit"), NO_TOKEN, "listSecrets getSecret getSecretHistory putSecret rollbackSecret"),
    (Needs::Cluster("edit"), NO_TOKEN, "deleteSecret undeleteSecret parseManifest"),
    (Needs::Cluster("admin"), NO_TOKEN, "destroySecret purgeSecret updateCluster exportCluster addMember removeMember"),
    (Needs::Cluster("admin"), NO_TOKEN, "createExportLink"),
    (Needs::AnyCluster("view"), ANY_TOKEN, "getAccessPolicy"),
    (Needs::Cluster("view"), NO_TOKEN, "getClusterAccess"),
    (Needs::Cluster("view"), Some("deploy test"), "createVisitToken"),
    (Needs::Cluster("admin"), NO_TOKEN, "updateClusterAccess createAccessCredential revokeAccessCredential"),
    (Needs::Account("admin"), NO_TOKEN, "updateAccessPolicy"),
    (Needs::Cluster("admin"), NO_TOKEN, "createInvitation"),
    (Needs::AnyCluster("admin"), NO_TOKEN, "listInvitations revokeInvitation"),
    (Needs::Registry, Some("push"), "listImages"),
    (Needs::Account("view"), NO_TOKEN, "getUsage listBackups"),
    (Needs::Account("edit"), NO_TOKEN, "forkCluster"),
    (Needs::Account("edit"), Some("test"), "createTemporaryCluster"),
    (Needs::Account("admin"), NO_TOKEN, "importCluster restoreCluster purgeCluster deleteImage setImageRetention"),
    (Needs::Account("admin"), NO_TOKEN, "createToken listTokens revokeToken getWebhook putWebhook deleteWebhook"),
    (Needs::Owner, NO_TOKEN, "getWorkspaceKubeconfig"),
    (Needs::Cluster("admin"), NO_TOKEN, "controlPlaneDown"),
    (Needs::Cluster("admin"), Some("delete test"), "deleteCluster"),
    (Needs::Personal, ANY_TOKEN, "getSession"),
    (Needs::Personal, NO_TOKEN, "listMemberships listRegistryTokens revokeRegistryToken createRegistryToken"),
    (Needs::Personal, NO_TOKEN, "getTrust resolveAccounts updateTrust listBidders getDeviceLogin approveDeviceLogin"),
    (Needs::Personal, NO_TOKEN, "requestVm getVm listVms releaseVm renewVm getSshKey getStunServer connectTunnel"),
    (Needs::Personal, NO_TOKEN, "startService getInvitation acceptInvitation createConsoleLink"),
    (
        Needs::Personal,
        NO_TOKEN,
        "openTerminal listAccounts getAccount updateAccount getDoctorReport getAccountRequests",
    ),
    (Needs::Personal, NO_TOKEN, "deleteOtherSessions deleteSession revokeIdentity revokeAllAccess"),
];

fn rows() -> impl Iterator<Item = (Needs, Option<&'static str>, &'static str)> {
    ROWS.iter().flat_map(|(needs, action, methods)| methods.split(' ').map(move |method| (*needs, *action, method)))
}

fn method_of(route: &Route) -> &'static str {
    route.path.rsplit('.').next().unwrap_or_default()
}

#[test]
fn every_route_has_a_row() -> Result<()> {
    for method in ROUTES.iter().filter(|route| route.is_authenticated()).map(method_of) {
        rows().find(|(_, _, name)| *name == method).with_context(|| format!("{method} has no row"))?;
    }
    Ok(())
}

/// Returns an input that passes the validation of every method that names a cluster.
fn input(method: &str, cluster: &str) -> Value {
    let manifest = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": cluster}}).to_string();
    let mut input = json!({
        "name": cluster, "cluster": cluster, "source": cluster, "image": e2e::IMAGE, "manifest": manifest,
        "apiVersion": "v1", "kind": "ConfigMap", "namespace": "default", "patchType": "merge", "patch": {},
        "serial": "0a", "spec": {}, "member": "first.test", "role": "view",
    });
    match method {
        "deployProject" => {
            input["services"] = json!([{"name": "worker", "image": {"reference": e2e::IMAGE, "defaults": {}}}]);
            input["dryRun"] = json!(true);
        }
        // With a `spec`, it could not start an existing cluster.
        "createCluster" => input["spec"] = Value::Null,
        "startAppCommand" => input["command"] = json!(["true"]),
        "getAppCommand" | "stopAppCommand" => input["id"] = json!("absent"),
        _ => {}
    }
    if method.contains("Secret") {
        input = json!({"cluster": cluster});
        let fields = match method {
            "listSecrets" => json!({}),
            "putSecret" => json!({"path": "a", "data": {"a": "b"}}),
            "rollbackSecret" => json!({"path": "a", "version": 1}),
            "undeleteSecret" | "destroySecret" => json!({"path": "a", "versions": [1]}),
            _ => json!({"path": "a"}),
        };
        input
            .as_object_mut()
            .into_iter()
            .for_each(|input| input.extend(fields.as_object().cloned().unwrap_or_default()));
    }
    input
}

/// Whether the gateway refuses a call with a message that contains one of `words`.
fn is_refused(gateway: &GatewayEnv, caller: &Credential, method: &str, cluster: &str, words: &[&str]) -> Result<bool> {
    let response = match method {
        "/k8s/" => gateway.get(caller, &format!("/k8s/{cluster}/api/v1/pods"))?,
        "subscribeClusters" => {
            let mut subscription = crate::gateway::subscribe(gateway, caller)?;
            let first = e2e::gateway::block_on(subscription.next())?;
            return Ok(
                matches!(first, Some(atproto::event_stream::Frame::Error { error, .. }) if error == "Forbidden"),
            );
        }
        _ => gateway.try_call(caller, method, &input(method, cluster))?,
    };
    assert!(!matches!(response.status.as_u16(), 401 | 500), "{method}: {}", outcome(&response));
    let body = String::from_utf8_lossy(&response.body);
    Ok(outcome(&response) == "403 Forbidden" && words.iter().any(|word| body.contains(word)))
}

fn registry_status(gateway: &GatewayEnv, caller: &Credential, method: Method, path: &str) -> Result<u16> {
    Ok(send(gateway.authenticate(Request::new(method, gateway.url.join(path)?), caller, ""))?.status.as_u16())
}

fn start() -> Result<Fixture> {
    Fixture::with_mode(Mode::InProcess, &["--operator-account=first.test", "--gateway-rate-limit=10000"])
}

#[test]
fn a_token_reaches_only_the_routes_and_the_clusters_of_its_scope() -> Result<()> {
    let fixture = start()?;
    let gateway = &fixture.gateway;
    let session = gateway.sign_in("first.test")?;
    gateway.call(&session, "createCluster", &json!({"name": "prod"}))?;
    for action in [None, Some("deploy"), Some("delete"), Some("push"), Some("test")] {
        let mut request = json!({"name": action.unwrap_or("read"), "actions": action.as_slice(), "clusters": ["pr-*"]});
        if action == Some("push") {
            request["images"] = json!(["shop:*"]);
        }
        let token = Credential::Bearer(string(&gateway.call(&session, "createToken", &request)?["token"])?);
        let is_refused = |method, cluster| is_refused(gateway, &token, method, cluster, &["token", "operator"]);
        for (needs, needed_action, method) in rows() {
            let has_action = needed_action == ANY_TOKEN
                || needed_action.is_some_and(|names| names.split(' ').any(|name| Some(name) == action));
            assert_eq!(is_refused(method, "pr-1")?, !has_action, "{method} with {action:?}");
            if has_action {
                assert_eq!(is_refused(method, "prod")?, matches!(needs, Needs::Cluster(_)), "{method} on prod");
            }
        }
        for method in ["getSession", "listClusters", "listClusterDetails", "listApps"] {
            let output = gateway.call(&token, method, &json!({}))?.to_string();
            assert!(!output.contains("prod") && !output.contains("operator"), "{method}: {output}");
        }
        let upload = registry_status(gateway, &token, Method::POST, "/v2/shop/blobs/uploads/")?;
        assert_eq!(upload, if action == Some("push") { 202 } else { 403 });
        assert_eq!(registry_status(gateway, &token, Method::DELETE, "/v2/shop/manifests/1")?, 403);
    }

    let token = gateway.call(&session, "createToken", &json!({"name": "last", "clusters": ["*"]}))?;
    gateway.call(&session, "revokeAllAccess", &json!({}))?;
    gateway.sign_in("first.test")?;
    let token = Credential::Bearer(string(&token["token"])?);
    assert_eq!(gateway.outcome(&token, "getSession", &json!({}))?, "401 Unauthorized");
    fixture.gateway.env.teardown()
}

/// The roles of a caller in the whole account, and in the cluster that is shared.
#[derive(Clone, Copy, Debug, Default)]
struct Roles {
    account: Option<&'static str>,
    shared: Option<&'static str>,
}

impl Roles {
    fn allow(self, needs: Needs, is_shared_cluster: bool) -> bool {
        let rank = |role: Option<&str>| ROLES.iter().position(|name| Some(*name) == role);
        let anywhere = rank(self.account).max(rank(self.shared));
        match needs {
            Needs::Personal => true,
            Needs::Cluster(role) if is_shared_cluster => anywhere >= rank(Some(role)),
            Needs::AnyCluster(role) => anywhere >= rank(Some(role)),
            Needs::Cluster(role) | Needs::Account(role) => rank(self.account) >= rank(Some(role)),
            Needs::Registry => self.account.is_some() || anywhere >= rank(Some("edit")),
            Needs::Owner => false,
        }
    }
}

fn check_routes(gateway: &GatewayEnv, member: &Credential, roles: Roles, shared: &str) -> Result<()> {
    let words = ["a member", "no member"];
    if roles.account.is_none() && roles.shared.is_some() {
        for method in ["listClusters", "listClusterDetails", "listClusterHealth", "listApps"] {
            assert!(!gateway.call(member, method, &json!({}))?.to_string().contains("prod"), "{method}");
        }
        let mut subscription = crate::gateway::subscribe(gateway, member)?;
        let snapshot = json!(crate::gateway::read_until(&mut subscription, "SnapshotComplete")?).to_string();
        assert!(snapshot.contains(shared) && !snapshot.contains("prod"), "{snapshot}");
    }
    let may_push = roles.allow(Needs::AnyCluster("edit"), true);
    for (method, path, is_allowed) in [
        (Method::GET, "/v2/shop/manifests/1".to_owned(), roles.allow(Needs::Registry, true)),
        (Method::POST, "/v2/shop/blobs/uploads/".to_owned(), may_push),
        (Method::PUT, format!("/v2/{shared}/api/manifests/1"), may_push),
        (Method::PUT, "/v2/shop/manifests/latest".to_owned(), roles.allow(Needs::Account("edit"), true)),
        (Method::DELETE, "/v2/shop/manifests/1".to_owned(), roles.allow(Needs::Account("admin"), true)),
    ] {
        let status = registry_status(gateway, member, method.clone(), &path)?;
        assert_eq!(status != 403, is_allowed, "{method} {path} with {roles:?}");
    }
    for (needs, _, method) in rows().filter(|(needs, ..)| *needs != Needs::Personal) {
        if roles.account.is_none() && matches!(needs, Needs::Cluster(_)) {
            assert!(is_refused(gateway, member, method, "prod", &words)?, "{method} on prod with {roles:?}");
        }
        let is_refused = is_refused(gateway, member, method, shared, &words)?;
        assert_eq!(is_refused, !roles.allow(needs, true), "{method} with {roles:?}");
    }
    Ok(())
}

#[test]
fn a_member_reaches_only_the_routes_and_the_clusters_of_their_role() -> Result<()> {
    let fixture = start()?;
    let gateway = &fixture.gateway;
    let owner = gateway.sign_in("first.test")?;
    let owner_did = fixture.user("first.test")?.did;
    let member_did = fixture.user("second.test")?.did;
    let Credential::Bearer(token) = gateway.device_login(&gateway.sign_in("second.test")?, "second.test")? else {
        unreachable!("a device login returns a bearer token");
    };
    let member = Credential::Bearer(::gateway::select_account(&token, Some(&owner_did)));
    gateway.cluster(&owner, "prod")?;
    check_routes(gateway, &member, Roles::default(), "prod").context("a stranger")?;

    for scope in ["cluster", "account"] {
        // Only an administrator deletes the cluster.
        let shared = format!("shared-{scope}");
        gateway.cluster(&owner, &shared)?;
        for role in ROLES {
            let mut grant = json!({"member": "second.test", "role": role});
            let mut roles = Roles::default();
            if scope == "cluster" {
                grant["cluster"] = shared.as_str().into();
                roles.shared = Some(role);
            } else {
                roles.account = Some(role);
            }
            gateway.call(&owner, "addMember", &grant)?;
            check_routes(gateway, &member, roles, &shared)?;
        }
    }
    gateway.call(&owner, "removeMember", &json!({"member": "second.test"}))?;
    check_routes(gateway, &member, Roles::default(), "prod").context("a removed member")?;

    // Even an administrator's personal routes, which end with a sign-out, leave the owner's account alone.
    gateway.call(&owner, "addMember", &json!({"member": "second.test", "role": "admin"}))?;
    assert_eq!(gateway.call(&member, "getSession", &json!({}))?["did"], member_did.as_str());
    assert_eq!(gateway.outcome(&member, "listAccounts", &json!({}))?, "403 Forbidden");
    let skipped = ["deleteSession", "revokeAllAccess"];
    for (_, _, method) in rows().filter(|(needs, _, method)| *needs == Needs::Personal && !skipped.contains(method)) {
        assert!(!is_refused(gateway, &member, method, "prod", &["a member", "no member"])?, "{method}");
    }
    assert_eq!(gateway.outcome(&member, "listClusters", &json!({}))?, "401 Unauthorized");
    assert_eq!(gateway.call(&owner, "listRegistryTokens", &json!({}))?["tokens"], json!([]));
    fixture.gateway.env.teardown()
}
