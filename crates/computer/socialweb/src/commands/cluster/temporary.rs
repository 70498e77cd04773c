//! Creates or forks a cluster that has an expiry from its first moment.

use super::backend::Backend;
use crate::arguments::access::CopyFlags;
use crate::commands::transfer::TransferClient;
use crate::output::StatusLine;
use crate::paths::Paths;
use crate::remote::{Session, error_name, gateway_nsid};
use anyhow::{Result, ensure};
use api::Cluster;
use api::expiry::EXPIRES_AT_ANNOTATION;
use atproto::xrpc::Call;
use data_encoding::HEXLOWER;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A call returns only when a fork has all of its data.
const FORK_TIMEOUT: Duration = Duration::from_secs(3600);
/// An account copies one cluster at a time, so the jobs of a pipeline wait for each other.
const FORK_QUEUE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct TemporaryCluster<'a> {
    /// `None` selects an unused name.
    pub(super) name: Option<&'a str>,
    pub(super) fork_of: Option<&'a str>,
    pub(super) lifetime_secs: u32,
    /// A Cluster with the settings that differ from the defaults, or from those of the source.
    pub(super) settings: Cluster,
    pub(super) copy: CopyFlags,
    /// Whether a fork drops the `--sleep-after` of its source.
    pub(super) stays_awake: bool,
}

impl TemporaryCluster<'_> {
    /// The cluster may not be Ready yet.
    pub(super) async fn create(self, backend: &Backend, paths: &Paths) -> Result<Cluster> {
        if self.fork_of.is_some() {
            super::isolation::check_server(backend, self.copy).await?;
        } else {
            let has_isolation_flags = self.copy.isolation.change() != Default::default();
            ensure!(!has_isolation_flags, "--outbound and --cronjobs need --fork-of");
        }
        match backend {
            Backend::Gateway(session) => self.create_on_gateway(session).await,
            Backend::Local(_) => self.create_locally(backend, paths).await,
        }
    }

    fn spec_patch(&self) -> Value {
        let mut spec = serde_json::json!(self.settings.spec);
        if self.stays_awake && self.fork_of.is_some() {
            spec["sleep"]["afterSeconds"] = json!(self.settings.spec.sleep.after_seconds);
        }
        spec
    }

    async fn create_on_gateway(&self, session: &Session) -> Result<Cluster> {
        #[derive(Deserialize)]
        struct Output {
            cluster: Cluster,
        }
        let mut input = json!({"expiresAfterSeconds": self.lifetime_secs, "spec": self.spec_patch()});
        self.copy.add_to(&mut input);
        if let Some(name) = self.name {
            input["name"] = name.into();
        }
        let call = |input: &Value| Call::procedure(&gateway_nsid("createTemporaryCluster")).json(input);
        let Some(source) = self.fork_of else { return Ok(session.call::<Output>(&call(&input)).await?.cluster) };
        input["forkOf"] = source.into();
        let _status = StatusLine::start(format!("copying {source}"));
        let session = Session::with_timeout(session.login.clone(), FORK_TIMEOUT)?;
        let started = Instant::now();
        loop {
            let result = session.call::<Output>(&call(&input)).await;
            let is_busy = result.as_ref().is_err_and(|error| error_name(error) == Some("RateLimitExceeded"));
            if !is_busy || started.elapsed() > FORK_QUEUE_TIMEOUT {
                return Ok(result?.cluster);
            }
        }
    }

    async fn create_locally(mut self, backend: &Backend, paths: &Paths) -> Result<Cluster> {
        let random_name = format!("test-{}", HEXLOWER.encode(&atproto::random_bytes::<3>()));
        let name = self.name.unwrap_or(&random_name);
        let expires_at = Timestamp::now() + SignedDuration::from_secs(self.lifetime_secs.into());
        let Some(source) = self.fork_of else {
            let annotations = self.settings.metadata.annotations.get_or_insert_default();
            annotations.insert(EXPIRES_AT_ANNOTATION.to_owned(), format!("{expires_at:.0}"));
            return backend.create(name, self.settings, self.copy.access).await;
        };
        // This request has a better error for a missing cluster.
        backend.get(source).await?;
        TransferClient::local(paths)?.fork_locally(source, name, Some(expires_at), self.copy).await?;
        let configured = backend.patch_spec(name, self.spec_patch()).await;
        if configured.is_err()
            && let Err(error) = backend.delete(name).await
        {
            eprintln!("warning: cluster {name} remains until it expires: {error:#}");
        }
        configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_for_tests_sleeps_only_if_a_flag_says_so() {
        let mut fork = TemporaryCluster { fork_of: Some("staging"), stays_awake: true, ..Default::default() };
        assert_eq!(fork.spec_patch()["sleep"], json!({"afterSeconds": null}));
        fork.settings.spec.sleep.after_seconds = Some(60);
        assert_eq!(fork.spec_patch()["sleep"], json!({"afterSeconds": 60}));
    }
}
