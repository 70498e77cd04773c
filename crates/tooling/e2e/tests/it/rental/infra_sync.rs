//! Checks the sync between Infra objects and the records in their owner's repository. It needs no VMs.

use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use e2e::gateway::block_on;
use e2e::market::{Account, Market};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

pub(super) const INFRA: &str = "computer.socialweb.infra";
pub(super) const EPHEMERAL: &str = "computer.socialweb.ephemeralInfra";
pub(super) const COLLECTION: &str =
    r#"{"apiVersion": "socialweb.computer/v1alpha1", "kind": "InfraCollection", "metadata": {"name": "self"}}"#;
const EXAMPLE: &str = include_str!("../../../../../../examples/infra.yaml");

/// Returns a kubectl for the tenant's workspace.
pub(crate) fn workspace_kubectl(market: &Market) -> Result<Kubectl> {
    market.cli.output("workspace kubeconfig --file workspace.kubeconfig")?;
    Ok(market.gateway.env.root_kubectl().with_kubeconfig(market.cli.home().join("workspace.kubeconfig")))
}

/// Returns a record's `cid` and `value`, or null.
fn record(account: &Account, collection: &str, rkey: &str) -> Result<Value> {
    let uri = format!("at://{}/{collection}/{rkey}", account.did);
    Ok(account.records(collection)?.into_iter().find(|record| record["uri"] == uri).unwrap_or_default())
}

pub(super) fn wait_for_record(
    account: &Account,
    collection: &str,
    rkey: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let mut value = Value::Null;
    until(&format!("the record {rkey}"), WAIT_TIMEOUT, || {
        value = record(account, collection, rkey)?["value"].take();
        Ok(predicate(&value))
    })
    .with_context(|| format!("the record is {value}"))?;
    Ok(value)
}

/// Creates or edits a record by compare-and-swap, because the gateway writes it too.
pub(super) fn edit_record(account: &Account, collection: &str, rkey: &str, edit: impl Fn(&mut Value)) -> Result<()> {
    until("a write without a conflict", WAIT_TIMEOUT, || {
        let current = record(account, collection, rkey)?;
        let mut value = current["value"].clone();
        if value.is_null() {
            value = json!({"$type": collection, "createdAt": "2026-01-01T00:00:00Z"});
        }
        edit(&mut value);
        let mut input = json!({"repo": account.did, "collection": collection, "rkey": rkey, "record": value});
        input["swapRecord"] = current["cid"].clone();
        match block_on(account.pds.call::<Value>(&Call::procedure("com.atproto.repo.putRecord").json(&input))) {
            Err(error) if error.name() == Some("InvalidSwap") => Ok(false),
            result => Ok(result.map(|_| true)?),
        }
    })
}

fn delete_record(account: &Account, rkey: &str) -> Result<()> {
    let input = json!({"repo": account.did, "collection": INFRA, "rkey": rkey});
    Ok(block_on(account.pds.call::<Value>(&Call::procedure("com.atproto.repo.deleteRecord").json(&input))).map(drop)?)
}

struct Fixture<'a> {
    market: &'a Market,
    tenant: &'a Account,
    kubectl: Kubectl,
}

impl Fixture<'_> {
    fn apply(&self, name: &str, spec: Value) -> Result<()> {
        let metadata = json!({"name": name});
        let object =
            json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Infra", "metadata": metadata, "spec": spec});
        self.kubectl.apply(&object.to_string())
    }

    fn describe_object(&self, name: &str, description: &str) -> Result<()> {
        let patch = json!({"spec": {"description": description}}).to_string();
        self.kubectl.run_ok(&["patch", "infra", name, "--type=merge", "-p", &patch])
    }

    fn describe_record(&self, rkey: &str, description: Value) -> Result<()> {
        edit_record(self.tenant, INFRA, rkey, |record| record["description"] = description.clone())
    }

    fn wait_for_record(&self, rkey: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
        wait_for_record(self.tenant, INFRA, rkey, predicate)
    }

    /// Waits until the `Synced` condition has this reason, and describes the current spec.
    fn wait_for_reason(&self, name: &str, reason: &str) -> Result<()> {
        self.kubectl.until(&format!("infra/{name}"), |object| {
            let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
            object["status"]["observedGeneration"] == object["metadata"]["generation"]
                && conditions.any(|condition| condition["type"] == "Synced" && condition["reason"] == reason)
        })
    }

    fn exists(&self, resource: &str) -> Result<bool> {
        Ok(!self.kubectl.names(&[resource, "--ignore-not-found"])?.is_empty())
    }

    fn an_object_is_published_and_both_sides_can_edit_it(&self) -> Result<()> {
        // Another implementation's objects omit or capitalize the state.
        self.kubectl
            .apply(&EXAMPLE.replace("      state: requested\n", "").replace("state: staged", "state: Staged"))?;
        let published = self.wait_for_record("shop", |record| record["status"]["phase"] == "staged")?;
        ensure!(published["contracts"][1] == json!({"name": "db", "state": "staged", "mem": "2G", "disk": "20G"}));
        self.wait_for_record("self", |record| record["index"]["live"][0]["rkey"] == "shop")?;
        self.wait_for_reason("shop", "Synced")?;

        edit_record(self.tenant, INFRA, "shop", |record| {
            (record["contracts"][1]["cpus"], record["contracts"][1]["note"]) = (json!(2), json!("kept"));
        })?;
        self.kubectl.until("infra/shop", |object| object["spec"]["contracts"][1]["cpus"] == 2)?;
        self.wait_for_reason("shop", "Synced")?;
        self.describe_object("shop", "pushed")?;
        let pushed = self.wait_for_record("shop", |record| record["description"] == "pushed")?;
        ensure!(pushed["contracts"][1]["note"] == "kept", "{pushed}");
        self.wait_for_reason("shop", "Synced")?;
        let table = self.kubectl.output(&["get", "infra"])?;
        let words: Vec<_> = table.split_whitespace().take(9).collect();
        ensure!(words == ["NAME", "PHASE", "READY", "SYNCED", "AGE", "shop", "staged", "0/0", "True"], "{table}");
        Ok(())
    }

    fn two_changes_are_a_conflict(&self) -> Result<()> {
        // While the record is invalid, the object's change cannot be published.
        self.describe_record("shop", json!(7))?;
        self.wait_for_record("shop", |record| message(record).contains("description: Invalid value"))?;
        self.describe_object("shop", "from the object")?;
        self.wait_for_reason("shop", "InvalidRecord")?;
        self.describe_record("shop", json!("from the record"))?;
        self.wait_for_reason("shop", "Conflict")?;
        let record = self.wait_for_record("shop", |record| message(record).contains("resolve-conflict"))?;
        ensure!(record["description"] == "from the record");
        ensure!(self.kubectl.get("infra/shop")?["spec"]["description"] == "from the object");

        self.kubectl.run_ok(&["annotate", "infra/shop", "socialweb.computer/resolve-conflict=record"])?;
        self.kubectl.until("infra/shop", |object| {
            object["spec"]["description"] == "from the record"
                && object["metadata"]["annotations"]["socialweb.computer/resolve-conflict"].is_null()
        })?;
        self.wait_for_record("shop", |record| message(record).is_empty()).map(drop)
    }

    fn an_ended_record_stays_and_publish_is_one_way(&self) -> Result<()> {
        self.kubectl.run_ok(&["delete", "infra/shop"])?;
        let ended = self.wait_for_record("shop", |record| record["status"]["endReason"] == "deleted")?;
        self.apply("shop", json!({"sync": "Publish", "description": "second"}))?;
        let uid = e2e::gateway::string(&self.kubectl.get("infra/shop")?["metadata"]["uid"])?;
        let rkey = format!("shop-{}", &uid[..8]);
        let is_published = |record: &Value| record["description"] == "second";
        self.wait_for_record(&rkey, is_published)?;
        self.wait_for_reason("shop", "Synced")?;
        self.describe_record(&rkey, json!("edited"))?;
        self.wait_for_record(&rkey, is_published)?;
        delete_record(self.tenant, &rkey)?;
        self.wait_for_record(&rkey, is_published)?;
        ensure!(record(self.tenant, INFRA, "shop")?["value"] == ended);
        Ok(())
    }

    fn records_are_imported_after_the_account_has_opted_in(&self) -> Result<()> {
        ensure!(!self.exists("infra/early")?, "a record was imported without an InfraCollection");
        let entry = json!({"collection": INFRA, "rkey": "foreign", "writer": "another gateway"});
        edit_record(self.tenant, INFRA, "self", |record| {
            record["index"]["live"].as_array_mut().into_iter().for_each(|live| live.push(entry.clone()));
        })?;
        let requested = json!([{"name": "web", "state": "requested"}]);
        edit_record(self.tenant, INFRA, "foreign", |record| record["contracts"] = requested.clone())?;
        self.kubectl.apply(COLLECTION)?;
        self.wait_for_record("early", |record| record["status"]["phase"] == "staged")?;
        self.kubectl.wait(&["infracollection/self"], "--for=condition=Ready")?;
        ensure!(!self.exists("infra/foreign")?, "the record of another gateway was imported");

        // An object for that record rents nothing, and its deletion leaves the record alone.
        self.apply("foreign", json!({"contracts": requested}))?;
        self.wait_for_reason("foreign", "OtherWriter")?;
        self.kubectl.run_ok(&["delete", "infra/foreign"])?;
        ensure!(record(self.tenant, INFRA, "foreign")?["value"]["status"].is_null());

        edit_record(self.tenant, EPHEMERAL, "old", |record| record["contracts"] = requested.clone())?;
        wait_for_record(self.tenant, EPHEMERAL, "old", |record| message(record).contains("ttlSeconds: Required"))?;
        edit_record(self.tenant, EPHEMERAL, "old", |record| {
            (record["ttlSeconds"], record["createdAt"]) = (json!(60), json!("2020-01-01T00:00:00Z"));
        })?;
        wait_for_record(self.tenant, EPHEMERAL, "old", |record| record["status"]["endReason"] == "deadline")?;
        ensure!(!self.market.cli.output("vm list")?.contains("-web"), "a VM was requested");

        delete_record(self.tenant, "early")?;
        until("the deletion of the object", WAIT_TIMEOUT, || Ok(!self.exists("infra/early")?))
    }

    fn capitalized_values_are_published_in_lower_case(&self) -> Result<()> {
        let spec = json!({"endWhen": "Complete", "contracts": [{"name": "job", "state": "Staged"}]});
        let mut object = json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "EphemeralInfra", "spec": spec});
        object["metadata"] = json!({"name": "batch"});
        self.kubectl.apply(&object.to_string())?;
        let record = wait_for_record(self.tenant, EPHEMERAL, "batch", |record| record["status"]["phase"] == "staged")?;
        ensure!(record["endWhen"] == "complete" && record["contracts"][0]["state"] == "staged", "{record}");
        Ok(())
    }

    fn kinds_of_the_other_implementation_are_refused_with_their_alternative(&self) -> Result<()> {
        for (group, kind, alternative) in [
            ("socialweb.computer", "AtircNode", "agent.command"),
            ("socialweb.computer", "ContractEvent", "agent.start"),
            ("socialweb.computer", "HostProcess", "service install"),
            ("exposure.socialweb.computer", "ComponentLink", "OAuth scopes"),
        ] {
            let version = format!("{group}/v1alpha1");
            let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, "spec": {"any": 1}});
            let error = format!("{:#}", self.kubectl.apply(&object.to_string()).err().context("it was accepted")?);
            ensure!(error.contains(&format!("{kind} is not supported")) && error.contains(alternative), "{error}");
        }
        for name in ["hostprocess", "hostprocesses", "componentlink", "componentlinks"] {
            let explanation = self.market.gateway.env.root_kubectl().output(&["explain", name])?;
            ensure!(!explanation.contains("Not supported"), "{explanation}");
        }
        Ok(())
    }

    fn problems_are_reported(&self) -> Result<()> {
        let invalid = self.apply("bad", json!({"contracts": [{"name": "Web", "state": "staged"}]}));
        ensure!(invalid.is_err_and(|error| format!("{error:#}").contains("spec.contracts[0].name")));
        let root = self.market.gateway.env.root_kubectl();
        root.run_with(&["apply", "-f", "-"], EXAMPLE)?.expect_error("only in an account's top workspace")?;
        let status = ["patch", "infra/shop", "--subresource=status", "--type=merge", "-p", "{}"];
        self.kubectl.run(&status)?.expect_error("only the server's operator")?;

        let refused = self.apply("foreign", json!({"record": {"rkey": "other"}}));
        ensure!(refused.is_err_and(|error| format!("{error:#}").contains("spec.record: Forbidden: is not supported")));
        let tunnels = json!([{"tag": "web", "port": 80, "transport": "ngrok"}]);
        self.apply("ngrok", json!({"contracts": [{"name": "web", "state": "Requested", "tunnels": tunnels}]}))?;
        self.kubectl.until("infra/ngrok", |object| message(object).contains(r#""ngrok" is not supported"#))?;

        let contract = json!({"name": "web", "state": "requested", "computeKind": "deno"});
        self.apply("deno", json!({"contracts": [contract]}))?;
        self.kubectl.until("infra/deno", |object| {
            object["status"]["phase"] == "degraded" && message(object).contains("web: computeKind must be vm")
        })
    }

    fn the_sync_continues_after_a_sign_out(&self) -> Result<()> {
        self.market.cli.output("logout")?;
        self.market.gateway.call(&self.market.session, "deleteSession", &json!({}))?;
        self.describe_record("late", json!("written after the sign-out"))?;
        self.wait_for_record("late", |record| record["status"]["phase"] == "staged").map(drop)
    }
}

fn message(record_or_object: &Value) -> &str {
    record_or_object["status"]["message"].as_str().unwrap_or_default()
}

#[test]
fn objects_and_records_stay_in_sync() -> Result<()> {
    let market = Market::start(0)?;
    let fixture = Fixture { market: &market, tenant: &market.tenant, kubectl: workspace_kubectl(&market)? };
    fixture.describe_record("early", json!("written before the account has opted in"))?;
    fixture.an_object_is_published_and_both_sides_can_edit_it()?;
    fixture.two_changes_are_a_conflict()?;
    fixture.an_ended_record_stays_and_publish_is_one_way()?;
    fixture.records_are_imported_after_the_account_has_opted_in()?;
    fixture.capitalized_values_are_published_in_lower_case()?;
    fixture.kinds_of_the_other_implementation_are_refused_with_their_alternative()?;
    fixture.problems_are_reported()?;
    fixture.the_sync_continues_after_a_sign_out()?;
    market.teardown()
}
