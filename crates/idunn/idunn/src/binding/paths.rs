//! Where things of a target are on this host: what its binding says, or the usual place.

use super::{Binding, RouteDriver};
use crate::document::text::AbsolutePath;
use idunn_runtime::Name;

const AUTHORITY: &str = "/var/lib/gamecult/idunn-authority";

impl Binding {
    /// Where releases are installed.
    #[must_use]
    pub fn release_root(&self) -> AbsolutePath {
        self.workload.release_root.clone().unwrap_or_else(|| self.usual("/srv", "/releases"))
    }

    /// Where Idunn leaves what a starting process needs.
    #[must_use]
    pub fn runtime_root(&self) -> AbsolutePath {
        self.workload.runtime_root.clone().unwrap_or_else(|| self.usual("/srv", "/runtime"))
    }

    /// What a service with state may write.
    #[must_use]
    pub fn state_root(&self) -> AbsolutePath {
        self.workload.state_root.clone().unwrap_or_else(|| self.usual("/srv", "/state"))
    }

    /// The link that names the static release that is shown.
    #[must_use]
    pub fn current_link(&self) -> AbsolutePath {
        self.workload.current_link.clone().unwrap_or_else(|| self.usual("/srv", "/current"))
    }

    /// The record of the lease that lets one process write.
    #[must_use]
    pub fn write_lease_record(&self) -> AbsolutePath {
        let set = self.process_write_lease.as_ref().map(|lease| lease.record_path.clone());
        set.unwrap_or_else(|| self.runtime_root().below("write-lease.cc"))
    }

    /// The stop for deployments.
    #[must_use]
    pub fn deployment_brake(&self) -> AbsolutePath {
        self.brakes.deployment_store.clone().unwrap_or_else(|| self.usual(AUTHORITY, "-deployment.cc"))
    }

    /// The stop for restarts.
    #[must_use]
    pub fn lifecycle_brake(&self) -> AbsolutePath {
        self.brakes.lifecycle_store.clone().unwrap_or_else(|| self.usual(AUTHORITY, "-lifecycle.cc"))
    }

    /// The public key of the service.
    #[must_use]
    pub fn trust_anchor(&self) -> AbsolutePath {
        let set = self.runtime_identity.trust_anchor_store.clone();
        set.unwrap_or_else(|| self.usual("/etc/gamecult/idunn/anchors", ".cc"))
    }

    /// The signing key of the service, when `secret_files` does not name it.
    #[must_use]
    pub fn presence_identity(&self) -> AbsolutePath {
        self.usual("/etc/gamecult", "/presence.cc")
    }

    /// What the running service is called among all hosts.
    #[must_use]
    pub fn runtime_id(&self) -> &Name {
        self.runtime_identity.runtime_id.as_ref().unwrap_or(&self.target)
    }

    /// What its units are called.
    #[must_use]
    pub fn unit_prefix(&self) -> &Name {
        self.workload.unit_prefix.as_ref().unwrap_or(&self.target)
    }

    /// What its route is called, when it has one.
    #[must_use]
    pub fn route_id(&self) -> Option<&Name> {
        self.route.as_ref().map(|route| route.route_id.as_ref().unwrap_or(&self.target))
    }

    /// The file that the proxy includes, when there is one.
    #[must_use]
    pub fn route_config(&self) -> Option<AbsolutePath> {
        let route = self.route.as_ref()?;
        let kind = match route.driver {
            RouteDriver::L4 => return None,
            RouteDriver::NginxHttp => "http",
            RouteDriver::NginxStreamTcp => "stream",
        };
        let usual = || plain(&format!("/etc/nginx/idunn-routes/{kind}/{}.conf", file_name(self.route_id()?)));
        route.config_path.clone().or_else(usual)
    }

    /// What a runner keeps between builds.
    #[must_use]
    pub fn runner_cache(&self, runner: &Name) -> AbsolutePath {
        let set = self.runners.get(runner).and_then(|runner| runner.cache_root.clone());
        set.unwrap_or_else(|| self.usual("/var/cache/idunn", &format!("/{}", file_name(runner))))
    }

    fn usual(&self, parent: &str, rest: &str) -> AbsolutePath {
        plain(&format!("{parent}/{}{rest}", file_name(&self.target))).expect("a name is safe in a path")
    }
}

/// A colon may stand in names but not in paths.
fn file_name(name: &Name) -> String {
    name.as_str().replace(':', "=")
}

fn plain(path: &str) -> Option<AbsolutePath> {
    path.parse().ok()
}
