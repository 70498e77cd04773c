//! The steps that an account takes. Each is repeated until it succeeds, as a user would.

use crate::application::{Application, Content};
use crate::atproto_network;
use crate::backups::check_and_restore;
use crate::contracts::Contracts;
use crate::deployment::{BIDDER_HANDLES, Deployment, Host};
use crate::gateway::Session;
use crate::infra::Infras;
use crate::journal::Journal;
use crate::moments::wait_for_continuous_backup;
use crate::preview::Preview;
use crate::privacy::fork_and_visit;
use crate::project::Project;
use crate::records::publish_and_withdraw;
use crate::sharing::{share_with_member, share_with_token};
use crate::steps::{STEP_WEIGHTS, Step};
use anyhow::{Context, Result, bail, ensure};
use e2e::gateway::{outcome, output};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use simulated_cloud::{Fault, Operation};
use std::collections::VecDeque;
use std::time::Duration;

const MAX_CLUSTERS: usize = 3;
/// A cluster with more keys is deleted, because each check reads all of them.
const MAX_KEYS: usize = 12;
const CLOUD_FAULT_PROBABILITY: f64 = 0.3;
/// How long the controllers get to blame a node after a pause, once all clusters serve again.
const BLAME_TIME: Duration = Duration::from_secs(5);

/// Where the nodes of a cluster run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Provider {
    Local,
    Market,
    Cloud,
    /// The bidder with this index.
    Bidder(usize),
}

/// Divides all kinds of steps among the tenants, which take them before any random one.
pub(crate) fn share_script(tenants: &mut [Account<'_>]) {
    for (index, (step, _)) in STEP_WEIGHTS.into_iter().enumerate() {
        let tenant = index % tenants.len();
        tenants[tenant].script.push_back(step);
    }
}

pub(crate) struct Account<'a> {
    pub(crate) name: &'a str,
    deployment: &'a Deployment,
    journal: &'a Journal,
    session: &'a Session,
    /// The probe is the member with whom the tenants share their clusters.
    probe_session: &'a Session,
    providers: &'a [Provider],
    random: StdRng,
    script: VecDeque<Step>,
    applications: Vec<Application<'a>>,
    /// Makes the names of clusters and keys unique.
    names_used: u32,
    has_used_infra: bool,
}

impl<'a> Account<'a> {
    /// New clusters get one of `providers`.
    pub(crate) fn new(
        name: &'a str,
        deployment: &'a Deployment,
        journal: &'a Journal,
        session: &'a Session,
        probe_session: &'a Session,
        providers: &'a [Provider],
        random: StdRng,
    ) -> Self {
        Self {
            name,
            deployment,
            journal,
            session,
            probe_session,
            providers,
            random,
            script: VecDeque::new(),
            applications: Vec::new(),
            names_used: 0,
            has_used_infra: false,
        }
    }

    pub(crate) fn has_scripted_steps(&self) -> bool {
        !self.script.is_empty()
    }

    /// Takes the next step of the script, or else a random one. It may have to create or delete a cluster instead.
    /// Returns the step that it has taken.
    pub(crate) fn step(&mut self) -> Result<Step> {
        let random_step = STEP_WEIGHTS.choose_weighted(&mut self.random, |(_, weight)| *weight)?.0;
        let wanted_step = self.script.front().copied().unwrap_or(random_step);
        let index = self.random.random_range(..self.applications.len().max(1));
        let is_account_full = self.applications.len() >= MAX_CLUSTERS;
        let mut step = wanted_step;
        if self.applications.is_empty() {
            step = Step::Create;
        } else if (wanted_step.adds_cluster() && is_account_full)
            || self.applications[index].content.keys.len() >= MAX_KEYS
        {
            step = Step::Delete;
        }
        if step == wanted_step {
            self.script.pop_front();
        }
        if !step.works_in_earlier_releases() && self.deployment.has_other_gateway {
            step = Step::Write;
        }
        self.take(step, index)?;
        Ok(step)
    }

    /// `index` selects the application, unless the step creates one.
    fn take(&mut self, step: Step, index: usize) -> Result<()> {
        if step == Step::Create {
            let provider = self.providers[self.random.random_range(..self.providers.len())];
            let index = self.create(provider)?;
            return self.write(index);
        }
        self.journal.record(self.name, format!("{step:?} {}", self.applications[index].cluster));
        self.applications[index].close_stream()?;
        match step {
            Step::Create | Step::Write => self.write(index),
            Step::SecondNode => {
                let key = self.new_name("key");
                self.applications[index].write_beside_second_node(key)
            }
            Step::Sleep | Step::SleepAndWake | Step::SleepAndWork => {
                self.sleep(index)?;
                if step == Step::SleepAndWake {
                    self.call("wakeCluster", &json!({"name": self.applications[index].cluster}))?;
                } else if step == Step::SleepAndWork {
                    let name = self.new_name("held");
                    self.applications[index].wake_for_finalizer(&name)?;
                }
                self.write(index)?;
                self.applications[index].verify()
            }
            Step::SleepAfterQuota => {
                let name = self.new_name("quota");
                self.applications[index].refuse_sleep_for_quota(&name)?;
                self.sleep(index)?;
                self.applications[index].verify()
            }
            Step::SleepWithWaitingJob => {
                let name = self.new_name("job");
                self.applications[index].run_job_with_late_secret(&name, || self.sleep(index))?;
                self.applications[index].verify()
            }
            Step::SleepPastDeadline => self.applications[index].sleep_past_deadline(|| self.sleep(index)),
            Step::SleepWhileTagMoves => {
                let name = self.new_name("tagged");
                let move_tag = |version| self.deployment.images.push(self.name, version);
                self.applications[index].sleep_while_tag_moves(&name, move_tag, || self.sleep(index))
            }
            Step::CutDownload => {
                let name = self.new_name("download");
                self.applications[index].cut_downloads(&name)
            }
            Step::NoisyPod => {
                let key = self.new_name("key");
                self.applications[index].write_beside_noisy_pod(key)
            }
            Step::Fork | Step::BackUp | Step::RestoreMoment => self.copy(index, step),
            Step::RestoreInPlace => {
                // A restore that arrives late would undo the later writes of a cluster that stays.
                self.copy(index, Step::Fork)?;
                let fork_index = self.applications.len() - 1;
                self.applications[fork_index].restore_in_place(&self.deployment.replicas[0])?;
                self.delete(fork_index)
            }
            Step::RestoreDeleted => self.restore_deleted(index),
            Step::CheckBackups => check_and_restore(self.deployment, self.journal, &self.applications),
            Step::Preview | Step::PrivateHost | Step::ImageVolume => self.preview(index, step),
            Step::Project => self.deploy_project(index),
            Step::PrivateFork => {
                let name = self.new_name("c");
                let source = &self.applications[index];
                fork_and_visit(self.journal, self.session, &source.cluster, &name)?;
                let index = self.connect(&name, source.content.clone())?;
                self.delete(index)
            }
            Step::Share => {
                let cluster = &self.applications[index].cluster;
                share_with_token(self.deployment, self.journal, self.session, cluster)?;
                share_with_member(self.journal, self.session, self.probe_session, cluster)
            }
            Step::Record => {
                let name = self.new_name("vouch");
                publish_and_withdraw(self.deployment, self.journal, self.session, &name)
            }
            Step::RentVm => {
                let prefix = self.new_name("secret");
                self.contracts()?.rent_and_release(&prefix)
            }
            Step::Infra => {
                self.has_used_infra = true;
                let name = self.new_name("infra");
                self.infras()?.rent_and_delete(&name)
            }
            Step::EphemeralInfra => {
                self.has_used_infra = true;
                let name = self.new_name("ephemeral");
                self.infras()?.rent_until_deadline(&name)
            }
            Step::Snapshot => self.applications[index].move_to_snapshot(),
            Step::TakeOffline => {
                let replicas = &self.deployment.replicas;
                let replica = &replicas[self.random.random_range(..replicas.len())];
                self.applications[index].take_offline_and_back(replica)
            }
            Step::ReachLimit => {
                self.applications.iter_mut().try_for_each(Application::close_stream)?;
                self.applications[index].reach_limit_and_return(&self.deployment.replicas[0])?;
                self.applications.iter().try_for_each(Application::verify)
            }
            Step::Delete => self.delete(index),
        }
    }

    /// Runs the application in a new cluster on each of `providers`, and deletes the clusters.
    pub(crate) fn probe(&mut self, providers: &[Provider]) -> Result<()> {
        self.start_applications(providers)?;
        self.delete_all()
    }

    /// Like [`Self::probe`], but calls `pause` while the applications run, and checks that they keep their nodes.
    pub(crate) fn probe_with_pause(
        &mut self,
        providers: &[Provider],
        pause: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.start_applications(providers)?;
        let placements = self.applications.iter().map(Application::list_placements).collect::<Result<Vec<_>>>()?;
        pause()?;
        (0..self.applications.len()).try_for_each(|index| self.write(index))?;
        std::thread::sleep(BLAME_TIME);
        for (application, placements) in self.applications.iter().zip(&placements) {
            application.check_nodes_not_blamed(placements)?;
        }
        self.delete_all()
    }

    fn start_applications(&mut self, providers: &[Provider]) -> Result<()> {
        let indexes = providers.iter().map(|provider| self.create(*provider)).collect::<Result<Vec<_>>>()?;
        indexes.into_iter().try_for_each(|index| self.write(index))
    }

    /// Creates a cluster and deploys the application. Returns its index.
    fn create(&mut self, provider: Provider) -> Result<usize> {
        let cluster = self.new_name("c");
        self.journal.record(self.name, format!("Create {cluster} on {provider:?}"));
        self.call("createCluster", &json!({"name": cluster}))?;
        let spec = match provider {
            Provider::Local => {
                let mode = if self.random.random() { "suspend" } else { "stop" };
                json!({"nodes": {"provider": "local"}, "sleep": {"mode": mode}})
            }
            Provider::Market => json!({"nodes": {"provider": "market"}}),
            Provider::Cloud => {
                // The next request for a VM may be that of another account.
                if self.random.random_bool(CLOUD_FAULT_PROBABILITY) {
                    self.deployment.cloud.api.inject(Operation::Create, Fault::LostReply);
                    self.deployment.cloud.api.inject(Operation::Delete, Fault::LostRequest);
                    self.deployment.cloud.api.inject(Operation::Delete, Fault::LateFailure);
                }
                json!({"nodes": {"provider": "local", "cloud": true}})
            }
            Provider::Bidder(index) => {
                let bidder = self.journal.retry("find a bidder", || atproto_network::sign_in(BIDDER_HANDLES[index]))?;
                json!({"nodes": {"provider": "market"}, "market": {"bidders": [bidder.did]}})
            }
        };
        self.call("updateCluster", &json!({"name": cluster, "spec": spec}))?;
        let index = self.connect(&cluster, Content::default())?;
        self.applications[index].deploy()?;
        Ok(index)
    }

    /// Checks and deletes all clusters.
    pub(crate) fn delete_all(&mut self) -> Result<()> {
        while let Some(last) = self.applications.last() {
            self.journal.record(self.name, format!("Delete {}", last.cluster));
            self.delete(self.applications.len() - 1)?;
        }
        if !self.deployment.has_other_gateway {
            self.contracts()?.delete_all()?;
        }
        // A request that arrives late can create an object again.
        if self.has_used_infra {
            self.infras()?.delete_all()?;
        }
        // A copy can complete after its request has timed out, even after a later attempt was deleted.
        self.journal.retry("see that all clusters are gone", || {
            let listed = self.session.call("listClusterDetails", &json!({}))?;
            ensure!(listed["clusters"] == json!([]), "the account still has {}", listed["clusters"]);
            Ok(())
        })?;
        self.purge_deleted()
    }

    /// Purges the deleted clusters that the server keeps. They count toward the account's limit.
    fn purge_deleted(&self) -> Result<()> {
        if self.deployment.has_other_gateway {
            return Ok(());
        }
        self.journal.retry("purge the deleted clusters", || {
            let listed = self.session.call("listBackups", &json!({"deleted": true}))?;
            for kept in listed["backups"].as_array().context("the list has no backups")? {
                self.session.call("purgeCluster", &json!({"name": kept["cluster"], "backup": kept["id"]}))?;
            }
            Ok(())
        })
    }

    fn write(&mut self, index: usize) -> Result<()> {
        let key = self.new_name("key");
        self.applications[index].write(key)?;
        self.applications[index].open_stream();
        Ok(())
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

    /// Forks a cluster or restores it from a new backup or moment, and checks the copy.
    fn copy(&mut self, index: usize, step: Step) -> Result<()> {
        let name = self.new_name("c");
        let source = &self.applications[index];
        let mut attempts = 0;
        if step == Step::RestoreMoment {
            wait_for_continuous_backup(self.deployment, self.journal)?;
        }
        self.journal.retry(format_args!("copy {} to {name} with {step:?}", source.cluster), || {
            attempts += 1;
            // The response to an earlier attempt may have been lost.
            if attempts > 1 && self.session.call("getCluster", &json!({"name": name})).is_ok() {
                return Ok(());
            }
            if step != Step::Fork {
                let replicas = &self.deployment.replicas;
                return self.restore(&replicas[attempts % replicas.len()], step, &source.cluster, &name);
            }
            self.session
                .call("forkCluster", &json!({"source": source.cluster, "name": name, "access": "public"}))
                .map(drop)
        })?;
        let index = self.connect(&name, source.content.clone())?;
        self.applications[index].verify()
    }

    /// All previews of an account have one short name, which so passes from each deleted cluster to the next.
    fn preview(&mut self, index: usize, step: Step) -> Result<()> {
        let name = self.new_name("c");
        let source = &self.applications[index];
        let preview = Preview {
            journal: self.journal,
            session: self.session,
            account: self.name,
            source: &source.cluster,
            cluster: &name,
        };
        match step {
            Step::PrivateHost => preview.deploy_with_private_url()?,
            Step::ImageVolume => preview.deploy_with_image_volume()?,
            _ => preview.deploy_and_fail_release()?,
        }
        let index = self.connect(&name, source.content.clone())?;
        self.delete(index)
    }

    fn deploy_project(&mut self, index: usize) -> Result<()> {
        let name = self.new_name("c");
        let update_fails = self.random.random();
        let source = &self.applications[index];
        let short_name = format!("project-{}", self.name.replace('.', "-"));
        let project = Project {
            journal: self.journal,
            session: self.session,
            source: &source.cluster,
            cluster: &name,
            short_name: &short_name,
        };
        project.deploy_and_update(update_fails)?;
        let index = self.connect(&name, source.content.clone())?;
        self.delete(index)
    }

    fn restore_deleted(&mut self, index: usize) -> Result<()> {
        self.copy(index, Step::Fork)?;
        let fork_index = self.applications.len() - 1;
        let source = self.applications[fork_index].cluster.clone();
        let content = self.applications[fork_index].content.clone();
        self.delete(fork_index)?;
        let name = self.new_name("c");
        let is_restored = self.journal.retry(format_args!("restore the deleted {source} as {name}"), || {
            let find = |name: &str| self.session.try_call("getCluster", &json!({"name": name}));
            // The response to an earlier attempt may have been lost.
            if output(&find(&name)?).is_ok() {
                return Ok(true);
            }
            ensure!(outcome(&find(&source)?) == "404 ClusterNotFound", "its deletion has not finished");
            let listed = self.session.call("listBackups", &json!({"cluster": source, "deleted": true}))?;
            // A deleted cluster gives way when a fault fills the disk.
            let Some(id) = listed["backups"][0]["id"].as_str() else { return Ok(false) };
            let input = json!({"source": source, "backup": id, "name": name, "access": "public"});
            self.session.call("restoreCluster", &input).map(|_| true)
        })?;
        if !is_restored {
            self.journal.record(self.name, format!("the server has not kept {source}"));
            return Ok(());
        }
        let index = self.connect(&name, content)?;
        self.delete(index)
    }

    /// An account may start only a few restores in an hour. After those, it asks the operator.
    fn restore(&self, replica: &Host, step: Step, source: &str, name: &str) -> Result<()> {
        let mut input = json!({"source": source, "name": name, "access": "public"});
        // The default is the last moment. A backup that has just been taken may be newer, and has the same keys.
        if step == Step::BackUp {
            input["backup"] = json!(replica.back_up()?);
        }
        let response = self.session.try_call("restoreCluster", &input)?;
        // A server that is busy with other restores responds with the same status.
        if !String::from_utf8_lossy(&response.body).contains("the account has started too many restores") {
            return output(&response).map(drop);
        }
        self.journal.record(self.name, format!("asks the operator to restore {source}"));
        replica.restore_for(self.session, input).map(drop)
    }

    fn delete(&mut self, index: usize) -> Result<()> {
        let application = self.applications.remove(index);
        let first_month = current_month();
        application.verify()?;
        self.deployment.ledger.end(&application.logical_cluster);
        self.purge_deleted()?;
        let input = json!({"name": application.cluster});
        self.journal.retry(format_args!("delete {}", application.cluster), || {
            let response = self.session.try_call("deleteCluster", &input)?;
            if outcome(&response) != "404 ClusterNotFound" {
                output(&response)?;
            }
            Ok(())
        })?;
        // A node has served the keys that were just verified.
        if !application.content.keys.is_empty() && !self.deployment.has_other_gateway {
            self.check_node_time(&application.cluster, first_month)?;
        }
        Ok(())
    }

    /// Checks that the usage has the nodes of a deleted cluster, which ran in `first_month` or since.
    fn check_node_time(&self, cluster: &str, first_month: String) -> Result<()> {
        for month in [first_month, current_month()] {
            let usage = self.call("getUsage", &json!({"month": month}))?;
            let mut entries = usage["nodes"].as_array().into_iter().flatten();
            // An account with many clusters has its later ones in one entry.
            if entries.any(|entry| entry["cluster"] == cluster || entry["cluster"] == "(other)") {
                return Ok(());
            }
        }
        bail!("the account's usage has lost the nodes of {cluster}")
    }

    /// Returns the index of the new application.
    fn connect(&mut self, cluster: &str, content: Content) -> Result<usize> {
        self.applications.push(Application::connect(self.journal, self.session, self.deployment, cluster, content)?);
        Ok(self.applications.len() - 1)
    }

    fn contracts(&self) -> Result<Contracts<'a>> {
        Contracts::connect(self.deployment, self.journal, self.session, self.name)
    }

    fn infras(&self) -> Result<Infras<'a>> {
        Infras::connect(self.deployment, self.journal, self.session, self.name)
    }

    fn call(&self, method: &str, input: &Value) -> Result<Value> {
        self.journal.retry(format_args!("call {method} with {input}"), || self.session.call(method, input))
    }

    fn new_name(&mut self, prefix: &str) -> String {
        self.names_used += 1;
        format!("{prefix}{}", self.names_used)
    }
}

fn current_month() -> String {
    jiff::Timestamp::now().strftime("%Y-%m").to_string()
}
