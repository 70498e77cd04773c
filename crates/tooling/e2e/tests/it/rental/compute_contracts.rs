//! Rents VMs with secrets through kubectl. The guests are simulated, and run the real guest agent.

mod long;

use super::infra_sync::{INFRA, edit_record, wait_for_record, workspace_kubectl};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::market::{Market, MarketOptions};
use e2e::{Artifacts, Kubectl, SimulatedGuests, WAIT_TIMEOUT, until};
use market_protocol::RecordType;
use market_protocol::guest_events::Sender;
use market_protocol::records::{Accept, Event, Rfp, Vm};
use serde_json::{Value, json};
use std::fs;
use std::time::{Duration, Instant};

const EXAMPLE: &str = include_str!("../../../../../../examples/compute-contract.yaml");
const CONTRACT: &str = "contract/web";
const TOKEN_PATH: &str = "/etc/app/token";
/// Every secret value contains this text.
const SECRET_MARKER: &str = "hunter";

struct Fixture {
    guests: SimulatedGuests,
    market: Market,
    kubectl: Kubectl,
}

fn manifest(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": api::API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string()
}

fn has_secrets_reason(status: &Value, reason: &str) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "SecretsApplied" && condition["reason"] == reason)
}

impl Fixture {
    fn start(options: MarketOptions) -> Result<Self> {
        let market = Market::with_options(options)?;
        let bidder = &market.bidders[0];
        let guests = bidder.simulated_host()?.guests(&Artifacts::from_environment()?.program)?;
        bidder.stop()?;
        bidder.start()?;
        Ok(Self { guests, kubectl: workspace_kubectl(&market)?, market })
    }

    /// Runs the guests until the status satisfies `predicate`, and returns it.
    fn wait_for(&self, resource: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut status = Value::Null;
        until(resource, WAIT_TIMEOUT, || {
            ensure!(self.guests.reconcile()?.len() <= 1, "there are two VMs");
            status = self.kubectl.get(resource)?["status"].take();
            ensure!(!status.to_string().contains(SECRET_MARKER), "the status has the secret");
            Ok(predicate(&status))
        })
        .with_context(|| format!("the status is {status}"))?;
        Ok(status)
    }

    /// Returns the new version of the Secret.
    fn write_secret(&self, token: &str) -> Result<Value> {
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "app"}, "stringData": {"token": token}});
        self.kubectl.apply(&secret.to_string())?;
        Ok(self.kubectl.get("secret/app")?["metadata"]["resourceVersion"].take())
    }

    /// Requires that the VM has `token` as soon as the status confirms `version`. Returns the VM's receipt.
    fn expect_secret(&self, version: &Value, token: &str) -> Result<String> {
        let status =
            self.wait_for(CONTRACT, |status| status["phase"] == "Held" && status["secretsVersion"] == *version)?;
        ensure!(has_secrets_reason(&status, "SecretsApplied"), "{status}");
        let receipt = string(&status["receipt"])?;
        assert_eq!(fs::read_to_string(self.guests.path(&receipt, TOKEN_PATH))?, token);
        ensure!(!json!(self.contract_records()?).to_string().contains(SECRET_MARKER), "a record has the secret");
        Ok(receipt)
    }

    fn contract_records(&self) -> Result<Vec<Value>> {
        let others = [Vm::NSID, Rfp::NSID, Accept::NSID, Event::NSID, "com.fedproxy.rbac"];
        let records = Sender::Requester.collections().chain(others).map(|nsid| self.market.tenant.records(nsid));
        Ok(records.collect::<Result<Vec<_>>>()?.concat())
    }

    fn release(&self) -> Result<()> {
        self.kubectl.run_ok(&["patch", CONTRACT, "--type=merge", "-p", r#"{"spec": {"release": true}}"#])
    }

    fn teardown(self) -> Result<()> {
        until("the end of the VM", WAIT_TIMEOUT, || Ok(self.guests.reconcile()?.is_empty()))?;
        until("the deletion of the records", WAIT_TIMEOUT, || Ok(self.contract_records()?.is_empty()))?;
        self.market.teardown()
    }
}

#[test]
fn a_sign_out_everywhere_keeps_a_vm_and_the_recovery_from_a_theft_releases_it() -> Result<()> {
    /// Longer than the interval at which the rental service checks the owners.
    const OBSERVATION: Duration = Duration::from_secs(7);
    let fixture = Fixture::start(MarketOptions::simulated(1))?;
    let Fixture { guests, market, kubectl } = &fixture;
    kubectl.apply(&manifest("ComputeContract", "web", &json!({})))?;
    fixture.wait_for(CONTRACT, |status| status["phase"] == "Held")?;
    let vms = guests.reconcile()?;
    assert_eq!(vms.len(), 1);

    market.gateway.call(&market.session, "revokeIdentity", &json!({}))?;
    let signed_out_at = Instant::now();
    until("the checks of the owner", WAIT_TIMEOUT, || {
        ensure!(guests.reconcile()? == vms, "the sign-out has released the VM");
        Ok(signed_out_at.elapsed() > OBSERVATION)
    })?;

    let report = market.gateway.call(&market.sign_in(&market.tenant.handle)?, "revokeAllAccess", &json!({}))?;
    assert_eq!(report["revoked"][0]["kind"], "VM", "{report}");
    fixture.teardown()
}

#[test]
fn a_compute_contract_rents_a_vm_that_follows_its_secret() -> Result<()> {
    let fixture = Fixture::start(MarketOptions::simulated(1))?;
    let Fixture { guests, market, kubectl } = &fixture;
    let dry_run = |spec: Value| {
        kubectl.run_with(&["create", "--dry-run=server", "-f", "-"], manifest("ComputeContract", "web", &spec))
    };
    dry_run(json!({"mem": "lots"}))?.expect_error("is not a size")?;
    dry_run(json!({"association": {"fromGuest": true}}))?.expect_error("set ttlSeconds")?;
    dry_run(json!({"association": {"fromGuest": true}, "ttlSeconds": 60}))?.ok()?;

    kubectl.apply(EXAMPLE)?;
    let status = fixture
        .wait_for(CONTRACT, |status| status["phase"] == "Failed" && has_secrets_reason(status, "SecretNotFound"))?;
    assert_eq!(status["message"], "create the Secret default/app in this workspace");
    ensure!(fixture.contract_records()?.is_empty(), "a VM was requested without its secret");
    let receipt = fixture.expect_secret(&fixture.write_secret("hunter1")?, "hunter1")?;
    assert_eq!(market.gateway.env.root_kubectl().names(&["computecontracts"])?.len(), 1);
    assert_eq!(kubectl.get("computecontract/web")?["status"]["phase"], "Held");
    ensure!(market.tenant.records(INFRA)?.is_empty());

    kubectl.run_ok(&["create", "clusterrolebinding", "ci", "--clusterrole=cluster-admin", "--user=ci"])?;
    for edited in [EXAMPLE.replace("name: web", "name: other"), EXAMPLE.replace("cpus: 1", "cpus: 2")] {
        kubectl.run_with(&["apply", "--as=ci", "-f", "-"], edited)?.expect_error("only the account's owner")?;
    }
    let removal = ["patch", "--as=ci", CONTRACT, "--type=merge", "-p", r#"{"spec": {"secretsRef": null}}"#];
    kubectl.run_with(&removal, String::new())?.expect_error("only the account's owner")?;

    kubectl.run_ok(&["delete", "secret/app"])?;
    fixture.wait_for(CONTRACT, |status| has_secrets_reason(status, "SecretNotFound"))?;
    assert_eq!(fs::read_to_string(guests.path(&receipt, TOKEN_PATH))?, "hunter1");
    assert_eq!(fixture.expect_secret(&fixture.write_secret("hunter2")?, "hunter2")?, receipt);
    kubectl.run_ok(&["delete", CONTRACT])?;
    fixture.teardown()
}
