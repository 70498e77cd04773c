//! Deploys an app to a public fork that expires, and checks its releases, its private URL or its volume.

use crate::gateway::Session;
use crate::journal::{Journal, Violation};
use crate::privacy::{request_as_stranger, visit_with_secret};
use anyhow::{Result, ensure};
use atproto::Url;
use atproto::http::Request;
use e2e::gateway::string;
use http::StatusCode;
use serde_json::{Value, json};
use std::time::Instant;

pub(crate) struct Preview<'a> {
    pub(crate) journal: &'a Journal,
    pub(crate) session: &'a Session,
    pub(crate) account: &'a str,
    /// The cluster that the first release forks.
    pub(crate) source: &'a str,
    pub(crate) cluster: &'a str,
}

impl Preview<'_> {
    pub(crate) fn deploy_and_fail_release(&self) -> Result<()> {
        let url = self.deploy(&self.input(), |url| self.expect_name(url))?;
        self.submit(&json!({"cluster": self.cluster, "name": "web", "command": ["false"]}))?;
        self.journal.retry(format_args!("open {url} after a release that has failed"), || {
            require_outcome(&self.rollout()?, "Failed")?;
            self.expect_name(&url)
        })
    }

    /// The source's application stays public, which the check before the fork's deletion shows.
    pub(crate) fn deploy_with_private_url(&self) -> Result<()> {
        let mut input = self.input();
        input["urlAccess"] = "private".into();
        let url = self.deploy(&input, |url| request_as_stranger(self.session, url))?;
        visit_with_secret(self.journal, self.session, self.cluster, &url)
    }

    pub(crate) fn deploy_with_image_volume(&self) -> Result<()> {
        let mut input = self.input();
        input["command"] = json!(["simulated-kv", "80", "/data"]);
        input["imageDefaults"] = json!({"volumes": ["/data"]});
        self.deploy(&input, |url| {
            let app = self.session.call("getApp", &json!({"cluster": self.cluster, "name": "web"}))?;
            ensure!(app["volumes"]["/data"].is_string(), Violation(format!("a VOLUME has no claim: {app}")));
            let status =
                self.session.send(Request::post(url.join("name")?, "text/plain", self.cluster.to_owned()))?.status;
            ensure!(status == StatusCode::OK, "the write gets {status}");
            Ok(())
        })?;
        input["env"] = json!({"VERSION": "second"});
        self.deploy(&input, |url| self.expect_name(&url.join("name")?)).map(drop)
    }

    /// Describes an app that serves the name of its cluster.
    fn input(&self) -> Value {
        let script = format!("mkdir -p /www; echo {} > /www/index.html; httpd -f -p 80 -h /www", self.cluster);
        json!({
            "cluster": self.cluster, "forkOf": self.source, "access": "public", "expiresAfterSeconds": 86_400,
            "name": "web", "image": e2e::IMAGE, "port": 80, "urlAccess": "public", "command": ["sh", "-c", script],
            "shortName": format!("preview-{}", self.account.replace('.', "-")),
        })
    }

    /// Returns the app's URL once the release has worked, and `check` has passed for that URL.
    fn deploy(&self, input: &Value, check: impl Fn(&Url) -> Result<()>) -> Result<Url> {
        let started_at = Instant::now();
        let deployed = self.submit(input)?;
        ensure!(deployed["expiresAt"].is_string(), "the preview {} has no expiry", self.cluster);
        let url: Url = string(&deployed["url"])?.parse()?;
        self.journal.retry(format_args!("open {url} after a release of {} that has worked", self.cluster), || {
            let rollout = self.rollout()?;
            // A fault can fail a correct release, and only a new release can work after that.
            if rollout["outcome"] == "Failed" && !self.journal.is_undisturbed_since(started_at) {
                let event = format!("deploys {} again after: {}", self.cluster, rollout["message"]);
                self.journal.record(self.account, event);
                self.session.call("deployImage", input)?;
            }
            require_outcome(&rollout, "Worked")?;
            check(&url)
        })?;
        Ok(url)
    }

    fn submit(&self, input: &Value) -> Result<Value> {
        self.journal.retry(format_args!("call deployImage with {input}"), || self.session.call("deployImage", input))
    }

    fn rollout(&self) -> Result<Value> {
        self.session.call("getRollout", &json!({"cluster": self.cluster, "name": "web"}))
    }

    fn expect_name(&self, url: &Url) -> Result<()> {
        let body = self.session.send(Request::get(url.clone()))?.body;
        ensure!(body.trim_ascii() == self.cluster.as_bytes(), "it serves {}", String::from_utf8_lossy(&body));
        Ok(())
    }
}

fn require_outcome(rollout: &Value, outcome: &str) -> Result<()> {
    ensure!(rollout["outcome"] == outcome && rollout["phase"] != "Progressing", "the rollout is {rollout}");
    Ok(())
}
