//! The sequences of a project. After each step, all services have the versions of the last run that worked.

use super::{POLL_INTERVAL, Scenario, Sequence};
use crate::pipelines::projects::{set_version, shop, write_project};
use crate::pipelines::site;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::{Streaming, WAIT_TIMEOUT, until};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::Value;
use std::collections::BTreeMap;

const SERVICES: [&str; 4] = ["db", "migrate", "web", "worker"];

/// The version of each service. A project may lack the worker.
type Versions = BTreeMap<&'static str, String>;

#[derive(Clone, Default)]
struct Model {
    versions: Versions,
    /// The Pods that no step since the last check has had a reason to replace.
    pods: BTreeMap<&'static str, Value>,
    /// The last content of the file to which each start of the database adds a line.
    starts: String,
}

pub(super) struct ProjectSequence<'a> {
    base: Sequence<'a>,
    model: Model,
    interrupted: Option<(Versions, Streaming)>,
}

fn is_good(versions: &Versions) -> bool {
    versions.values().all(|version| version != "wrong")
}

impl<'a> ProjectSequence<'a> {
    pub(super) fn new(base: Sequence<'a>) -> Self {
        Self { base, model: Model::default(), interrupted: None }
    }

    fn good_change(&mut self) -> Versions {
        let mut versions = self.model.versions.clone();
        let version = self.base.next_number().to_string();
        for name in SERVICES {
            if self.base.random.random() {
                versions.insert(name, version.clone());
            }
        }
        if self.base.random.random_ratio(1, 5) {
            versions.remove("worker");
        }
        versions
    }

    fn random_change(&mut self) -> Versions {
        let mut versions = self.good_change();
        if self.base.random.random() {
            versions.insert(*SERVICES.choose(&mut self.base.random).unwrap(), "wrong".to_owned());
        }
        versions
    }

    fn start(&mut self, versions: &Versions, cluster: &str, flags: &str) -> Result<Streaming> {
        self.base.steps.push(format!("deploy {versions:?} {flags}"));
        let mut file = shop("");
        file["services"].as_object_mut().unwrap().retain(|name, _| versions.contains_key(name.as_str()));
        for (name, version) in versions {
            set_version(&mut file, &[name], version);
        }
        let Model { pods, versions: current, .. } = &mut self.model;
        pods.retain(|name, _| current.get(name) == versions.get(name));
        let directory = format!("./{cluster}-{}", self.base.next_number());
        write_project(&self.base.cli.home().join(&directory), &file, &format!("page {}.", versions["web"]))?;
        Streaming::start(&mut self.base.command(&format!("deploy {directory} --name shop --cluster {cluster} {flags}")))
    }

    fn finish(&mut self, versions: Versions, client: Streaming, cluster: &str) -> Result<()> {
        let (status, output) = client.wait(3 * WAIT_TIMEOUT)?;
        ensure!(status.success() == is_good(&versions), "`deploy` has ended with {status}: {output}");
        if status.success() {
            self.model.versions = versions;
        }
        self.check(cluster)
    }

    fn deploy(&mut self, versions: Versions) -> Result<()> {
        let cluster = self.base.cluster.clone();
        let client = self.start(&versions, &cluster, "")?;
        self.finish(versions, client, &cluster)
    }

    /// Submits a run, and kills its client.
    fn submit(&mut self, versions: &Versions) -> Result<()> {
        self.start(versions, &self.base.cluster.clone(), "")?.wait_for_output("applied", WAIT_TIMEOUT).map(drop)
    }

    fn details(&self, name: &str, cluster: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.base.output(&format!("--output json app get {name} --cluster {cluster}"))?)?)
    }

    fn settle(&self) -> Result<()> {
        self.base.output(&format!("cluster wake {}", self.base.cluster))?;
        for name in self.model.versions.keys() {
            until("the end of the rollout", 3 * WAIT_TIMEOUT, || {
                std::thread::sleep(POLL_INTERVAL / 2);
                let phase = self.details(name, &self.base.cluster)?["rollout"]["phase"].take();
                Ok(phase == "Ready" || phase == "Failed")
            })?;
        }
        Ok(())
    }

    fn check(&mut self, cluster: &str) -> Result<()> {
        let url = string(&self.details("web", cluster)?["url"])?;
        let version = &self.model.versions["web"];
        site(&url)?.expect("/", 200, &format!("V={version} {url}\npage {version}."))?;
        for (name, version) in self.model.versions.clone() {
            if name != "migrate" {
                let running = self.base.output(&format!("app exec {name} --cluster {cluster} -- cat /version"))?;
                ensure!(running.trim() == version, "{name} runs {running}, not {version}");
            }
            let details = self.details(name, cluster)?;
            let mut releases = details["releases"].as_array().into_iter().flatten();
            ensure!(releases.any(|release| release["current"] == true && release["outcome"] == "Worked"), "{details}");
            let earlier = self.model.pods.insert(name, details["readyPods"].clone());
            ensure!(earlier.is_none_or(|pods| pods == details["readyPods"]), "the unchanged {name} has restarted");
        }
        if !self.model.versions.contains_key("worker") {
            until("the end of the worker", 3 * WAIT_TIMEOUT, || {
                let list = self.base.output(&format!("app list --cluster {cluster}"))?;
                Ok(list.lines().all(|line| !line.starts_with("worker") || line.contains(" failed ")))
            })?;
        }
        let starts = self.base.output(&format!("app exec db --cluster {cluster} -- cat /data/starts"))?;
        ensure!(starts.starts_with(&self.model.starts), "the volume has lost writes: {starts}");
        self.model.starts = starts;
        Ok(())
    }
}

impl Scenario for ProjectSequence<'_> {
    fn base(&self) -> &Sequence<'_> {
        &self.base
    }

    fn deploy_first(&mut self) -> Result<()> {
        self.deploy(SERVICES.map(|name| (name, "0".to_owned())).into())
    }

    fn take_step(&mut self) -> Result<()> {
        let cluster = self.base.cluster.clone();
        if self.base.random.random_ratio(1, 4) {
            self.base.steps.push("sleep".to_owned());
            self.base.output(&format!("cluster sleep {cluster}"))?;
            self.model.pods.clear();
        }
        let change = self.random_change();
        match self.base.random.random_range(0..6) {
            0 => {
                self.submit(&change)?;
                if is_good(&change) {
                    self.model.versions = change;
                }
                self.settle()?;
                self.check(&cluster)
            }
            // A second run replaces the first one at a random step.
            1 => {
                self.submit(&change)?;
                std::thread::sleep(POLL_INTERVAL * self.base.random.random_range(0..12));
                let second = self.good_change();
                self.deploy(second)
            }
            2 => {
                let source = self.model.clone();
                let preview = format!("{cluster}-pr");
                let change = self.good_change();
                self.model.pods.clear();
                let client = self.start(&change, &preview, &format!("--fork-of {cluster} --access public"))?;
                self.finish(change, client, &preview)?;
                self.base.output(&format!("cluster delete {preview}"))?;
                self.model = source;
                self.check(&cluster)
            }
            _ => self.deploy(change),
        }
    }

    fn deploy_and_restore(&mut self, backup: &str) -> Result<()> {
        let saved = Model { pods: BTreeMap::new(), ..self.model.clone() };
        let change = self.random_change();
        self.deploy(change)?;
        self.base.restore("web", backup)?;
        self.model = saved;
        self.check(&self.base.cluster.clone())
    }

    fn before_restart(&mut self) -> Result<()> {
        let change = self.random_change();
        let client = self.start(&change, &self.base.cluster.clone(), "")?;
        client.wait_for_output("applied", WAIT_TIMEOUT)?;
        self.base.steps.push("restart".to_owned());
        self.interrupted = Some((change, client));
        Ok(())
    }

    fn after_restart(&mut self) -> Result<()> {
        let (change, client) = self.interrupted.take().unwrap();
        self.finish(change, client, &self.base.cluster.clone())
    }
}
