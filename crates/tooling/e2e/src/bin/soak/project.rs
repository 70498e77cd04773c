//! Deploys a project to a preview, and checks that its services change together or not at all.

use crate::gateway::Session;
use crate::journal::{Journal, Violation};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::Request;
use e2e::gateway::string;
use serde_json::{Value, json};

const FIRST_VERSION: &str = "first";
const SECOND_VERSION: &str = "second";
/// The version whose one-time service fails.
const FAILING_VERSION: &str = "failing";

pub(crate) struct Project<'a> {
    pub(crate) journal: &'a Journal,
    pub(crate) session: &'a Session,
    /// The cluster that the first run forks.
    pub(crate) source: &'a str,
    pub(crate) cluster: &'a str,
    pub(crate) short_name: &'a str,
}

impl Project<'_> {
    pub(crate) fn deploy_and_update(&self, update_fails: bool) -> Result<()> {
        self.deploy(FIRST_VERSION, FIRST_VERSION)?;
        if update_fails {
            self.deploy(FAILING_VERSION, FIRST_VERSION)
        } else {
            self.deploy(SECOND_VERSION, SECOND_VERSION)
        }
    }

    /// Repeats the run if a fault has failed it, or if an earlier request has arrived late and replaced it.
    fn deploy(&self, version: &str, expected_version: &str) -> Result<()> {
        let mut submitted = None;
        self.journal.retry(format_args!("deploy the {version} version of a project to {}", self.cluster), || {
            if submitted.is_none() {
                submitted = Some(self.session.call("deployProject", &self.input(version))?);
            }
            let run = submitted.as_ref().expect("the run was submitted");
            let served_version = self.read_version(run);
            if served_version.as_ref().is_ok_and(|served| served == FAILING_VERSION) {
                return Err(Violation("a release serves although its one-time service has failed".into()).into());
            }
            if let Some(rollout) = self.find_unexpected_rollout(run, version == FAILING_VERSION)? {
                submitted = None;
                bail!("a rollout is {rollout}");
            }
            let served_version = served_version?;
            if served_version != expected_version {
                submitted = None;
                bail!("it serves {served_version}");
            }
            Ok(())
        })
    }

    /// The worker starts before the one-time service, so a failure must return it to its earlier release.
    fn input(&self, version: &str) -> Value {
        let migration = if version == FAILING_VERSION { "false" } else { "true" };
        let server = "mkdir -p /www; echo $VERSION > /www/index.html; httpd -f -p 80 -h /www";
        let mut services = [
            json!({"name": "worker", "entrypoint": ["sleep", "86400"]}),
            json!({"name": "migrate", "entrypoint": [migration], "runsOnce": true, "dependsOn": ["worker"]}),
            json!({"name": "web", "entrypoint": ["sh", "-c", server], "hasUrl": true, "port": 80, "dependsOn": ["migrate"]}),
        ];
        for service in &mut services {
            service["image"] = json!({"reference": e2e::IMAGE, "defaults": {}});
            service["variables"] = json!({"VERSION": version});
        }
        // The source's application has the subdomain, and the certificate covers no name below it.
        services[2]["shortName"] = self.short_name.into();
        json!({
            "cluster": self.cluster, "forkOf": self.source, "expiresAfterSeconds": 86_400, "access": "public",
            "name": "shop", "services": services,
        })
    }

    fn read_version(&self, run: &Value) -> Result<String> {
        let web = services_of(run).find(|service| service["name"] == "web").context("the run has no service web")?;
        let response = self.session.send(Request::get(string(&web["url"])?.parse()?))?;
        let body = String::from_utf8_lossy(&response.body);
        ensure!(response.status.is_success(), "{}: {body}", response.status);
        Ok(body.trim().to_owned())
    }

    /// Returns a rollout that belongs to another run or has the wrong result. Fails while one is in progress.
    fn find_unexpected_rollout(&self, run: &Value, must_fail: bool) -> Result<Option<Value>> {
        for service in services_of(run).filter(|service| service["changed"] == true) {
            let name = string(&service["name"])?;
            let rollout = self.session.call("getRollout", &json!({"cluster": self.cluster, "name": name}))?;
            if rollout["deployedAt"] != run["deployedAt"] {
                return Ok(Some(rollout));
            }
            let has_worked = rollout["outcome"] == "Worked";
            if must_fail && has_worked {
                return Err(Violation(format!("{name} has kept the release of a failed run: {rollout}")).into());
            }
            ensure!(rollout["phase"] != "Progressing", "the rollout of {name} is {rollout}");
            let is_expected = if must_fail { rollout["servingRelease"].is_u64() } else { has_worked };
            if !is_expected {
                return Ok(Some(rollout));
            }
        }
        Ok(None)
    }
}

fn services_of(run: &Value) -> impl Iterator<Item = &Value> {
    run["services"].as_array().into_iter().flatten()
}
