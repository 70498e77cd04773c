//! Publishes, mirrors and withdraws a record through objects, and compares them with the account's repository.

use crate::atproto_network::{self, RELAY_PORT};
use crate::deployment::Deployment;
use crate::gateway::{REQUEST_TIMEOUT, Session, with_timeout};
use crate::journal::{Journal, Violation};
use anyhow::{Result, ensure};
use controller_runtime::Client;
use e2e::gateway::string;
use http::{Method, StatusCode};
use serde_json::{Value, json};

const VOUCH: &str = "sh.tangled.graph.vouch";

/// The record's object has the unique `name`. The watch and the EventSource stay, so that they meet the later faults.
pub(crate) fn publish_and_withdraw(
    deployment: &Deployment,
    journal: &Journal,
    session: &Session,
    name: &str,
) -> Result<()> {
    let workspace = Workspace { client: session.workspace_client(journal, &deployment.directory)?, journal };
    let account = journal.retry("sign in to the PDS", || {
        atproto_network::sign_in(&string(&session.call("getSession", &json!({}))?["did"])?)
    })?;
    let subject = format!("did:web:{name}.test");
    let uri = format!("at://{}/{VOUCH}/{subject}", account.did);
    let has_record = |records: &[Value]| records.iter().any(|record| record["uri"] == uri);
    let is_mirrored = |status: &Value| status["records"].as_array().map(|records| has_record(records));

    let source = json!({"type": "Firehose", "url": format!("http://127.0.0.1:{RELAY_PORT}"), "cursor": 0});
    let source = workspace.apply("EventSource", "eventsources", "relay", &source)?;
    let watch = json!({"collection": VOUCH, "source": {"eventSourceRefs": [{"name": "relay"}]}});
    let watch = workspace.apply("AtprotoRecordWatch", "atprotorecordwatches", "vouches", &watch)?;
    let record = json!({"collection": VOUCH, "rkey": subject, "record": {"kind": "vouch"}});
    let record = workspace.apply("AtprotoRecord", "atprotorecords", name, &record)?;

    workspace.wait_for_status(&record, |status| status["uri"] == uri)?;
    let published = journal.retry("list the vouches", || account.records(VOUCH))?;
    ensure!(has_record(&published), "{name} reports {uri}, which does not exist");
    workspace.wait_for_status(&watch, |status| is_mirrored(status) == Some(true))?;
    workspace.wait_for_status(&source, |status| status["lastEventAt"].is_string())?;

    // A frozen replica can create the object again, so each attempt repeats the deletion.
    journal.retry(format_args!("withdraw {name}"), || {
        let status = workspace.send(Method::DELETE, &record, "application/json", &json!({}))?;
        ensure!(status == StatusCode::NOT_FOUND, "the status is {status}");
        ensure!(!has_record(&account.records(VOUCH)?), "{uri} has outlived its object");
        Ok(())
    })?;
    workspace.wait_for_status(&watch, |status| is_mirrored(status) == Some(false))
}

/// An account's top workspace.
pub(crate) struct Workspace<'a> {
    pub(crate) client: Client,
    pub(crate) journal: &'a Journal,
}

impl Workspace<'_> {
    pub(crate) fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &'static str,
        body: &Value,
    ) -> Result<StatusCode> {
        Ok(with_timeout(REQUEST_TIMEOUT, self.client.raw(method, path, content_type, body.to_string().into()))?
            .status())
    }

    /// Returns the object's path.
    pub(crate) fn apply(&self, kind: &str, plural: &str, name: &str, spec: &Value) -> Result<String> {
        let version = "socialweb.computer/v1alpha1";
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
        let path = format!("/apis/{version}/{plural}/{name}");
        let target = format!("{path}?fieldManager=soak");
        self.journal.retry(format_args!("apply the {kind} {name}"), || {
            let status = self.send(Method::PATCH, &target, "application/apply-patch+yaml", &object)?;
            ensure!(status.is_success(), "the status is {status}");
            Ok(())
        })?;
        Ok(path)
    }

    fn wait_for_status(&self, path: &str, predicate: impl Fn(&Value) -> bool) -> Result<()> {
        self.journal.retry(format_args!("see the expected status of {path}"), || {
            let status = with_timeout(REQUEST_TIMEOUT, self.client.get_json::<Value>(path))?["status"].take();
            // Each account always vouches for the bidders.
            ensure!(status["records"] != json!([]), Violation("a watch reports no vouches".into()));
            ensure!(predicate(&status), "it is {status}");
            Ok(())
        })
    }
}
