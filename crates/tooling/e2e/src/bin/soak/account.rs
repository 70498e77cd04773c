//! The steps that an account takes. Each is repeated until it succeeds, as a user would.

use crate::application::{Application, Content};
use crate::atproto_network;
use crate::deployment::{BIDDER_HANDLES, Deployment};
use crate::gateway::{REQUEST_TIMEOUT, Session, with_timeout};
use crate::journal::Journal;
use anyhow::{Result, ensure};
use e2e::gateway::{outcome, output};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

const MAX_CLUSTERS: usize = 3;
/// A cluster with more keys is deleted, because each check reads all of them.
const MAX_KEYS: usize = 12;

/// Where the nodes of a cluster run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Provider {
    Local,
    Market,
    /// The bidder with this index.
    Bidder(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Write,
    /// Sleeps, and then wakes through a request.
    Sleep,
    /// Sleeps, and then wakes through the gateway's method.
    SleepAndWake,
    Fork,
    Snapshot,
    BackUp,
    Delete,
}

const STEP_WEIGHTS: [(Step, u32); 8] = [
    (Step::Create, 2),
    (Step::Write, 2),
    (Step::Sleep, 6),
    (Step::SleepAndWake, 2),
    (Step::Fork, 2),
    (Step::Snapshot, 2),
    (Step::BackUp, 1),
    (Step::Delete, 1),
];

pub(crate) struct Account<'a> {
    pub(crate) name: &'a str,
    deployment: &'a Deployment,
    journal: &'a Journal,
    session: &'a Session,
    providers: &'a [Provider],
    random: StdRng,
    applications: Vec<Application<'a>>,
    /// Makes the names of clusters and keys unique.
    names_used: u32,
}

impl<'a> Account<'a> {
    /// New clusters get one of `providers`.
    pub(crate) fn new(
        name: &'a str,
        deployment: &'a Deployment,
        journal: &'a Journal,
        session: &'a Session,
        providers: &'a [Provider],
        random: StdRng,
    ) -> Self {
        Self { name, deployment, journal, session, providers, random, applications: Vec::new(), names_used: 0 }
    }

    /// Takes a random step.
    pub(crate) fn step(&mut self) -> Result<()> {
        let mut step = STEP_WEIGHTS.choose_weighted(&mut self.random, |(_, weight)| *weight)?.0;
        if self.applications.is_empty() || (step == Step::Create && self.applications.len() < MAX_CLUSTERS) {
            let provider = self.providers[self.random.random_range(..self.providers.len())];
            return self.create(provider);
        }
        let index = self.random.random_range(..self.applications.len());
        let adds_cluster = matches!(step, Step::Create | Step::Fork | Step::BackUp);
        let is_account_full = self.applications.len() >= MAX_CLUSTERS;
        if (adds_cluster && is_account_full) || self.applications[index].content.keys.len() >= MAX_KEYS {
            step = Step::Delete;
        }
        self.journal.record(self.name, format!("{step:?} {}", self.applications[index].cluster));
        match step {
            Step::Create | Step::Write => self.write(index),
            Step::Sleep | Step::SleepAndWake => {
                self.sleep(index)?;
                if step == Step::SleepAndWake {
                    self.call("wakeCluster", &json!({"name": self.applications[index].cluster}))?;
                }
                self.write(index)?;
                self.applications[index].verify()
            }
            Step::Fork => self.copy(index, "forkCluster"),
            Step::Snapshot => self.applications[index].move_to_snapshot(),
            Step::BackUp => self.copy(index, "restoreCluster"),
            Step::Delete => self.delete(index),
        }
    }

    /// Creates a cluster, deploys the application, and writes to it.
    pub(crate) fn create(&mut self, provider: Provider) -> Result<()> {
        let cluster = self.new_name("c");
        self.journal.record(self.name, format!("Create {cluster} on {provider:?}"));
        self.call("createCluster", &json!({"name": cluster}))?;
        let spec = match provider {
            Provider::Local => json!({"nodes": {"provider": "local"}}),
            Provider::Market => json!({"nodes": {"provider": "market"}}),
            Provider::Bidder(index) => {
                let bidder = self.journal.retry("find a bidder", || atproto_network::sign_in(BIDDER_HANDLES[index]))?;
                json!({"nodes": {"provider": "market"}, "market": {"bidders": [bidder.did]}})
            }
        };
        self.call("updateCluster", &json!({"name": cluster, "spec": spec}))?;
        let index = self.connect(&cluster, Content::default())?;
        self.applications[index].deploy()?;
        self.write(index)
    }

    /// Checks and deletes all clusters.
    pub(crate) fn delete_all(&mut self) -> Result<()> {
        while let Some(last) = self.applications.last() {
            self.journal.record(self.name, format!("Delete {}", last.cluster));
            self.delete(self.applications.len() - 1)?;
        }
        // A copy can complete after its request has timed out, even after a later attempt was deleted.
        self.journal.retry("see that all clusters are gone", || {
            let listed = self.session.call("listClusterDetails", &json!({}))?;
            ensure!(listed["clusters"] == json!([]), "the account still has {}", listed["clusters"]);
            Ok(())
        })
    }

    fn write(&mut self, index: usize) -> Result<()> {
        let key = self.new_name("key");
        self.applications[index].write(key)
    }

    fn sleep(&self, index: usize) -> Result<()> {
        let cluster = &self.applications[index].cluster;
        let input = json!({"name": cluster});
        self.journal.retry(format_args!("put {cluster} to sleep"), || {
            // A request that arrives late wakes the cluster again.
            let response = self.session.call("sleepCluster", &input)?;
            let status = &response["cluster"]["status"];
            ensure!(status["sleep"]["phase"] == "Asleep" && status["nodes"] == 0, "its status is {status}");
            Ok(())
        })
    }

    /// Forks a cluster or restores it from a new backup, and checks the copy.
    fn copy(&mut self, index: usize, method: &str) -> Result<()> {
        let name = self.new_name("c");
        let source = &self.applications[index];
        let input = json!({"source": source.cluster, "name": name});
        let mut attempts = 0;
        self.journal.retry(format_args!("copy {} to {name} with {method}", source.cluster), || {
            attempts += 1;
            // The response to an earlier attempt may have been lost.
            if attempts > 1 && self.session.call("getCluster", &json!({"name": name})).is_ok() {
                return Ok(());
            }
            if method == "restoreCluster" {
                let replicas = &self.deployment.replicas;
                let operator = replicas[attempts % replicas.len()].operator()?;
                with_timeout(4 * REQUEST_TIMEOUT, operator.post_json::<Value>("/transfers/backups", &json!({})))?;
            }
            self.session.call(method, &input).map(drop)
        })?;
        let index = self.connect(&name, source.content.clone())?;
        self.applications[index].verify()
    }

    fn delete(&mut self, index: usize) -> Result<()> {
        let application = self.applications.remove(index);
        application.verify()?;
        let input = json!({"name": application.cluster});
        self.journal.retry(format_args!("delete {}", application.cluster), || {
            let response = self.session.try_call("deleteCluster", &input)?;
            if outcome(&response) != "404 ClusterNotFound" {
                output(&response)?;
            }
            Ok(())
        })
    }

    /// Returns the index of the new application.
    fn connect(&mut self, cluster: &str, content: Content) -> Result<usize> {
        let directory = &self.deployment.directory;
        self.applications.push(Application::connect(self.journal, self.session, directory, cluster, content)?);
        Ok(self.applications.len() - 1)
    }

    fn call(&self, method: &str, input: &Value) -> Result<Value> {
        self.journal.retry(format_args!("call {method} with {input}"), || self.session.call(method, input))
    }

    fn new_name(&mut self, prefix: &str) -> String {
        self.names_used += 1;
        format!("{prefix}{}", self.names_used)
    }
}
