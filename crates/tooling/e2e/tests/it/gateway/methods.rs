//! Tests the results, errors and input limits of the gateway, the API through which users manage their clusters.
//!
//! Its methods use XRPC, the JSON-over-HTTP convention of AT Protocol. The *reference* client and PDS (account server)
//! are that protocol's official implementations. A cluster is *draining* while it is being deleted, and its *instance*
//! ID distinguishes it from a later cluster with the same name.

use super::*;
use crate::copies::restores::{BackupDirectory, backup_command};
use e2e::Mode;
use e2e::gateway::{cookie, outcome, output, string};
use e2e::interop::{ReferenceNetwork, run_script};
use serde_json::json;

#[test]
fn invalid_input_is_rejected_with_its_cause() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::InProcess, &[])?;
    let tokens = user.tokens();
    gateway.cluster(&tokens, "ci")?;
    expect_accepted(&gateway.cluster(&tokens, &"a".repeat(63))?.0)?;
    let apply = "kubectlApplyServerSide";
    let config_map =
        |rest: &str| json!({"cluster": "ci", "manifest": format!("apiVersion: v1\nkind: ConfigMap\n{rest}")});
    let large = |bytes: usize| config_map(&format!("metadata: {{name: a}}\ndata: {{a: {}}}", "x".repeat(bytes)));
    gateway.call(&tokens, apply, &large(100 << 10))?;
    for (method, input, message) in [
        ("createCluster", json!({}), "missing field `name`"),
        ("createCluster", json!(["ci"]), "must be a JSON object"),
        ("createCluster", json!({"name": "a".repeat(64)}), "1 to 63"),
        ("createCluster", json!({"name": "My/CI"}), "lowercase"),
        ("createCluster", json!({"name": "a".repeat(64 << 10)}), "larger than 64 KiB"),
        ("getKubeconfig", json!({"name": "ci", "ttlSeconds": 59}), "from 60 to 86400"),
        ("getKubeconfig", json!({"name": "ci", "ttlSeconds": 86_401}), "from 60 to 86400"),
        ("getKubeconfig", json!({"name": "ci", "ttlSeconds": 60, "noExpiry": true}), "cannot be combined"),
        ("revokeKubeconfig", json!({"name": "ci", "serial": "xyz"}), "hexadecimal"),
        ("updateCluster", json!({"name": "ci", "spec": {"nodes": {"cpus": 5}}}), "at most 4"),
        ("updateCluster", json!({"name": "ci", "spec": {"nodes": {"max": 0}}}), "spec.nodes.max"),
        ("updateCluster", json!({"name": "ci", "spec": {"nodes": {"gpus": 1}}}), "not a setting"),
        ("getJob", json!({"cluster": "ci", "namespace": "a", "name": "a", "tailLines": 5001}), "at most 5000"),
        (apply, large(1 << 20), "larger than 1024 KiB"),
        (apply, config_map("metadata: 1"), "metadata.name is missing"),
        (apply, config_map("metadata: {name: a, namespace: ..}"), "metadata.namespace"),
        (apply, config_map("metadata: {name: a}\ndatta: {}"), "datta"),
        (apply, config_map("---\napiVersion: v1\nkind: Pod"), "one object"),
        (apply, config_map("a: ["), "document 1: line"),
    ] {
        let response = gateway.try_call(&tokens, method, &input)?;
        let body = String::from_utf8_lossy(&response.body);
        assert!(outcome(&response) == "400 InvalidRequest" && body.contains(message), "expected {message}: {body}");
    }
    assert_eq!(outcome(&gateway.get(&tokens, "/xrpc/com.example.unknown")?), "501 MethodNotImplemented");
    assert_eq!(outcome(&gateway.get(&tokens, "/oauth/login")?), "405 MethodNotAllowed");
    assert_eq!(outcome(&gateway.get(&tokens, &format!("/xrpc/{SUBSCRIBE}"))?), "426 UpgradeRequired");
    gateway.env.teardown()
}

#[test]
fn a_draining_cluster_cannot_be_used_and_its_successor_is_a_new_instance() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::InProcess, &[])?;
    let (tokens, name) = (user.tokens(), json!({"name": "ci"}));
    let (kubectl, _) = gateway.cluster(&tokens, "ci")?;
    let listed = gateway.call(&tokens, "listClusters", &json!({}))?["clusters"][0].take();
    // The Cluster object is served at its account's URL. A finalizer on it keeps the deletion from finishing.
    let workspace = format!("--server={}", string(&listed["server"])?.trim_end_matches(":ci:clusters"));
    let patch = |operation: Value| {
        gateway.env.root_kubectl().run_ok(&[
            &workspace,
            "patch",
            "cluster",
            "ci",
            "--type=json",
            "-p",
            &json!([operation]).to_string(),
        ])
    };
    patch(json!({"op": "add", "path": "/metadata/finalizers/0", "value": "example.com/hold"}))?;
    assert_eq!(gateway.call(&tokens, "deleteCluster", &name)?, json!({"phase": "Draining"}));
    expect_revoked(&kubectl)?;
    for method in ["createCluster", "controlPlaneUp", "getKubeconfig"] {
        assert_eq!(gateway.outcome(&tokens, method, &name)?, "409 ClusterDraining", "{method}");
    }
    patch(json!({"op": "remove", "path": "/metadata/finalizers/0"}))?;
    e2e::until("the deletion", WAIT_TIMEOUT, || {
        Ok(gateway.outcome(&tokens, "getCluster", &name)? == "404 ClusterNotFound")
    })?;
    gateway.cluster(&tokens, "ci")?;
    assert_ne!(gateway.call(&tokens, "getKubeconfig", &name)?["instance"], listed["instance"]);
    expect_revoked(&kubectl)?;
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_reference_client_calls_every_method_with_tokens_from_the_reference_pds() -> Result<()> {
        let network = ReferenceNetwork::start(&["account1.test"])?;
        let account = &network.accounts[0];
        let backups = BackupDirectory::new()?;
        let flags = ["--allow-account=account1.test", &backups.flag()];
        let gateway = GatewayEnv::with_resolvers(&network.plc_url, &network.pds_url, &flags)?;
        let input = json!({
            "gatewayUrl": gateway.url, "gatewayDid": gateway.did, "pdsUrl": network.pds_url,
            "handle": account.handle, "password": ReferenceNetwork::PASSWORD, "image": e2e::IMAGE,
            "backupCommand": backup_command(&gateway.env)?,
        });
        let called: Vec<String> = serde_json::from_str(&run_script("gateway-methods.ts", &input)?)?;
        let mut methods: Vec<_> = ::gateway::ROUTES.iter().filter_map(::gateway::Route::nsid).collect();
        // These need a market and a browser sign-in. The `rental` tests call them.
        methods.retain(|nsid| !nsid.starts_with("computer.socialweb.vm."));
        methods.sort_unstable();
        assert_eq!(called, methods);

        // The script's last call, revokeIdentity, locks the account. A new OAuth sign-in must unlock it.
        let started = gateway.request_sign_in(&json!({"handle": " @Account1.Test "}))?;
        let callback = block_on(account.approve(&string(&output(&started)?["url"])?.parse()?))?;
        let session = cookie(&gateway.get(&cookie(&started)?, callback.as_str())?)?;
        assert_eq!(gateway.call(&session, "getSession", &json!({}))?["did"], account.did.as_str());
        gateway.env.wait_for_no_machines()?;
        gateway.env.teardown()
    }
}
