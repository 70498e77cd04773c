//! Checks AtprotoRecord, AtprotoRecordWatch and EventSource against the owner's repository. It needs no VMs.

use super::infra_sync::workspace_kubectl;
use anyhow::{Result, ensure};
use atproto::xrpc::Call;
use atproto_server::AccountState;
use e2e::gateway::{GatewayEnv, block_on};
use e2e::market::Market;
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const EXAMPLE: &str = include_str!("../../../../../../examples/records.yaml");
const EXAMPLE_SUBJECT: &str = "did:web:host.example.com";
const VOUCH: &str = "sh.tangled.graph.vouch";
const NOTE: &str = "com.example.note";
const RECORD: &str = "AtprotoRecord";

fn manifest(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn record(name: &str, collection: &str, rkey: &str) -> String {
    manifest(RECORD, name, json!({"collection": collection, "rkey": rkey, "record": {"kind": "vouch"}}))
}

fn patch(kubectl: &Kubectl, resource: &str, spec: Value) -> Result<()> {
    kubectl.run_ok(&["patch", resource, "--type=merge", "-p", &json!({"spec": spec}).to_string()])
}

fn expect_refusal(kubectl: &Kubectl, manifest: &str, message: &str) -> Result<()> {
    kubectl.run_with(&["apply", "-f", "-"], manifest)?.expect_error(message).map(drop)
}

/// Waits until the Ready condition has this reason and describes the current spec. Returns the status.
fn wait_for_reason(kubectl: &Kubectl, resource: &str, reason: &str) -> Result<Value> {
    kubectl.until(resource, |object| {
        let status = &object["status"];
        status["observedGeneration"] == object["metadata"]["generation"] && status["conditions"][0]["reason"] == reason
    })?;
    Ok(kubectl.get(resource)?["status"].take())
}

#[test]
fn a_crash_leaves_no_record_behind() -> Result<()> {
    const COUNT: usize = 8;
    let market = Market::with_mode(Mode::ChildProcess, 0, &[])?;
    let env = &market.gateway.env;
    let kubectl = workspace_kubectl(&market)?;
    // The objects are at different steps when the server is killed.
    let vouch = |index| record(&format!("vouch-{index}"), VOUCH, &format!("did:web:host{index}.test"));
    kubectl.apply(&(0..COUNT).map(vouch).collect::<String>())?;
    env.crash();
    env.start()?;
    kubectl.wait(&["atprotorecords", "--all"], "--for=condition=Ready")?;
    ensure!(market.tenant.records(VOUCH)?.len() == COUNT);

    kubectl.run_ok(&["delete", "atprotorecords", "--all", "--wait=false"])?;
    env.crash();
    env.start()?;
    until("the deletion of the objects", WAIT_TIMEOUT, || Ok(kubectl.names(&["atprotorecords"])?.is_empty()))?;
    ensure!(market.tenant.records(VOUCH)?.is_empty());
    market.teardown()
}

#[test]
fn only_the_owner_declares_an_association() -> Result<()> {
    let market = Market::simulated(0, &[])?;
    let kubectl = workspace_kubectl(&market)?;
    kubectl.run_ok(&["create", "clusterrolebinding", "ci", "--clusterrole=cluster-admin", "--user=ci"])?;
    let apply_as_other = |manifest: String| kubectl.run_with(&["apply", "--as=ci", "-f", "-"], manifest);
    let infra = |contract: &Value| manifest("EphemeralInfra", "job", json!({"contracts": [contract]}));
    let plain = json!({"name": "a", "state": "staged"});
    let associated = json!({"name": "a", "state": "staged", "association": {"subject": EXAMPLE_SUBJECT}});
    let refusal = "only the account's owner can write a spec with an association";

    apply_as_other(infra(&associated))?.expect_error(refusal)?;
    apply_as_other(infra(&plain))?.ok()?;
    apply_as_other(infra(&associated))?.expect_error(refusal)?;
    kubectl.apply(&infra(&associated))?;
    apply_as_other(infra(&plain))?.expect_error(refusal)?;
    market.teardown()
}

#[test]
fn a_removed_vouch_does_not_return() -> Result<()> {
    const OTHER_SUBJECT: &str = "did:web:other.test";
    let market = Market::simulated(0, &[])?;
    let kubectl = workspace_kubectl(&market)?;
    kubectl.apply(&record("first", VOUCH, EXAMPLE_SUBJECT))?;
    kubectl.apply(&record("second", VOUCH, OTHER_SUBJECT))?;
    patch(&kubectl, "atprotorecord/first", json!({"deletionPolicy": "Retain"}))?;
    wait_for_reason(&kubectl, "atprotorecord/first", "Ready")?;
    wait_for_reason(&kubectl, "atprotorecord/second", "Ready")?;

    market.cli.output(&format!("market vouch remove {EXAMPLE_SUBJECT}"))?;
    until("the deletion of the object", WAIT_TIMEOUT, || Ok(kubectl.names(&["atprotorecords"])?.len() == 1))?;
    assert_eq!(market.tenant.records(VOUCH)?.len(), 1);

    // Another application removes the vouch. The edit makes the server read the record now.
    let input = json!({"repo": market.tenant.did, "collection": VOUCH, "rkey": OTHER_SUBJECT});
    block_on(market.tenant.pds.call_bytes(&Call::procedure("com.atproto.repo.deleteRecord").json(&input)))?;
    patch(&kubectl, "atprotorecord/second", json!({"record": {"reason": "reliable"}}))?;
    wait_for_reason(&kubectl, "atprotorecord/second", "Withdrawn")?;
    assert_eq!(market.tenant.records(VOUCH)?.len(), 0);

    kubectl.run_ok(&["delete", "atprotorecord/second"])?;
    kubectl.apply(&record("second", VOUCH, OTHER_SUBJECT))?;
    wait_for_reason(&kubectl, "atprotorecord/second", "Ready")?;
    assert_eq!(market.tenant.records(VOUCH)?.len(), 1);
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn an_object_changes_only_its_own_record() -> Result<()> {
        let market = Market::simulated(0, &["--record-collection", NOTE])?;
        let kubectl = workspace_kubectl(&market)?;
        kubectl.apply(EXAMPLE)?;
        let status = wait_for_reason(&kubectl, "atprotorecord/trust-host", "Ready")?;
        ensure!(market.tenant.records(VOUCH)?[0]["cid"] == status["cid"], "{status}");
        patch(&kubectl, "atprotorecord/trust-host", json!({"record": {"reason": "reliable"}}))?;
        wait_for_reason(&kubectl, "atprotorecord/trust-host", "Ready")?;
        ensure!(market.tenant.records(VOUCH)?[0]["value"]["reason"] == "reliable");

        // The copy has the original's finalizer.
        let mut copy = kubectl.get("atprotorecord/trust-host")?;
        copy["metadata"] = json!({"name": "copy", "finalizers": copy["metadata"]["finalizers"]});
        market.tenant.vouch_for(&"did:web:other.test".parse()?)?;
        let before = market.tenant.records(VOUCH)?;
        for manifest in [copy.to_string(), record("copy", VOUCH, "did:web:other.test")] {
            kubectl.apply(&manifest)?;
            wait_for_reason(&kubectl, "atprotorecord/copy", "Conflict")?;
            kubectl.run_ok(&["delete", "atprotorecord/copy"])?;
        }
        ensure!(market.tenant.records(VOUCH)? == before, "an object has changed a record that is not its own");

        for (policy, remaining) in [("Retain", 1), ("Delete", 0)] {
            let spec = json!({"collection": NOTE, "rkey": "first", "record": {}, "deletionPolicy": policy});
            kubectl.apply(&manifest(RECORD, "note", spec))?;
            wait_for_reason(&kubectl, "atprotorecord/note", "Ready")?;
            kubectl.run_ok(&["delete", "atprotorecord/note"])?;
            ensure!(market.tenant.records(NOTE)?.len() == remaining, "with the policy {policy}");
        }

        kubectl.apply(&record("post", "com.example.post", "first"))?;
        let status = wait_for_reason(&kubectl, "atprotorecord/post", "ScopeNotGranted")?;
        ensure!(status["message"].to_string().contains("--record-collection com.example.post"), "{status}");
        kubectl.run_ok(&["delete", "atprotorecord/post"])?;

        expect_refusal(&kubectl, &record("index", "computer.socialweb.infra", "self"), "apply an Infra")?;
        expect_refusal(
            &kubectl,
            &record("trust-host", VOUCH, "did:web:other.test"),
            "spec.rkey: Forbidden: cannot change",
        )?;
        let foreign = EXAMPLE.replace("  record:", "  repoRef: {kind: AtprotoRepo, name: mine}\n  record:");
        expect_refusal(&kubectl, &foreign, "spec.repoRef: Forbidden: is not supported; remove it")?;
        expect_refusal(&market.gateway.env.root_kubectl(), EXAMPLE, "only in an account's top workspace")?;

        kubectl.run_ok(&[
            "create",
            "clusterrolebinding",
            "pipeline",
            "--clusterrole=cluster-admin",
            "--user=pipeline",
        ])?;
        for manifest in [record("new", VOUCH, "did:web:new.test"), EXAMPLE.replace("kind: vouch", "kind: denounce")] {
            kubectl
                .run_with(&["apply", "--as=pipeline", "-f", "-"], manifest)?
                .expect_error("only the account's owner")?;
        }
        market.teardown()
    }

    #[test]
    fn a_watch_follows_a_stream_and_keeps_its_records_during_an_outage() -> Result<()> {
        const WATCH: &str = "atprotorecordwatch/theirs";
        const SOURCE: &str = "eventsource/relay";
        let market = Market::simulated(0, &[])?;
        let kubectl = workspace_kubectl(&market)?;
        let network = &market.network.local;
        let author = market.network.account("author.test")?;
        let spec = json!({"repo": author.did, "collection": VOUCH, "source": {"eventSourceRefs": [{"name": "relay"}]}});
        kubectl.apply(&manifest("AtprotoRecordWatch", "theirs", spec.clone()))?;
        ensure!(wait_for_reason(&kubectl, WATCH, "SourceNotFound")?["records"] == json!([]));

        let source = json!({"type": "Firehose", "url": network.relay_url()});
        kubectl.apply(&manifest("EventSource", "relay", source.clone()))?;
        wait_for_reason(&kubectl, SOURCE, "Ready")?;
        author.vouch_for(&market.tenant.did)?;
        kubectl.until(SOURCE, |object| object["status"]["lagSeconds"].is_u64())?;
        author.vouch_for(&EXAMPLE_SUBJECT.parse()?)?;
        kubectl.until(WATCH, |object| object["status"]["count"] == 2)?;

        // A resumed stream replays the events of its pause.
        patch(&kubectl, SOURCE, json!({"suspend": true}))?;
        let cursor = wait_for_reason(&kubectl, SOURCE, "Suspended")?["cursor"].as_u64();
        author.vouch_for(&"did:web:other.test".parse()?)?;
        patch(&kubectl, SOURCE, json!({"suspend": false}))?;
        kubectl.until(SOURCE, |object| object["status"]["cursor"].as_u64() > cursor)?;
        kubectl.until(WATCH, |object| object["status"]["count"] == 3)?;

        block_on(network.set_account_state(&author.did, AccountState::Deactivated))?;
        // A new EventSource makes the watches read again.
        kubectl.apply(&manifest("EventSource", "second", source.clone()))?;
        let status = wait_for_reason(&kubectl, WATCH, "Unavailable")?;
        ensure!(status["records"][2]["value"]["$type"] == VOUCH, "{status}");
        kubectl.apply(&manifest("AtprotoRecordWatch", "late", spec))?;
        ensure!(wait_for_reason(&kubectl, "atprotorecordwatch/late", "Unavailable")?["records"].is_null());

        expect_refusal(&kubectl, &manifest("EventSource", "third", source), "at most 2 eventsources")?;
        market.teardown()
    }

    #[test]
    fn a_restore_drill_cannot_withdraw_the_record_of_the_original() -> Result<()> {
        let market = Market::simulated(0, &[])?;
        let kubectl = workspace_kubectl(&market)?;
        kubectl.apply(EXAMPLE)?;
        wait_for_reason(&kubectl, "atprotorecord/trust-host", "Ready")?;
        let archive = market.gateway.env.directory().join("backup").display().to_string();
        market.gateway.env.run(&["admin", "backup", &archive])?;

        let key_file = market.gateway.env.directory().join("state/encryption.key");
        let key_flag = format!("--encryption-key-file={}", key_file.display());
        let mut flags = market.network.flags();
        flags.push(format!("--link-relay={}", market.relay.url));
        let mut flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        flags.extend(["--gateway-listen=127.0.0.1:0", "--allow-anyone", "--no-prepare", &key_flag]);
        let mut env = TestEnv::without_server(e2e::Artifacts::from_environment()?, &flags)?;
        env.run(&["admin", "restore", "--drill", &archive, &key_flag])?;
        env.set_mode(Mode::InProcess)?;
        env.start()?;
        let drill = GatewayEnv::connect(env)?;
        let issued = drill.call(&drill.sign_in(&market.tenant.handle)?, "getWorkspaceKubeconfig", &json!({}))?;
        let copy = kubectl.with_kubeconfig(drill.env.directory().join("workspace.kubeconfig"));
        std::fs::write(copy.kubeconfig(), e2e::gateway::string(&issued["kubeconfig"])?)?;
        wait_for_reason(&copy, "atprotorecord/trust-host", "Conflict")?;
        copy.run_ok(&["delete", "atprotorecord/trust-host"])?;
        ensure!(market.tenant.records(VOUCH)?.len() == 1);
        drill.env.teardown()?;
        market.teardown()
    }
}
