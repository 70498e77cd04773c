//! Tests that every route of the gateway (the user-facing HTTP API) is either listed as public, or requires a
//! credential and serves only the caller's account.
//!
//! Two users each own a cluster named `ci`, and `other` also owns one named `private`. The first user calls every
//! method, passing the other's cluster names, certificate serial number and login code. No successful response may
//! contain the other's data, and the other's clusters must be unchanged at the end. `tokens` (signed JWTs) and
//! `session` (a cookie) both authenticate the first user.

use super::*;
use crate::copies::restores::{BackupDirectory, back_up};
use ::gateway::ROUTES;
use e2e::Mode;
use e2e::gateway::{lexicon, outcome, output, string};
use serde_json::json;

const PUBLIC_PATHS: [&str; 17] = [
    "/xrpc/computer.socialweb.gateway.describeGateway",
    "/xrpc/computer.socialweb.gateway.startDeviceLogin",
    "/xrpc/computer.socialweb.gateway.pollDeviceLogin",
    "/xrpc/computer.socialweb.gateway.exchangeOidcToken",
    "/oauth/login",
    "/oauth/callback",
    "/oauth/callback/",
    "/xrpc/computer.socialweb.gateway.describeSignIn",
    "/oauth-client-metadata.json",
    "/oauth/client-metadata.json",
    "/.well-known/did.json",
    "/access/authorize",
    "/export",
    "/healthz",
    "/download",
    "/download/",
    "/",
];

/// The methods that end the caller's access to its cluster, in the order in which they can be called.
const CALLED_LAST: [&str; 6] =
    ["controlPlaneDown", "deleteCluster", "deleteOtherSessions", "deleteSession", "revokeIdentity", "revokeAllAccess"];

#[test]
fn two_accounts_with_a_cluster_named_ci_are_isolated_on_every_route() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let (network, gateway, user) = open_gateway(Mode::InProcess, &[&backups.flag()])?;
    let other = User::create(&network, "other.test")?;
    User::create(&network, "third.test")?;
    let (tokens, session, other_session) = (user.tokens(), gateway.sign_in(HANDLE)?, gateway.sign_in("other.test")?);
    let (other_kubectl, other_serial) = gateway.cluster(&other_session, "ci")?;
    gateway.cluster(&other_session, "private")?;
    other_kubectl.apply(
        &json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "ci"}, "spec": {
            "suspend": true,
            "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": e2e::IMAGE}]}},
        }})
        .to_string(),
    )?;
    for cluster in ["ci", "private"] {
        let secret = json!({"cluster": cluster, "path": "database", "data": {"private-key": "private value"}});
        gateway.call(&other_session, "putSecret", &secret)?;
    }
    back_up(&gateway.env)?;
    let other_login = gateway.call(&Credential::Anonymous, "startDeviceLogin", &json!({"handle": "other.test"}))?;
    let other_clusters = gateway.call(&other_session, "listClusters", &json!({}))?;
    let mut private_values = vec![other.did.to_string(), other_serial.clone(), "private-key".to_owned()];
    for index in 0..2 {
        private_values.push(string(&other_clusters["clusters"][index]["instance"])?);
        private_values.push(string(&other_clusters["clusters"][index]["server"])?);
    }
    let other_token = gateway.call(&other_session, "createRegistryToken", &json!({"name": "private-token"}))?;
    private_values.extend(["private-token".to_owned(), string(&other_token["id"])?]);
    let pipeline_token = json!({"name": "private-token", "clusters": ["private"]});
    let other_pipeline_token = gateway.call(&other_session, "createToken", &pipeline_token)?;
    private_values.push(string(&other_pipeline_token["id"])?);
    let assert_no_leak = |text: &str| assert!(!private_values.iter().any(|value| text.contains(value)), "{text}");

    let (kubectl, _) = gateway.cluster(&tokens, "ci")?;
    kubectl
        .run(&["--server", &other_kubectl.cluster_url()?, "get", "--raw", "/api/v1/namespaces"])?
        .expect_error("You must be logged in")?;
    let mut subscription = subscribe(&gateway, &tokens)?;
    let mut other_subscription = subscribe(&gateway, &other.tokens())?;
    read_until(&mut other_subscription, "SnapshotComplete")?;

    // One input fits all methods, because they ignore unknown fields.
    let input = |cluster: &str| {
        json!({
            "name": cluster, "cluster": cluster, "source": cluster, "namespace": "default", "apiVersion": "batch/v1", "kind": "Job",
            "serial": other_serial, "userCode": other_login["userCode"], "spec": {"nodes": {"max": 1}},
            "path": "database", "data": {"key": "value"}, "version": 1, "versions": [1], "accounts": [HANDLE],
            "image": e2e::IMAGE, "patchType": "merge", "patch": {}, "subject": other.did, "suspended": true,
            "id": other_token["id"], "clusters": ["ci"], "member": "third.test", "role": "view",
            "manifest": {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": cluster}},
        })
    };
    assert_eq!(gateway.outcome(&session, "revokeToken", &json!({"id": other_pipeline_token["id"]}))?, "404 NotFound");
    let mut routes: Vec<_> = ROUTES.iter().collect();
    routes.sort_by_key(|route| CALLED_LAST.iter().position(|method| route.path.ends_with(method)));
    for route in routes {
        assert_eq!(route.is_authenticated(), !PUBLIC_PATHS.contains(&route.path), "{}", route.path);
        match route.path.rsplit('.').next().unwrap_or_default() {
            _ if !route.is_authenticated() => {}
            "subscribeClusters" => {
                assert!(read_until(&mut subscribe(&gateway, &Credential::Anonymous)?, "Unauthorized")?.is_empty())
            }
            "/k8s/" => {
                let jobs = "/k8s/ci/apis/batch/v1/jobs";
                assert_eq!(output(&gateway.get(&other_session, jobs)?)?["items"][0]["metadata"]["name"], "ci");
                assert_eq!(output(&gateway.get(&session, jobs)?)?["items"], json!([]));
                assert_eq!(outcome(&gateway.get(&Credential::Anonymous, jobs)?), "401 Unauthorized");
                assert_eq!(outcome(&gateway.get(&session, "/k8s/private/api/v1/pods")?), "404 ClusterNotFound");
                assert_eq!(outcome(&gateway.get(&session, "/k8s/ci/api/v1/nodes/a/proxy")?), "403 Forbidden");
            }
            method => {
                assert_eq!(
                    gateway.outcome(&Credential::Anonymous, method, &input("ci"))?,
                    "401 Unauthorized",
                    "{method}"
                );
                // These fields select something outside the caller's account, so only the operator may send them.
                let operator_field = match method {
                    "listBackups" | "restoreCluster" | "purgeCluster" => Some(("subject", "403 Forbidden")),
                    "getWorkspaceKubeconfig" => Some(("path", "400 InvalidRequest")),
                    _ => None,
                };
                if let Some((_, refusal)) = operator_field {
                    assert_eq!(gateway.outcome(&session, method, &input("ci"))?, refusal, "{method}");
                }
                let input = |cluster: &str| {
                    let mut input = input(cluster);
                    if let Some((field, _)) = operator_field
                        && let Some(fields) = input.as_object_mut()
                    {
                        fields.remove(field);
                    }
                    input
                };
                let expected = match method {
                    "revokeKubeconfig" => "404 KubeconfigNotFound",
                    "deleteImage" | "revokeRegistryToken" => "404 NotFound",
                    "forkCluster" => "409 Conflict",
                    // The input's `spec` requires a new cluster.
                    "createCluster" => "409 Conflict",
                    "createTemporaryCluster" => "404 ClusterNotFound",
                    // The input is not an archive.
                    "importCluster" => "400 InvalidRequest",
                    "getJob" | "deleteObject" => "404 NotFound",
                    "patchObject" | "getRollout" => "404 NotFound",
                    "getApp" | "getAppLogs" | "rollbackApp" | "deleteApp" | "revokeToken" => "404 NotFound",
                    "startAppCommand" | "getAppCommand" => "404 NotFound",
                    // The input has neither a resourceVersion nor a port.
                    "updateObject" | "deployImage" => "400 InvalidRequest",
                    // The input has no URL.
                    "putWebhook" => "400 InvalidRequest",
                    // The input's `kind` is that of an object.
                    "createAccessCredential" => "400 InvalidRequest",
                    "revokeAccessCredential" => "404 NotFound",
                    "revokeInvitation" => "404 NotFound",
                    // The input has no link.
                    "getInvitation" | "acceptInvitation" => "400 InvalidRequest",
                    "execPod" => "426 UpgradeRequired",
                    "createConsoleLink" => "403 Forbidden",
                    _ if route.is_for_operators() => "403 Forbidden",
                    // The backup has only the other account's clusters.
                    "restoreCluster" => "404 NotFound",
                    // These are called before the caller has put its own secret.
                    "getSecret" | "getSecretHistory" => "404 SecretNotFound",
                    "getDeviceLogin" | "approveDeviceLogin" => "404 LoginNotFound",
                    // This gateway does not use the compute market.
                    "updateTrust" | "listBidders" => "403 Forbidden",
                    _ if route.path.starts_with("/xrpc/computer.socialweb.vm.") => "403 Forbidden",
                    _ => "200",
                };
                let response = match method {
                    "revokeIdentity" => {
                        assert_eq!(gateway.outcome(&tokens, method, &json!({"did": other.did}))?, "403 Forbidden");
                        gateway.try_call(&tokens, method, &json!({}))?
                    }
                    "revokeAllAccess" => gateway.try_call(&tokens, method, &json!({}))?,
                    // An unread export would block the account's import and restore.
                    "createExportLink" => {
                        let response = gateway.try_call(&session, method, &input("ci"))?;
                        let archive = gateway.get(&Credential::Anonymous, &string(&output(&response)?["url"])?)?;
                        assert_eq!(outcome(&archive), "200");
                        assert_no_leak(&String::from_utf8_lossy(&archive.body));
                        response
                    }
                    "deployProject" => {
                        let services = json!([{"name": "worker", "image": {"name": e2e::IMAGE}}]);
                        let project =
                            json!({"cluster": "private", "name": "shop", "services": services, "dryRun": true});
                        let response = gateway.try_call(&session, method, &project)?;
                        assert_eq!(output(&response)?["clusterCreated"], true);
                        response
                    }
                    "createTemporaryCluster" => {
                        gateway.try_call(&session, method, &json!({"forkOf": "private", "expiresAfterSeconds": 60}))?
                    }
                    _ => gateway.try_call(&session, method, &input("ci"))?,
                };
                assert_eq!(outcome(&response), expected, "{method}");
                if response.status.is_success() {
                    assert_no_leak(&String::from_utf8_lossy(&response.body));
                }
                // These would create the caller's own cluster of that name.
                let names_own_cluster =
                    !route.is_for_operators() && !matches!(method, "getKubeconfig" | "createTemporaryCluster");
                if names_own_cluster && lexicon(method)?.1.to_string().contains("ClusterNotFound") {
                    assert_eq!(gateway.outcome(&tokens, method, &input("private"))?, "404 ClusterNotFound", "{method}");
                }
            }
        }
    }
    assert_eq!(gateway.call(&other_session, "listTokens", &json!({}))?["tokens"][0]["id"], other_pipeline_token["id"]);
    assert_no_leak(&json!(read_until(&mut subscription, "IdentityRevoked")?).to_string());

    assert_eq!(gateway.call(&other_session, "listClusters", &json!({}))?, other_clusters);
    assert_eq!(
        gateway.call(&other_session, "getCluster", &input("ci"))?["cluster"]["spec"]["nodes"]["max"],
        Value::Null
    );
    assert_eq!(
        gateway.call(&other_session, "getSecret", &input("ci"))?["data"],
        json!({"private-key": "private value"})
    );
    other_kubectl.run_ok(&["get", "job", "ci"])?;
    other_kubectl.run(&["get", "configmap", "ci"])?.expect_error("NotFound")?;
    gateway.call(&other_session, "createCluster", &input("last"))?;
    let changes = read_until(&mut other_subscription, "last")?;
    assert!(changes.iter().all(|change| change["name"] != "ci" || change["phase"] == "Ready"), "{changes:?}");
    gateway.env.teardown()
}
