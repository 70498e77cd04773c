//! Decides the settings with which a fork, an import or a restore creates its cluster.

use api::Cluster;
use api::access::AccessMode;
use api::outbound::Outbound;
use apiserver::registry::NewCluster;
use gateway::CopyOptions;
use serde_json::{Map, Value};

/// The cluster that a fork, an import or a restore creates.
pub(super) struct Destination {
    pub(super) workspace: String,
    pub(super) name: String,
    pub(super) options: CopyOptions,
}

/// The ways in which a new cluster is kept from being reached, and from acting outside itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Protections {
    is_private: bool,
    blocks_outbound: bool,
    suspends_cron_jobs: bool,
}

impl Protections {
    /// A copy has the data and the secrets of a cluster that may still run, and inherits none of its openings.
    pub(super) const COPY: Self = Self { is_private: true, blocks_outbound: true, suspends_cron_jobs: true };
    pub(super) const NONE: Self = Self { is_private: false, blocks_outbound: false, suspends_cron_jobs: false };
    pub(super) const PRIVATE: Self = Self { is_private: true, ..Self::NONE };

    /// Those of a cluster that returns under its own name. Its CronJobs are as the backup has them.
    pub(super) fn of_returning(saved: &Cluster) -> Self {
        Self { is_private: saved.is_private(), blocks_outbound: saved.blocks_outbound(), suspends_cron_jobs: false }
    }

    /// Those that either set has.
    pub(super) fn union(self, other: Self) -> Self {
        Self {
            is_private: self.is_private || other.is_private,
            blocks_outbound: self.blocks_outbound || other.blocks_outbound,
            suspends_cron_jobs: self.suspends_cron_jobs || other.suspends_cron_jobs,
        }
    }

    fn with_options(self, options: &CopyOptions) -> Self {
        Self {
            is_private: options.access.map_or(self.is_private, |mode| mode == AccessMode::Private),
            blocks_outbound: options.outbound.map_or(self.blocks_outbound, |setting| setting == Outbound::Block),
            suspends_cron_jobs: options.suspend_cron_jobs.unwrap_or(self.suspends_cron_jobs),
        }
    }
}

impl Destination {
    /// The `spec` of the new Cluster.
    pub(super) fn spec(&self, mut settings: Map<String, Value>) -> Value {
        settings.remove("running");
        if self.options.stopped {
            settings.insert("running".to_owned(), false.into());
        }
        settings.into()
    }

    /// Applies the other options, and the `defaults` for those that are omitted.
    pub(super) fn configure(&self, cluster: &mut NewCluster, defaults: Protections) {
        let protections = defaults.with_options(&self.options);
        if protections.is_private {
            cluster.set_access_mode(AccessMode::Private);
        }
        if protections.blocks_outbound {
            cluster.block_outbound();
        }
        if protections.suspends_cron_jobs {
            cluster.suspend_cron_jobs();
        } else if self.options.suspend_cron_jobs == Some(false) {
            cluster.resume_cron_jobs();
        }
        if let Some(time) = self.options.expires_at {
            cluster.set_expiry(time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_lifts_only_its_own_protection() {
        let none = CopyOptions::default();
        let all = Protections::COPY;
        for (options, expected) in [
            (none, all),
            (CopyOptions { access: Some(AccessMode::Public), ..none }, Protections { is_private: false, ..all }),
            (CopyOptions { outbound: Some(Outbound::Allow), ..none }, Protections { blocks_outbound: false, ..all }),
            (CopyOptions { suspend_cron_jobs: Some(false), ..none }, Protections { suspends_cron_jobs: false, ..all }),
        ] {
            assert_eq!(all.with_options(&options), expected, "{options:?}");
        }
    }

    #[test]
    fn a_returning_cluster_is_as_it_was() {
        let mut saved = Cluster::default();
        assert_eq!(Protections::of_returning(&saved), Protections::NONE);
        saved.metadata.annotations = Some([(api::outbound::ANNOTATION.to_owned(), "block".to_owned())].into());
        assert_eq!(
            Protections::of_returning(&saved).union(Protections::PRIVATE),
            Protections { suspends_cron_jobs: false, ..Protections::COPY }
        );
    }
}
