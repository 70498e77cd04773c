//! Rents VMs with an Infra object and with an EphemeralInfra record, and compares the object, the record and the VM.

use crate::atproto_network;
use crate::contracts::{delete_ended_rentals, get, list_rentals, send};
use crate::deployment::Deployment;
use crate::gateway::Session;
use crate::journal::{Journal, Violation};
use crate::records::Workspace;
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use e2e::gateway::{block_on, string};
use e2e::market::Account;
use http::{Method, StatusCode};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const API: &str = "/apis/socialweb.computer/v1alpha1";
const INFRA: &str = "computer.socialweb.infra";
const EPHEMERAL_INFRA: &str = "computer.socialweb.ephemeralInfra";
/// The key of the index record, and the name of the InfraCollection.
const SELF: &str = "self";
const CONTRACT: &str = "web";
/// The time limit counts from a record's creation, so a record of this age can expire sooner than the minimum.
const RECORD_AGE_SECONDS: i64 = 60;
/// The time from the change of a time limit to its deadline.
const REMAINING_SECONDS: i64 = 3;

/// The Infra and EphemeralInfra objects and records of one account.
pub(crate) struct Infras<'a> {
    deployment: &'a Deployment,
    journal: &'a Journal,
    workspace: Workspace<'a>,
    account: Account,
    /// The start of the names of the account's objects and rentals.
    prefix: String,
}

/// An object and its record, whose VM has been seen to run.
struct Deployed {
    path: String,
    collection: &'static str,
    name: String,
    receipt: String,
}

impl<'a> Infras<'a> {
    pub(crate) fn connect(
        deployment: &'a Deployment,
        journal: &'a Journal,
        session: &Session,
        account_name: &str,
    ) -> Result<Self> {
        let workspace = Workspace { client: session.workspace_client(journal, &deployment.directory)?, journal };
        let handle = format!("{account_name}.test");
        let account = journal.retry("sign in to the PDS", || atproto_network::sign_in(&handle))?;
        Ok(Self { deployment, journal, workspace, account, prefix: format!("{account_name}-") })
    }

    /// Rents a VM with an Infra, whose deletion must release the VM and end the record.
    pub(crate) fn rent_and_delete(&self, name: &str) -> Result<()> {
        let deployed = self.rent(name, INFRA, |name| {
            self.workspace.apply("Infra", "infras", name, &json!({"contracts": requested_contracts()}))
        })?;
        self.journal.retry(format_args!("delete the Infra {}", deployed.name), || {
            let status = self.workspace.send(Method::DELETE, &deployed.path, "application/json", &json!({}))?;
            ensure!(status == StatusCode::NOT_FOUND, "the status is {status}");
            Ok(())
        })?;
        self.wait_for_end(&deployed, "deleted")?;
        self.delete_all()
    }

    /// Rents a VM with a record that an InfraCollection imports, and then moves its deadline to the near future.
    pub(crate) fn rent_until_deadline(&self, name: &str) -> Result<()> {
        let created_at = Timestamp::from_second(Timestamp::now().as_second() - RECORD_AGE_SECONDS)?;
        let deployed = self.rent(name, EPHEMERAL_INFRA, |name| self.import_record(name, created_at))?;
        let ttl_seconds = created_at.duration_until(Timestamp::now()).as_secs() + REMAINING_SECONDS;
        let deadline = created_at + SignedDuration::from_secs(ttl_seconds);
        let patch = json!({"spec": {"ttlSeconds": ttl_seconds}});
        self.journal.retry(format_args!("see {} end at {deadline}", deployed.name), || {
            let object = get(&self.workspace.client, &deployed.path)?;
            let status = &object["status"];
            let is_early = !status["endReason"].is_null() && Timestamp::now() < deadline;
            ensure!(!is_early, Violation(format!("it has ended early: {status}")));
            if object["spec"]["ttlSeconds"] != ttl_seconds {
                self.workspace.send(Method::PATCH, &deployed.path, "application/merge-patch+json", &patch)?;
            }
            ensure!(status["phase"] == "ended", "its status is {status}");
            ensure!(status["expiresAt"] == json!(deadline), Violation(format!("it has another deadline: {status}")));
            Ok(())
        })?;
        self.wait_for_end(&deployed, "deadline")?;
        self.delete_all()
    }

    /// Also deletes the ended records and rentals. Only the index record remains.
    pub(crate) fn delete_all(&self) -> Result<()> {
        self.journal.retry(format_args!("delete the Infra objects of {}", self.account.handle), || {
            for plural in ["infracollections", "infras", "ephemeralinfras"] {
                let path = format!("{API}/{plural}");
                send(&self.workspace.client, Method::DELETE, &path, &json!({}))?;
                let remaining = get(&self.workspace.client, &path)?["items"].take();
                ensure!(remaining == json!([]), "these remain: {remaining}");
            }
            for collection in [INFRA, EPHEMERAL_INFRA] {
                for record in self.account.records(collection)? {
                    let uri = string(&record["uri"])?;
                    let rkey = last_segment(&uri);
                    if rkey != SELF {
                        self.call_pds(
                            "com.atproto.repo.deleteRecord",
                            json!({"collection": collection, "rkey": rkey}),
                        )?;
                    }
                }
            }
            delete_ended_rentals(self.deployment, |name| name.starts_with(&self.prefix))
        })
    }

    /// Writes a record, and returns the path of the object that the gateway creates for it.
    fn import_record(&self, name: &str, created_at: Timestamp) -> Result<String> {
        let record = json!({
            "$type": EPHEMERAL_INFRA, "createdAt": created_at, "ttlSeconds": 3600, "endWhen": "deadline",
            "contracts": requested_contracts(),
        });
        let input = json!({"collection": EPHEMERAL_INFRA, "rkey": name, "record": record});
        self.journal.retry(format_args!("write the record {name}"), || {
            self.call_pds("com.atproto.repo.putRecord", input.clone())
        })?;
        self.workspace.apply("InfraCollection", "infracollections", SELF, &json!({}))?;
        Ok(format!("{API}/ephemeralinfras/{name}"))
    }

    /// `declare` creates an object with the name that it gets, and returns its path. The gateway does not replace a VM
    /// that a fault has ended, so another object then takes the place of the first.
    fn rent(&self, name: &str, collection: &'static str, declare: impl Fn(&str) -> Result<String>) -> Result<Deployed> {
        let mut attempts = 0;
        self.journal.retry(format_args!("rent a VM with {name}"), || {
            attempts += 1;
            if attempts > 1 {
                self.delete_all()?;
            }
            let name = format!("{}{name}-{attempts}", self.prefix);
            let path = declare(&name)?;
            let goal = format!("see the VM of {name}");
            let receipt = self.journal.retry(goal, || self.find_receipt(&path, collection, &name))?;
            Ok(Deployed { path, collection, name, receipt: receipt.context("the rental has ended")? })
        })
    }

    /// Fails until the object and the record name the same running VM. Returns `None` if its rental has ended for good.
    fn find_receipt(&self, path: &str, collection: &str, name: &str) -> Result<Option<String>> {
        let rental_name = format!("{name}-{CONTRACT}");
        let mut rentals = list_rentals(self.deployment, |name| name == rental_name)?;
        rentals.retain(|rental| rental["status"]["outcome"].is_null());
        ensure!(rentals.len() <= 1, Violation(format!("one contract has the rentals {}", json!(rentals))));
        let status = get(&self.workspace.client, path)?["status"].take();
        let contract = &status["contracts"][0];
        if contract["attempt"]["finished"] == true && contract["attempt"]["retryAt"].is_null() {
            self.journal.record(&self.account.handle, format!("rents again after: {}", contract["message"]));
            return Ok(None);
        }
        ensure!(status["phase"] == "deployed", "its status is {status}");
        let receipt = string(&contract["receipt"])?;
        ensure!(self.is_running(&receipt)?, "no VM runs for {receipt}");
        let published = self.get_record_status(collection, name)?;
        ensure!(published["contracts"][0]["receipt"] == receipt, "the status of its record is {published}");
        Ok(Some(receipt))
    }

    fn wait_for_end(&self, deployed: &Deployed, reason: &str) -> Result<()> {
        self.journal.retry(format_args!("see the end of the record and the VM of {}", deployed.name), || {
            let status = self.get_record_status(deployed.collection, &deployed.name)?;
            ensure!(status["phase"] == "ended", "the status of its record is {status}");
            ensure!(status["endReason"] == reason, Violation(format!("the reason is not {reason}: {status}")));
            ensure!(!self.is_running(&deployed.receipt)?, "the VM of {} still runs", deployed.receipt);
            Ok(())
        })
    }

    fn is_running(&self, receipt: &str) -> Result<bool> {
        for guests in &self.deployment.guests {
            if guests.reconcile()?.iter().any(|id| id == last_segment(receipt)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn get_record_status(&self, collection: &str, rkey: &str) -> Result<Value> {
        let uri = format!("at://{}/{collection}/{rkey}", self.account.did);
        let record = self.account.records(collection)?.into_iter().find(|record| record["uri"] == uri);
        Ok(record.with_context(|| format!("{uri} does not exist"))?["value"]["status"].take())
    }

    fn call_pds(&self, method: &'static str, mut input: Value) -> Result<()> {
        input["repo"] = json!(self.account.did);
        block_on(self.account.pds.call::<Value>(&Call::procedure(method).json(&input)))?;
        Ok(())
    }
}

fn requested_contracts() -> Value {
    json!([{"name": CONTRACT, "state": "requested"}])
}

fn last_segment(uri: &str) -> &str {
    uri.rsplit('/').next().unwrap_or(uri)
}
