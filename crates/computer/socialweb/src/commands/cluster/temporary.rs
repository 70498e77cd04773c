//! Creates or forks a cluster that has an expiry from its first moment.

use super::backend::{Backend, configured_cluster};
use crate::arguments::access::CopyFlags;
use crate::output::StatusLine;
use crate::remote::gateway_nsid;
use anyhow::{Result, ensure};
use api::Cluster;
use atproto::xrpc::Call;
use serde_json::{Value, json};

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
    pub(super) async fn create(self, backend: &Backend) -> Result<Cluster> {
        if self.fork_of.is_none() {
            let has_isolation_flags = self.copy.isolation.change() != Default::default();
            ensure!(!has_isolation_flags, "--outbound and --cronjobs need --fork-of");
        }
        let mut input = json!({"expiresAfterSeconds": self.lifetime_secs, "spec": self.spec_patch()});
        self.copy.add_to(&mut input);
        if let Some(name) = self.name {
            input["name"] = name.into();
        }
        let call = |input: &Value| Call::procedure(&gateway_nsid("createTemporaryCluster")).json(input);
        let Some(source) = self.fork_of else { return configured_cluster(&backend.session.call(&call(&input)).await?) };
        input["forkOf"] = source.into();
        let _status = StatusLine::start(format!("copying {source}"));
        configured_cluster(&backend.call_with_fork(&call(&input)).await?)
    }

    fn spec_patch(&self) -> Value {
        let mut spec = serde_json::json!(self.settings.spec);
        if self.stays_awake && self.fork_of.is_some() {
            spec["sleep"]["afterSeconds"] = json!(self.settings.spec.sleep.after_seconds);
        }
        spec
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
