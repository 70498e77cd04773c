//! Rents a VM with a ComputeContract, and changes its secret while the Component `infra` is suspended.
//!
//! Each update has a `resourceVersion`, so one that a frozen replica delivers late changes nothing.

use crate::deployment::Deployment;
use crate::gateway::{REQUEST_TIMEOUT, Session, with_timeout};
use crate::journal::{Journal, Violation};
use anyhow::{Result, ensure};
use controller_runtime::Client;
use e2e::gateway::string;
use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};

const CONTRACTS: &str = "/apis/socialweb.computer/v1alpha1/computecontracts";
const MARKET_CONTRACTS: &str = "/apis/market.socialweb.computer/v1alpha1/computecontracts";
const RENTAL_NAME: &str = "rental.socialweb.computer/name";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const REQUESTER: &str = "/apis/apps.socialweb.computer/v1alpha1/marketrequesters/requester";
const COMPONENT: &str = "/apis/apps.socialweb.computer/v1alpha1/components/infra";

/// Keeps one account from resuming the component while another waits for its suspension.
static SUSPENSION: Mutex<()> = Mutex::new(());

/// The ComputeContracts of one account.
pub(crate) struct Contracts<'a> {
    deployment: &'a Deployment,
    journal: &'a Journal,
    workspace: Client,
    /// The name of the account, and of its ComputeContract, rental and Secret.
    name: &'a str,
}

impl<'a> Contracts<'a> {
    pub(crate) fn connect(
        deployment: &'a Deployment,
        journal: &'a Journal,
        session: &Session,
        name: &'a str,
    ) -> Result<Self> {
        Ok(Self { deployment, journal, workspace: session.workspace_client(journal, &deployment.directory)?, name })
    }

    /// Rents a VM, gives it two secrets that start with `prefix`, and releases it.
    pub(crate) fn rent_and_release(&self, prefix: &str) -> Result<()> {
        self.deliver(&format!("{prefix}-first"))?;
        let second = format!("{prefix}-second");
        {
            let _guard = SUSPENSION.lock();
            self.set_suspended(true)?;
            self.journal.retry("change the secret", || self.write_secret(&second))?;
            self.set_suspended(false)?;
        }
        self.deliver(&second)?;
        self.delete_all()
    }

    /// Also deletes the ended rentals.
    pub(crate) fn delete_all(&self) -> Result<()> {
        self.journal.retry(format_args!("release the VM {}", self.name), || {
            send(&self.workspace, Method::DELETE, CONTRACTS, &json!({}))?;
            let remaining = get(&self.workspace, CONTRACTS)?["items"].take();
            ensure!(remaining == json!([]), "these remain: {remaining}");
            send(&self.workspace, Method::DELETE, SECRETS, &json!({}))?;
            delete_ended_rentals(self.deployment, |name| name == self.name)
        })
    }

    /// Requires that the VM has `value` as soon as the status reports its version.
    fn deliver(&self, value: &str) -> Result<()> {
        let spec = json!({"secretsRef": {"name": self.name, "directory": "/etc/app"}});
        let manifest = json!({"apiVersion": api::API_VERSION, "kind": "ComputeContract", "spec": spec});
        self.journal.retry(format_args!("deliver {value} to the VM {}", self.name), || {
            // A late deletion of an earlier step may have removed either object.
            let version = self.write_secret(value)?;
            let status = self.get_or_create(CONTRACTS, manifest.clone())?["status"].take();
            // A fault can end the rental, which the gateway repeats only if no VM has run.
            if status["attempt"]["finished"] == true {
                self.journal.record(self.name, format!("rents again after: {}", status["message"]));
                send(&self.workspace, Method::DELETE, CONTRACTS, &json!({}))?;
            }
            ensure!(status["phase"] == "Held" && status["secretsVersion"] == version, "its status is {status}");
            let receipt = string(&status["receipt"])?;
            let paths = self.deployment.guests.iter().map(|guests| guests.path(&receipt, "/etc/app/token"));
            let contents: Vec<_> = paths.filter_map(|path| std::fs::read_to_string(path).ok()).collect();
            ensure!(
                contents == [value],
                Violation(format!("the status confirms {value}, but the VM has {contents:?}"))
            );
            Ok(())
        })
    }

    /// Returns the version of the Secret.
    fn write_secret(&self, value: &str) -> Result<Value> {
        let data = json!({"token": data_encoding::BASE64.encode(value.as_bytes())});
        let mut secret = self.get_or_create(SECRETS, json!({"data": data}))?;
        if secret["data"] != data {
            let path = format!("{SECRETS}/{}", self.name);
            secret["data"] = data;
            send(&self.workspace, Method::PUT, &path, &secret)?;
            secret = get(&self.workspace, &path)?;
        }
        Ok(secret["metadata"]["resourceVersion"].take())
    }

    fn get_or_create(&self, collection: &str, mut manifest: Value) -> Result<Value> {
        manifest["metadata"] = json!({"name": self.name});
        get(&self.workspace, &format!("{collection}/{}", self.name))
            .or_else(|_| with_timeout(REQUEST_TIMEOUT, self.workspace.post_json(collection, &manifest)))
    }

    fn set_suspended(&self, suspend: bool) -> Result<()> {
        self.journal.retry(format_args!("set suspend of the Component infra to {suspend}"), || {
            let operator = self.deployment.replicas[0].operator()?;
            let mut root = get(&operator, REQUESTER)?;
            root["spec"]["components"] = json!({"infra": {"suspend": suspend}});
            send(&operator, Method::PUT, REQUESTER, &root)?;
            let status = get(&operator, COMPONENT)?["status"].take();
            ensure!((status["phase"] == "Suspended") == suspend, "its status is {status}");
            Ok(())
        })
    }
}

/// Lists the rentals of all accounts whose names match.
pub(crate) fn list_rentals(deployment: &Deployment, matches: impl Fn(&str) -> bool) -> Result<Vec<Value>> {
    let operator = deployment.replicas[0].operator()?;
    let mut rentals: Vec<Value> = serde_json::from_value(get(&operator, MARKET_CONTRACTS)?["items"].take())?;
    rentals.retain(|rental| rental["metadata"]["annotations"][RENTAL_NAME].as_str().is_some_and(&matches));
    Ok(rentals)
}

/// Deletes rentals that the gateway would keep for a day. Fails while one remains, because a finalizer waits for its records.
pub(crate) fn delete_ended_rentals(deployment: &Deployment, matches: impl Fn(&str) -> bool) -> Result<()> {
    let rentals = list_rentals(deployment, matches)?;
    for rental in &rentals {
        let id = string(&rental["metadata"]["name"])?;
        ensure!(!rental["status"]["outcome"].is_null(), "the rental {id} has outlived its object");
        send(&deployment.replicas[0].operator()?, Method::DELETE, &format!("{MARKET_CONTRACTS}/{id}"), &json!({}))?;
    }
    ensure!(rentals.is_empty(), "{} rental(s) are not cleaned up", rentals.len());
    Ok(())
}

pub(crate) fn get(client: &Client, path: &str) -> Result<Value> {
    with_timeout(REQUEST_TIMEOUT, client.get_json(path))
}

pub(crate) fn send(client: &Client, method: Method, path: &str, body: &Value) -> Result<()> {
    let response =
        with_timeout(REQUEST_TIMEOUT, client.raw(method, path, "application/json", body.to_string().into()))?;
    ensure!(response.status().is_success(), "the status of {path} is {}", response.status());
    Ok(())
}
